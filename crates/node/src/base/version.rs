//! What was built, for `holdfast version`, `/version` and `holdfast_build_info`.

/// Version of the broker.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit it was built from: that of the checkout, or what `HOLDFAST_REVISION` said.
pub(crate) const REVISION: &str = match option_env!("HOLDFAST_REVISION") {
    Some(revision) => revision,
    None => "unknown",
};

/// The compiler that built it, as `build.rs` found it.
pub(crate) const RUSTC: &str = match option_env!("HOLDFAST_RUSTC") {
    Some(rustc) => rustc,
    None => "unknown rustc",
};

/// All three as one JSON object.
pub(crate) fn as_json() -> serde_json::Value {
    serde_json::json!({ "version": VERSION, "revision": REVISION, "rustc": RUSTC })
}
