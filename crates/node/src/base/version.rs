//! Build information for `holdfast version`, `/version` and `holdfast_build_info`.

/// The version of the broker.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that the binary was built from: the checkout's, or the value of `HOLDFAST_REVISION`.
pub(crate) const REVISION: &str = match option_env!("HOLDFAST_REVISION") {
    Some(revision) => revision,
    None => "unknown",
};

/// The compiler version, as detected by `build.rs`.
pub(crate) const RUSTC: &str = match option_env!("HOLDFAST_RUSTC") {
    Some(rustc) => rustc,
    None => "unknown rustc",
};
