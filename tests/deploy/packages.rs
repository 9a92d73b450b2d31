//! The settings that every build of the binary has. `systemd.rs` tests the packages.

use std::process::Command;

use crate::tools::{binary, printed};

#[test]
fn the_binary_has_its_settings_without_any_flags_of_cargo() {
    let mut version = Command::new(binary());
    version
        .arg("version")
        .env("MALLOC_CONF", "stats_print:true");
    let said = printed(&version.output().unwrap());
    for wanted in [
        "opt.narenas: 4",
        "opt.dirty_decay_ms: 5000",
        "opt.background_thread: false",
        "rustc 1.",
    ] {
        assert!(said.contains(wanted), "no {wanted}: {said}");
    }
    if cfg!(target_arch = "x86_64") && std::env::var_os("ROCKSDB_LIB_DIR").is_none() {
        // `crc32` of 64 bits, whichever registers it names.
        let is_crc32 = |code: &[u8]| matches!(code, [0xF2, 0x48..=0x4F, 0x0F, 0x38, 0xF1]);
        assert!(std::fs::read(binary()).unwrap().windows(5).any(is_crc32));
    }
}
