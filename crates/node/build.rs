//! Compiles the peer protocol definitions, and embeds the Git revision and the compiler version,
//! so that the binary has them however it is built.

use std::env::var;
use std::path::Path;
use std::process::Command;

const PROTO_FILES: [&str; 3] = ["logins.proto", "peers.proto", "query.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in PROTO_FILES {
        println!("cargo:rerun-if-changed=../../proto/{file}");
    }
    let descriptors = protox::compile(PROTO_FILES, ["../../proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(descriptors)?;

    println!("cargo:rerun-if-env-changed=HOLDFAST_REVISION");
    if let Some(revision) = var("HOLDFAST_REVISION").ok().or_else(revision) {
        println!("cargo:rustc-env=HOLDFAST_REVISION={revision}");
    }
    if let Some(rustc) = stdout_of(&var("RUSTC")?, &["--version"]) {
        println!("cargo:rustc-env=HOLDFAST_RUSTC={rustc}");
    }
    Ok(())
}

/// Returns the checked-out commit, or `None` if the sources have no Git repository of their own.
fn revision() -> Option<String> {
    let git =
        |arguments: &[&str]| stdout_of("git", &[&["--git-dir=../../.git"], arguments].concat());
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&reflog).exists() {
        println!("cargo:rerun-if-changed={reflog}");
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn stdout_of(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
