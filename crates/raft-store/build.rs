//! Compiles the storage formats and gRPC services of this crate with protox, so that protoc is not
//! needed, and recompiles RocksDB's checksum code to use the CPU's CRC32 instruction.

use std::error::Error;
use std::path::Path;

/// The peer RPC services; `peers.proto` is compiled by `node`.
#[cfg(feature = "raft")]
const SERVICES: [&str; 3] = ["raft.proto", "propose.proto", "membership.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    // Relative to the crate directory, where cargo runs this script: a target directory can outlive
    // a checkout.
    let directory = Path::new("../../proto");
    let descriptors = |names: &[&str]| {
        let files: Vec<_> = names.iter().map(|name| directory.join(name)).collect();
        for file in &files {
            println!("cargo:rerun-if-changed={}", file.display());
        }
        protox::compile(&files, [directory])
    };
    // Payloads decode to slices of the receive buffer, without a copy.
    prost_build::Config::new()
        .bytes(["."])
        .compile_fds(descriptors(&["state.proto"])?)?;
    #[cfg(feature = "raft")]
    tonic_prost_build::configure()
        .bytes(".")
        .include_file("proto.rs")
        .compile_fds(descriptors(&SERVICES)?)?;
    #[cfg(feature = "raft")]
    compile_checksums()?;
    Ok(())
}

/// Recompiles RocksDB's CRC32C source file with SSE 4.2; the linker prefers it to the object in
/// RocksDB's archive.
///
/// RocksDB checksums every byte of its write-ahead log, in software unless it is compiled for SSE
/// 4.2. Flags in `.cargo/config.toml` would not apply to `cargo install --git`.
#[cfg(feature = "raft")]
fn compile_checksums() -> Result<(), Box<dyn Error>> {
    use std::env::var;

    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    // scripts/dist.sh passes the library that another profile has built from the same sources.
    let is_foreign =
        var("ROCKSDB_LIB_DIR").is_ok_and(|path| !path.contains("/build/librocksdb-sys-"));
    if !var("TARGET")?.starts_with("x86_64-unknown-linux") || is_foreign {
        return Ok(());
    }
    let sources = Path::new(&var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?).join("rocksdb");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        .flags([
            "-msse4.2",
            "-DNDEBUG",
            "-DOS_LINUX",
            "-DROCKSDB_PLATFORM_POSIX",
        ])
        .warnings(false)
        .include(&sources)
        .include(sources.join("include"))
        .file(sources.join("util/crc32c.cc"))
        .link_lib_modifier("+whole-archive")
        .try_compile("rocksdb_crc32c")?;
    Ok(())
}
