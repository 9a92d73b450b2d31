//! Finds the broker that the tests start.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Once;

/// Returns `HOLDFAST_TEST_BINARY`, or else the binary of the profile that the running test was built with.
///
/// # Panics
/// The broker does not compile.
#[must_use]
pub fn binary_under_test() -> PathBuf {
    static BUILT: Once = Once::new();
    if let Some(binary) = env::var_os("HOLDFAST_TEST_BINARY") {
        return binary.into();
    }
    let test = env::current_exe().expect("the running program has a path");
    // Cargo builds a test in PROFILE/build/PACKAGE/HASH/out.
    let profile = test.ancestors().nth(5).expect("the directory of a profile");
    // Cargo builds only a package's own binaries for its tests, and the suites have none.
    if env::var("CARGO_PKG_NAME").is_ok_and(|package| package == "suites") {
        BUILT.call_once(|| build(profile));
    }
    profile.join("holdfast")
}

/// Brings the broker in the output directory of a profile up to date.
fn build(directory: &Path) {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--workspace", "--bin", "holdfast"]);
    if !directory.ends_with("debug") {
        cargo.arg("--profile").args(directory.file_name());
    }
    cargo.arg("--target-dir").args(directory.parent());
    // Some build scripts watch the variables that describe a package, and would run again.
    for (name, _) in env::vars() {
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    assert!(
        cargo.status().expect("Cargo runs").success(),
        "the broker does not compile"
    );
}
