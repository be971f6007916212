//! Lets the binary link against the libtorch of a wheel, whose CUDA libraries are only found when
//! it runs.

fn main() {
    println!("cargo::rustc-link-arg=-Wl,--allow-shlib-undefined");
}
