//! Embeds the settings of the allocator, so that the binary has them however it is built.

fn main() -> Result<(), cc::Error> {
    println!("cargo:rerun-if-changed=settings.c");
    cc::Build::new()
        .file("settings.c")
        .link_lib_modifier("+whole-archive")
        .try_compile("allocator_settings")
}
