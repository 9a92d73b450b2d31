//! Starts the broker through a shell script, which sets up the conditions of its host.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt as _;

use testkit::ClusterOptions;

use super::access::Files;
use super::scene::options;

/// Options for a single node that starts after the shell command `setup`, such as `ulimit -n 512`.
pub(crate) fn node_after(files: &Files, setup: &str) -> ClusterOptions {
    let broker = options().binary;
    let script = format!("#!/bin/sh\n{setup}\nexec '{}' \"$@\"\n", broker.display());
    files.write("launcher", &script);
    let binary = files.path("launcher");
    set_permissions(&binary, Permissions::from_mode(0o755)).unwrap();
    ClusterOptions {
        binary,
        nodes: 1,
        ..options()
    }
}
