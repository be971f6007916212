//! Development tasks. `cargo xtask verify` is what CI runs; it never writes to the tree.
//! `cargo xtask fix` may.

mod compare;
mod dist;
mod features;
mod git;
mod layers;
mod proto;
mod released;
mod scripts;
mod sim;
mod skips;
mod style;
mod suite;
mod tree;
mod untyped;
mod verify;
mod versions;

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

const USAGE: &str = "usage: cargo xtask <task>
  verify [--all | PART...] [-- FILTER...]   run the checks for a change: lint, formatting, generated-code, python, javascript, manual, licenses, clippy, build, tests;
           --all runs long-tests in place of tests, then soak, seeded-bugs, seeds, documentation, doc-tests, benches, burn-in
  verify --within TIME [--since COMMIT]   run the same checks and a required core of tests, then the tests that the change touches,
           then all others in rotation, until TIME, such as 60m, has passed
  compare [--against COMMIT|BINARY] [BENCHMARK...]   run the headline benchmarks beside the last release, and fail for what is over 10 % slower
  lint     check layers, features, copies of clippy.toml, file sizes, names, style, paths of pages and leftover debug code
  manual   serve the manual on this machine, and rebuild it when a page changes
  dist [--debug]   build a wheel, a .deb, an .rpm, two images and an archive in target/dist
  image [--debug]   build only the image of Muster, for its Helm chart
  operator-image [--debug]   build only the image of the Kubernetes operator
  proto    generate the wire types from the .proto files
  versions [--add]   resolve the built-in environments, and rewrite or extend the tested versions
  fix      format and apply clippy's suggestions
  sim      run the simulator: --seed N [--until MS] [--aloud], or --seeds A..B
  sim-mutations [NAME]   check that the simulator catches each deliberately seeded bug";

/// The problems that a task found. Empty means success.
type Findings = Vec<String>;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let task = arguments.next().unwrap_or_default();
    let arguments: Vec<String> = arguments.collect();
    let mut results = suite::Results::default();
    let findings = match &*task {
        "verify" => verify::verify(&root(), &arguments, &mut results),
        "compare" => compare::compare(&root(), &arguments),
        "lint" => lint(),
        "manual" => scripts::serve_manual(&root()),
        "dist" => dist::dist(&root(), &arguments),
        "image" => dist::muster_image(&root(), &arguments),
        "operator-image" => dist::operator_image(&root(), &arguments),
        "proto" => proto::generate(&root()),
        "versions" => versions::update(&root(), &arguments),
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
    }
    for finding in &findings {
        eprintln!("xtask {task}: {finding}");
    }
    if !results.is_empty() {
        println!("{results}");
    }
    if findings.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn lint() -> Findings {
    let root = root();
    let mut findings = layers::check(&root);
    findings.extend(features::check(&root));
    findings.extend(tree::check(&root));
    findings
}

/// Creates a command that may invoke cargo. The variables that cargo sets for `xtask` are removed,
/// because they would reach build scripts and trigger a rebuild of much of the workspace.
fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }

    // Container images often set this. Each Python process would then compile all its imports.
    command.env_remove("PYTHONDONTWRITEBYTECODE");
    command
}

/// Returns the workspace root.
fn root() -> PathBuf {
    let manifest_dir = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    manifest_dir.parent().map(PathBuf::from).unwrap_or(manifest_dir)
}
