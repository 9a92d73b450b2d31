//! Microbenchmarks: decode, encode, route, apply, append.
//!
//! Each operation is repeated until a sample is long enough to time accurately. The fastest sample
//! is reported, because interference can only slow a sample down.
//!
//! `cargo bench -p benches --bench micro [NAME]` runs those whose name contains NAME.

#![expect(
    clippy::expect_used,
    clippy::panic,
    reason = "a benchmark that cannot be set up has nothing to say"
)]

mod append;
mod apply;
mod harness;
mod route;
mod wire;

use harness::Harness;

fn main() {
    // `cargo bench` adds `--bench`.
    let filter = std::env::args()
        .skip(1)
        .find(|argument| !argument.starts_with("--"));
    let harness = Harness::new(filter);
    wire::run(&harness);
    route::run(&harness);
    apply::run(&harness);
    append::run(&harness);
}
