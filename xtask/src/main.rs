//! Development tasks. `cargo xtask verify` is what CI runs; it never writes to the tree. `cargo xtask fix` may.

mod dist;
mod layers;
mod sim;
mod skips;
mod tree;
mod verify;

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

const USAGE: &str = "usage: cargo xtask <task>
  verify [--all]   everything that must hold before a change lands: fmt, lint, clippy, tests, seeded bugs, benches once;
           with --all also what takes long: upgrades from the released version, large states, many seeds, the kube client
  lint     layers, copies of clippy.toml, file sizes, names, left-overs
  dist [--debug]   a wheel, a .deb, an .rpm and an archive in target/dist
  fix      format and apply clippy's suggestions
  sim      runs of the simulator: --seed N [--until MS] [--aloud], or --seeds A..B
  sim-mutations [NAME]   bugs that are put in on purpose, each of which the simulator must catch";

/// What a task found wrong.
type Findings = Vec<String>;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let task = arguments.next().unwrap_or_default();
    let arguments: Vec<String> = arguments.collect();
    let findings = match &*task {
        "verify" => verify::verify(&root(), &arguments),
        "lint" => lint(),
        "dist" => dist::dist(&root(), &arguments),
        "fix" => verify::fix(&root()),
        "sim" => sim::sim(&root(), &arguments),
        "sim-mutations" => sim::mutations(&root(), &arguments),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    if findings.is_empty() {
        println!("xtask {task}: nothing wrong");
        return ExitCode::SUCCESS;
    }
    for finding in &findings {
        eprintln!("xtask {task}: {finding}");
    }
    ExitCode::FAILURE
}

fn lint() -> Findings {
    let root = root();
    let mut findings = layers::check(&root);
    findings.extend(tree::check(&root));
    findings
}

/// A program that may call cargo. What cargo tells `xtask` of its own crate would reach build scripts, and have much of the
/// workspace built anew.
fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// The workspace.
fn root() -> PathBuf {
    let own = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    own.parent().map(PathBuf::from).unwrap_or(own)
}
