//! The `holdfast` binary.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: allocator::Jemalloc = allocator::Jemalloc;

fn main() -> ExitCode {
    node::main()
}
