//! Freed memory returns to the kernel.

use std::hint::black_box;

#[global_allocator]
static ALLOCATOR: allocator::Jemalloc = allocator::Jemalloc;

const MIB: usize = 1 << 20;

fn resident_mib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").expect("procfs is mounted");
    let line = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kib = line.and_then(|it| it.trim_end_matches("kB").trim().parse::<usize>().ok());
    kib.expect("the kernel reports the resident memory") / 1024
}

/// One test, because the resident memory belongs to the whole process.
#[test]
fn large_blocks_are_released_when_freed_and_small_ones_on_request() {
    let idle = resident_mib();
    let large = black_box(vec![1_u8; 64 * MIB]);
    assert!(resident_mib() >= idle + 60);
    drop(large);
    assert!(resident_mib() < idle + 16);

    // The blocks that stay keep the freed ones from merging into a large one.
    let mut small = Vec::from_iter((0..128).map(|_| Some(black_box(vec![1_u8; MIB]))));
    let full = resident_mib();
    small.iter_mut().step_by(2).for_each(|block| *block = None);
    allocator::release_idle();
    allocator::release_unused();
    assert!(allocator::reusable_bytes().is_some());
    assert!(resident_mib() < full - 48);
}
