//! The Python client with the real program.

use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, muster_binary};

/// Runs a function of `scenarios.py` in an empty project.
fn check(scenario: &str) {
    if !muster_tests::has_programs(&["python3"]) {
        return;
    }
    let instance = Instance::up();
    instance.wait_for_node();
    let project = tempfile::tempdir().unwrap();
    let binary = muster_binary();
    let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let client = instance.command(&[]);

    let mut python = Command::new("python3");
    python
        .args(["-B", "-c", include_str!("python_client/scenarios.py"), scenario])
        .envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))))
        .env("PATH", path)
        .env("PYTHONPATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("../python"))
        .current_dir(&project);
    Outcome::of(python.output().unwrap()).ok();
}

#[test]
fn a_script_submits_a_job_and_reads_its_results() {
    check("results");
}

#[test]
fn each_failure_has_its_own_exception() {
    check("failures");
}

#[test]
fn variables_and_secrets_reach_the_job_and_no_command_line() {
    check("variables");
}
