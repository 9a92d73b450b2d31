//! Runs every row of the fleet benchmark at a tiny scale. It checks no target.

use std::path::{Path, PathBuf};
use std::process::Command;

#[test]
#[ignore = "make test-full"]
fn every_fleet_row_is_measured_and_verified() {
    let bench = Path::new(env!("CARGO_BIN_EXE_holdfast-bench"));
    let built = || bench.with_file_name("holdfast");
    let broker = std::env::var_os("HOLDFAST_TEST_BINARY").map_or_else(built, PathBuf::from);
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(bench)
        .args(["--only", "fleet", "--scale", "0.002", "--binary"])
        .arg(broker)
        .arg("--dir")
        .arg(directory.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}{errors}");
    assert_eq!(text.matches("| verified |").count(), 18, "{text}");
}
