//! Runs three and five instances of [`liveness::Liveness`] through seeded schedules of delays, one-way cuts,
//! pauses and kills, on virtual time. `LIVENESS_SEED=N` runs one schedule. A failure prints its events.
//!
//! The network and the log of shard 0 are models. `checks.rs` has the guarantees.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test: a panic is its failure"
)]

mod checks;
mod network;
mod node;
mod schedule;
mod world;

use std::ops::Range;

fn run_all(mut seeds: Range<u64>) {
    if let Ok(seed) = std::env::var("LIVENESS_SEED") {
        let seed: u64 = seed.parse().unwrap();
        seeds = seed.max(seeds.start)..seeds.end.min(seed + 1);
    }
    for seed in seeds {
        let (events, result) = schedule::run(seed);
        if let Err(violation) = result {
            panic!("{}\nLIVENESS_SEED={seed}: {violation}", events.join("\n"));
        }
    }
}

#[test]
fn the_first_500_schedules_keep_g8_and_g11() {
    run_all(0..500);
}

#[test]
fn the_second_500_schedules_keep_g8_and_g11() {
    run_all(500..1_000);
}

#[test]
fn a_seed_replays_exactly() {
    for seed in 0..8 {
        assert_eq!(schedule::run(seed), schedule::run(seed));
    }
    assert_ne!(schedule::run(2), schedule::run(6));
}
