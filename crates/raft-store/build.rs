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

/// Recompiles RocksDB's CRC32C source files for the CPU's instructions; the linker prefers them to the
/// objects in RocksDB's archive.
///
/// RocksDB checksums every byte of its write-ahead log, in software unless it is compiled for SSE
/// 4.2 or the extensions of ARMv8, whose presence it checks at run time. Flags in `.cargo/config.toml` would not apply to `cargo install --git`.
#[cfg(feature = "raft")]
fn compile_checksums() -> Result<(), Box<dyn Error>> {
    use std::env::var;

    println!("cargo:rerun-if-env-changed=ROCKSDB_LIB_DIR");
    // scripts/rocksdb.sh provides the library that another profile has built from the same sources.
    let is_foreign =
        var("ROCKSDB_LIB_DIR").is_ok_and(|path| !path.contains("/build/librocksdb-sys/"));
    let (flag, files): (&str, &[&str]) = match var("CARGO_CFG_TARGET_ARCH")?.as_str() {
        "x86_64" => ("-msse4.2", &["crc32c.cc"]),
        "aarch64" => (
            "-march=armv8-a+crc+crypto",
            &["crc32c.cc", "crc32c_arm64.cc"],
        ),
        _ => return Ok(()),
    };
    if !var("TARGET")?.contains("-unknown-linux") || is_foreign {
        return Ok(());
    }
    let sources = Path::new(&var("DEP_ROCKSDB_CARGO_MANIFEST_DIR")?).join("rocksdb");
    cc::Build::new()
        .cpp(true)
        .std("c++20")
        .flags([
            flag,
            "-DNDEBUG",
            "-DOS_LINUX",
            "-DROCKSDB_AUXV_GETAUXVAL_PRESENT",
            "-DROCKSDB_PLATFORM_POSIX",
        ])
        .warnings(false)
        .include(&sources)
        .include(sources.join("include"))
        .files(files.iter().map(|it| sources.join("util").join(it)))
        .link_lib_modifier("+whole-archive")
        .try_compile("rocksdb_crc32c")?;
    Ok(())
}
