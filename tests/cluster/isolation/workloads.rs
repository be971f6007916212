//! Pipelines, checkpoints, training and MPI work under separate accounts.

use std::fs;

use muster_tests::{Job, until};
use serde_json::{Value, json};

use super::{EVE, Node, annotate, assert_has, set_mode, with_claim};
use crate::kinds::example;

/// A pipeline whose first step writes its uid to an artifact. The second prints it, with what it
/// can see of others.
fn two_steps() -> Value {
    let dataset =
        json!({"artifacts": {"data": {"artifactType": {"schemaTitle": "system.Dataset"}}}});
    let executor = |script: &str, path: &str| json!({"container": {"image": "busybox", "command": ["sh", "-ec", script, path]}});
    let read = r#"echo "written by $(cat "$0")"; echo "runs: $(ls /pipeline-artifacts/steps | wc -l)"; echo >> "$0"; rm "$0""#;
    let input =
        json!({"taskOutputArtifact": {"producerTask": "write", "outputArtifactKey": "data"}});
    json!({
        "pipelineInfo": {"name": "steps"},
        "schemaVersion": "2.1.0",
        "deploymentSpec": {"executors": {
            "write": executor(r#"id -u > "$0""#, "{{$.outputs.artifacts['data'].path}}"),
            "read": executor(read, "{{$.inputs.artifacts['data'].path}}"),
        }},
        "components": {
            "write": {"executorLabel": "write", "outputDefinitions": dataset},
            "read": {"executorLabel": "read", "inputDefinitions": dataset},
        },
        "root": {"dag": {"tasks": {
            "write": {"componentRef": {"name": "write"}},
            "read": {
                "componentRef": {"name": "read"},
                "dependentTasks": ["write"],
                "inputs": {"artifacts": {"data": input}},
            },
        }}},
    })
}

#[test]
#[ignore = "verify: needs root"]
fn the_steps_of_a_pipeline_pass_artifacts_within_their_namespace() {
    let Some(node) = Node::start() else { return };
    let file = node.path("steps.json");
    fs::write(&file, two_steps().to_string()).expect("the directory is writable");
    let run = |user: &str, namespace: &str| {
        let start = ["pipeline", "run", &file.to_string_lossy(), "--name", user, "-n", namespace];
        node.as_user(user, &start).ok();
        node.as_user(user, &["pipeline", "logs", user, "read", "-n", namespace]).ok().stdout
    };
    assert_has(&run("ada", "ada"), &["written by 61001", "runs: 1"]);
    assert_has(&run(EVE, EVE), &["written by 21000000", "runs: 1"]);

    // A teammate writes next to the artifacts of another account.
    node.admin(&["team", "create", "ada", "--owner", "bob"]);
    until("bob is in the team", || {
        (node.as_user("bob", &["get", "-n", "ada"]).code == 0).then_some(())
    });
    assert_has(&run("bob", "ada"), &["written by 61002"]);

    let runs = node.instance.data().join("agent/claims/ada/pipeline-artifacts/steps");
    let count = || fs::read_dir(&runs).expect("it holds the runs").count();
    assert_eq!(count(), 2);
    node.as_user("ada", &["delete", "pipelinerun", "ada", "-n", "ada"]).ok();
    until("the artifacts of the deleted run are gone", || (count() == 1).then_some(()));
}

/// Saves once and fails, so that the second generation resumes.
const SAVES_AND_FAILS: &str = r#"
import os, sys, time
from pathlib import Path
import muster

Path("/claim/uploads").mkdir(exist_ok=True)
resume = muster.init("/claim/local", upload="/claim/uploads")
if resume:
    print("resumed what", (resume.folder / "uid").read_text(), "saved")
    sys.exit()
muster.step(1)
with muster.checkpoint(1) as checkpoint:
    checkpoint.path("uid").write_text(str(os.getuid()))
while not list(Path("/claim/uploads").glob("*/latest.txt")):
    time.sleep(0.05)
sys.exit(1)
"#;

#[test]
#[ignore = "verify: needs root"]
fn a_job_uploads_its_checkpoint_and_resumes_from_it() {
    let Some(node) = Node::start() else { return };
    node.create_claim("ada");
    let job = Job::new("saves", 0, &["/usr/bin/python3", "-c", SAVES_AND_FAILS]);
    let job = with_claim(annotate(job, "muster.dev/environment", "host"));
    let file = job.write(node.public.path());
    let outcome = node.as_user("ada", &["run", &file.to_string_lossy()]).ok();
    assert_has(&outcome.stdout, &["resumed what 61001 saved"]);
}

/// Runs an example from a folder that every account may enter.
fn run_example(node: &Node, user: &str, folder: &str, files: &[&str]) -> String {
    for name in files {
        fs::copy(example(&format!("{folder}/{name}")), node.path(name))
            .expect("the example exists");
        set_mode(&node.path(name), 0o644);
    }
    node.as_user(user, &["run", files[0]]).ok().stdout
}

#[test]
#[ignore = "long: an isolating node builds its own environment with MPI"]
fn mpirun_starts_ranks_in_the_workers_of_its_account() {
    let Some(node) = Node::start() else { return };
    assert_has(&run_example(&node, EVE, "mpijob", &["mpijob.yaml", "pi.py"]), &["say 4 ranks"]);
}

#[test]
#[ignore = "long: an isolating node builds its own environment with torch"]
fn two_accounts_train_in_one_environment() {
    let Some(node) = Node::start() else { return };
    for user in ["ada", EVE] {
        assert_has(
            &run_example(&node, user, "pytorch-ddp", &["pytorchjob.yaml"]),
            &["test accuracy"],
        );
    }
}
