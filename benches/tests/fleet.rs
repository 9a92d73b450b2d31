//! Runs every row of the fleet benchmark at a tiny scale. It checks no target.

use std::path::{Path, PathBuf};
use std::process::Command;

const BENCH: &str = env!("CARGO_BIN_EXE_holdfast-bench");

#[test]
#[ignore = "make test-full"]
fn every_fleet_row_is_measured_and_verified() {
    // `cargo test --workspace` builds the broker into the same directory.
    let built = || Path::new(BENCH).with_file_name("holdfast");
    let broker = std::env::var_os("HOLDFAST_TEST_BINARY").map_or_else(built, PathBuf::from);
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(BENCH)
        .args(["--only", "fleet", "--scale", "0.002", "--binary"])
        .arg(broker)
        .arg("--dir")
        .arg(directory.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}{errors}");
    assert_eq!(text.matches("| verified |").count(), 11, "{text}");
}
