//! The `holdfast` binary.

use std::process::ExitCode;

/// RocksDB uses this allocator too. jemalloc reuses the pages that a batch or memtable frees; the
/// system allocator would return them to the kernel, which must then zero them again.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    node::main()
}
