//! Stops a build for another system before Linux's own calls cause compiler errors. In a clone,
//! `.cargo/config.toml` does so sooner, but `cargo install --git` does not read that file.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=Muster runs only on Linux, so build it on a Linux machine, in a virtual \
             machine or in WSL 2."
        );
    }
}
