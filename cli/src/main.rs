//! The `muster` binary. Its code is in a library, which cargo starts to compile before the code of
//! its dependencies is generated.

fn main() -> std::process::ExitCode {
    muster::main()
}
