//! Without TLS no artifacts travel, and a step runs only on a node that has its inputs.

use std::fs;
use std::path::Path;

use muster_tests::{Instance, Role, skip, until};
use serde_json::{Value, json};

/// Returns a pipeline of two steps. The first writes a data set, creates `started` in `signals` and
/// ends when `go` appears there. The second lists the data set, and succeeds even if it is empty.
fn write_then_list(signals: &Path) -> Value {
    let write = format!(
        r#"mkdir -p "$0"; touch "$0/rows"; cd {}; touch started
        until [ -e go ]; do sleep 0.1; done"#,
        signals.display()
    );
    let executor = |script: &str, path: &str| json!({"container": {"image": "busybox", "command": ["sh", "-ec", script, path]}});
    let dataset =
        json!({"artifacts": {"data": {"artifactType": {"schemaTitle": "system.Dataset"}}}});
    let input =
        json!({"taskOutputArtifact": {"producerTask": "write", "outputArtifactKey": "data"}});

    json!({
        "pipelineInfo": {"name": "steps"},
        "schemaVersion": "2.1.0",
        "deploymentSpec": {"executors": {
            "write": executor(&write, "{{$.outputs.artifacts['data'].path}}"),
            "list": executor(r#"ls "$0" || true"#, "{{$.inputs.artifacts['data'].path}}"),
        }},
        "components": {
            "write": {"executorLabel": "write", "outputDefinitions": dataset},
            "list": {"executorLabel": "list", "inputDefinitions": dataset},
        },
        "root": {"dag": {"tasks": {
            "write": {"componentRef": {"name": "write"}},
            "list": {
                "componentRef": {"name": "list"},
                "dependentTasks": ["write"],
                "inputs": {"artifacts": {"data": input}},
            },
        }}},
    })
}

#[test]
#[ignore = "verify: needs root"]
fn a_step_fails_on_a_node_without_its_input_and_succeeds_on_the_node_that_has_it() {
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "mounting a claim needs root");
        return;
    }

    let mut cluster = Instance::new();
    cluster.flags = vec!["--node-name".into(), "near".into()];
    cluster.start(Role::Coordinator);
    cluster.wait_until_ready();
    cluster.start(Role::Agent);
    cluster.wait_for_node();

    // This root is a claim, which is another folder on each node.
    let signals = tempfile::tempdir().expect("a temporary directory");
    let file = cluster.data().join("steps.json");
    fs::write(&file, write_then_list(signals.path()).to_string()).expect("it is writable");
    let file = file.to_string_lossy();
    let run = ["pipeline", "run", &file, "--name=it", "--root=/pipeline-artifacts", "--detach"];
    cluster.muster(&run).ok();
    until("the first step runs", || signals.path().join("started").exists().then_some(()));

    let mut far = Instance::new();
    far.servers = Some(cluster.server());
    far.token = Some(cluster.data().join("token"));
    far.flags = vec!["--node-name".into(), "far".into()];
    far.start(Role::Agent);
    until("both agents are connected", || (cluster.sessions()? == 2).then_some(()));
    cluster.muster(&["nodes", "cordon", "near"]).ok();
    fs::write(signals.path().join("go"), "").expect("it is writable");

    let failed = cluster.muster(&["pipeline", "follow", "it"]);
    assert_eq!(failed.code, 1, "{failed:#?}");
    for words in ["its input \"data\"", "is on node near", "without TLS", "--claims-dir"] {
        assert!(failed.stderr.contains(words), "{words}: {failed:#?}");
    }

    cluster.muster(&["nodes", "cordon", "far"]).ok();
    cluster.muster(&["nodes", "uncordon", "near"]).ok();
    cluster.muster(&["pipeline", "retry", "it"]).ok();
    let listed = cluster.muster(&["pipeline", "logs", "it", "list"]).ok();
    assert!(listed.stdout.contains("rows"), "{listed:#?}");
}
