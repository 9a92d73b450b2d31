//! jemalloc, which RocksDB uses too. It reuses the pages that a batch or memtable frees; the system
//! allocator would return them to the kernel, which must then zero them again.
//!
//! Its background threads are off, because only then does it return a freed block of 8 MiB or more
//! immediately. With them, a burst takes about 40% more memory. The process calls [`release_idle`] instead.

use std::ffi::CStr;
use std::ptr::null_mut;

use tikv_jemalloc_ctl::{epoch, stats};
pub use tikv_jemallocator::Jemalloc;

// The index 4096 stands for all arenas.
const DECAY: &CStr = c"arena.4096.decay";
const PURGE: &CStr = c"arena.4096.purge";

/// Returns the bytes of the free slots in pages that also hold allocations. They are resident, and
/// the allocator reuses them but cannot return them to the kernel.
#[must_use]
pub fn reusable_bytes() -> Option<u64> {
    // The statistics are a snapshot, which this refreshes.
    epoch::advance().ok()?;
    let (active, allocated) = (stats::active::read().ok()?, stats::allocated::read().ok()?);
    u64::try_from(active.saturating_sub(allocated)).ok()
}

/// Returns the pages that have been unused for some seconds to the kernel. Otherwise only further
/// allocations would do that, so an idle process must call this regularly.
pub fn release_idle() {
    control(DECAY);
}

/// Returns all unused pages to the kernel. Blocks for some milliseconds per 100 MiB.
pub fn release_unused() {
    control(PURGE);
}

#[expect(
    unsafe_code,
    reason = "no safe binding calls a control without a value"
)]
fn control(name: &CStr) {
    // SAFETY: The name ends with a zero byte. Both controls read and write no value, and any thread
    // may call them.
    let error =
        unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    debug_assert_eq!(error, 0, "{name:?}");
}
