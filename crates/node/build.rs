//! Compiles the contracts between nodes, and puts into the binary what must be the same however it
//! is built: the allocator's settings, the revision and the compiler.

use std::env::var;
use std::path::Path;
use std::process::Command;

const CONTRACTS: [&str; 2] = ["peers.proto", "query.proto"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for contract in CONTRACTS {
        println!("cargo:rerun-if-changed=../../proto/{contract}");
    }
    let descriptors = protox::compile(CONTRACTS, ["../../proto"])?;
    tonic_prost_build::configure()
        .bytes(".")
        .compile_fds(descriptors)?;

    println!("cargo:rerun-if-changed=allocator.c");
    cc::Build::new()
        .file("allocator.c")
        .link_lib_modifier("+whole-archive")
        .try_compile("allocator")?;

    println!("cargo:rerun-if-env-changed=HOLDFAST_REVISION");
    if let Some(revision) = var("HOLDFAST_REVISION").ok().or_else(revision) {
        println!("cargo:rustc-env=HOLDFAST_REVISION={revision}");
    }
    if let Some(rustc) = printed(&var("RUSTC")?, &["--version"]) {
        println!("cargo:rustc-env=HOLDFAST_RUSTC={rustc}");
    }
    Ok(())
}

/// The commit that is checked out; `None` for sources without a repository of their own.
fn revision() -> Option<String> {
    let git = |arguments: &[&str]| printed("git", &[&["--git-dir=../../.git"], arguments].concat());
    let moves = git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    if Path::new(&moves).exists() {
        println!("cargo:rerun-if-changed={moves}");
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn printed(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program).args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
