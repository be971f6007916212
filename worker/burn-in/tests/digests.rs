//! The binary, on the processor.

use std::process::{Command, Output};

fn run(arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_muster-burn-in"));
    command.args(["--cpu", "--seconds=1"]).args(arguments).output().expect("it runs")
}

#[test]
fn gradients_repeat_in_another_process_and_different_ones_fail() {
    let first = run(&["--size=128"]);
    assert!(first.status.success(), "{first:?}");
    let line = String::from_utf8(first.stdout).expect("JSON");
    let digest = &line.split_once(r#""digest":""#).expect("a digest").1[..16];
    assert!(run(&["--size=128", "--expect", digest]).status.success());
    assert_eq!(run(&["--size=129", "--expect", digest]).status.code(), Some(1));
}
