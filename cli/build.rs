//! Links the binary at a fixed address, so that it starts without relocating itself. See
//! `docs/development/adr/0045-fixed-address.md`.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let target = |name: &str| env::var(format!("CARGO_CFG_TARGET_{name}")).unwrap_or_default();
    // A static build has start files of its own, which depend on this choice.
    let is_dynamic = !target("FEATURE").split(',').any(|feature| feature == "crt-static");
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let is_chosen = flags.contains("relocation-model");
    if target("OS") == "linux" && target("ENV") == "gnu" && is_dynamic && !is_chosen {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
