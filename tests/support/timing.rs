//! Durations that have a target. A test only records them, because a busy machine can miss any
//! target; `make timings` runs its scenarios one at a time, and compares the figures.

use std::fs::OpenOptions;
use std::io::Write;
use std::panic::Location;
use std::time::Duration;

/// Records that `name` took `measured`, and should take at most `target`. Of several figures with the
/// same name and target, the longest counts.
///
/// The figure is appended to the file that `HOLDFAST_TEST_TIMINGS` names, if any. The calling test
/// must be listed in `scripts/timings.sh`.
///
/// # Panics
/// When that file cannot be written.
#[track_caller]
pub fn record(name: &str, measured: Duration, target: Duration) {
    let Some(path) = std::env::var_os("HOLDFAST_TEST_TIMINGS") else {
        return;
    };
    let caller = Location::caller();
    let (file, line) = (caller.file(), caller.line());
    let (measured_s, target_s) = (measured.as_secs_f64(), target.as_secs_f64());
    let row = format!("{name}\t{measured_s}\t{target_s}\t{file}:{line}\n");
    let figures = OpenOptions::new().create(true).append(true).open(path);
    figures
        .and_then(|mut figures| figures.write_all(row.as_bytes()))
        .expect("HOLDFAST_TEST_TIMINGS names a writable file");
}
