//! Runs a table of scenarios, each on its own cluster.
//!
//! By default a test runs a sample that `HOLDFAST_TEST_SEED` reproduces. With `HOLDFAST_TEST_SCALE`
//! above 1 it runs every case, and with `HOLDFAST_TEST_CASE` those whose name contains every word
//! of that variable.

use std::fmt::Display;
use std::sync::Mutex;
use std::thread;

use testkit::{Random, report, scale};

/// Cases that run concurrently.
const WORKERS: usize = 2;

/// Runs all selected cases, even after a failure, and then fails with the names of the failed ones.
pub(crate) fn run<C: Display + Send>(cases: Vec<C>, sample: usize, play: impl AsyncFn(C) + Sync) {
    let mut random = Random::from_environment();
    let pending = Mutex::new(select(cases, sample, &mut random));
    let failed = Mutex::new(Vec::new());
    let next = || pending.lock().unwrap().pop();
    let play = &play;
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while let Some(case) = next() {
                    let name = case.to_string();
                    let played = scope.spawn(move || runtime().block_on(play(case))).join();
                    let Err(panic) = played else {
                        report(&format!("case {name}: ok"));
                        continue;
                    };
                    let message = panic.downcast_ref::<String>().map_or("", String::as_str);
                    report(&format!("case {name}: FAILED: {message}"));
                    let again = format!("HOLDFAST_TEST_CASE='{name}'");
                    failed.lock().unwrap().push(again);
                }
            });
        }
    });
    let (failed, seed) = (failed.into_inner().unwrap().join("\n"), random.seed());
    assert!(failed.is_empty(), "failed with seed {seed}:\n{failed}");
}

fn select<C: Display>(mut cases: Vec<C>, sample: usize, random: &mut Random) -> Vec<C> {
    cases.sort_by_cached_key(|_| random.next_u64());
    if let Ok(wanted) = std::env::var("HOLDFAST_TEST_CASE") {
        cases.retain(|case| {
            let name = case.to_string();
            let mut wanted = wanted.split_whitespace();
            wanted.all(|word| name.split(' ').any(|part| part == word))
        });
        assert!(!cases.is_empty(), "no case matches {wanted:?}");
    } else if scale() == 1 {
        cases.truncate(sample);
    }
    cases
}

/// The proxies between the nodes must keep running while the test blocks.
fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(1).enable_all().build().unwrap()
}
