//! What a notebook submits belongs to its owner, and its rights end with the owner's.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Outcome, TeamCluster, until};
use serde_json::{Value, json};

use super::{apply, run};

const ADA_UID: &str = "61001";

/// Creates a notebook of the member's, whose server lists files, and waits until it runs.
fn create_notebook(cluster: &TeamCluster, name: &str) {
    let command = ["python", "-m", "http.server", "8888"];
    let container = json!({"name": name, "image": "python", "command": command});
    let annotations = json!({"notebooks.kubeflow.org/http-rewrite-uri": "/"});
    let notebook = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"template": {"spec": {"containers": [container]}}},
    });
    apply(cluster, &notebook);
    until("the notebook runs", || (in_notebook(cluster, name, "true").code == 0).then_some(()));
}

/// Runs a script in a notebook. The admin can do so whatever has become of the notebook's owner.
fn in_notebook(cluster: &TeamCluster, name: &str, script: &str) -> Outcome {
    let pod = format!("{name}-0");
    cluster.admin(&["-n", TeamCluster::TEAM, "exec", &pod, "--", "sh", "-ec", script])
}

/// Submits a job from a notebook, which prints its uid.
fn submit(cluster: &TeamCluster, notebook: &str, name: &str) -> Outcome {
    let script = format!("muster run --name {name} --image python -- id -u");
    in_notebook(cluster, notebook, &script).ok()
}

fn owner_of(cluster: &TeamCluster, job: &str) -> Value {
    cluster.wait_for_phase(job, "Succeeded")["user"].take()
}

fn map_member(cluster: &TeamCluster) {
    let entries = format!(
        "echo ada:x:{ADA_UID}:{ADA_UID}::/home/ada:/bin/sh >>/etc/passwd
         echo ada:x:{ADA_UID}: >>/etc/group"
    );
    for node in TeamCluster::NODES {
        cluster.shell_on(node, &entries).ok();
    }
    cluster.admin(&["account", "map", "ada", "--uid", ADA_UID]).ok();
}

fn wait_for_refusal(cluster: &TeamCluster, notebook: &str) {
    until("the notebook has lost its rights", || {
        let outcome = in_notebook(cluster, notebook, "muster get");
        outcome.stderr.contains("its owner was removed or has left the team").then_some(())
    });
}

#[test]
#[ignore = "verify: needs root"]
fn a_notebook_acts_for_its_owner_while_the_owner_has_rights() {
    let Some(cluster) = TeamCluster::up() else { return };
    map_member(&cluster);
    create_notebook(&cluster, "lab");

    assert!(submit(&cluster, "lab", "train").stdout.contains(ADA_UID));
    assert_eq!(owner_of(&cluster, "train"), "ada");
    let audit_log = cluster.machines.data(TeamCluster::COORDINATOR).join("audit/changes.log");
    let line: Value = until("the submission is in the audit log", || {
        let text = fs::read_to_string(cluster.path(TeamCluster::COORDINATOR, &audit_log)).ok()?;
        serde_json::from_str(text.lines().find(|line| line.contains(r#""name":"train""#))?).ok()
    });
    assert_eq!([&line["user"], &line["notebook"]], ["ada", "vision/lab"]);

    cluster.admin(&["team", "add", TeamCluster::TEAM, "ada", "--role", "admin"]).ok();
    assert_ne!(in_notebook(&cluster, "lab", "muster team add vision eve").code, 0);

    cluster.admin(&["team", "remove", TeamCluster::TEAM, "ada"]).ok();
    wait_for_refusal(&cluster, "lab");
    cluster.admin(&["team", "add", TeamCluster::TEAM, "ada"]).ok();
    until("its rights are back", || {
        (in_notebook(&cluster, "lab", "muster get").code == 0).then_some(())
    });

    cluster.admin(&["user", "remove", "ada"]).ok();
    cluster.admin(&["token", "create", "--user", "ada"]).ok();
    cluster.admin(&["team", "add", TeamCluster::TEAM, "ada"]).ok();
    wait_for_refusal(&cluster, "lab");
}

#[test]
#[ignore = "long: needs root"]
fn the_kubernetes_api_and_trials_of_a_notebook_act_for_its_owner() {
    let Some(cluster) = TeamCluster::up() else { return };
    map_member(&cluster);
    create_notebook(&cluster, "lab");

    let container = json!({"name": "main", "image": "python", "command": ["id", "-u"]});
    let pod = json!({"restartPolicy": "Never", "containers": [container]});
    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": {"spec": pod}}});
    let mut named = job.clone();
    named["metadata"] = json!({"name": "direct"});
    post(&cluster, "/apis/batch/v1/namespaces/vision/jobs", &named);
    assert_eq!(owner_of(&cluster, "direct"), "ada");
    cluster.wait_for_logs("direct", ADA_UID, 1);

    let mut trial = job;
    trial["spec"]["template"]["spec"]["containers"][0]["command"] =
        json!(["sh", "-c", "echo uid=$(id -u) ${trialParameters.x}"]);
    let space = json!({"min": "1", "max": "9"});
    let experiment = json!({
        "apiVersion": "kubeflow.org/v1beta1", "kind": "Experiment", "metadata": {"name": "search"},
        "spec": {
            "objective": {"type": "maximize", "objectiveMetricName": "uid"},
            "algorithm": {"algorithmName": "random"},
            "maxTrialCount": 1, "parallelTrialCount": 1,
            "parameters": [{"name": "x", "parameterType": "int", "feasibleSpace": space}],
            "trialTemplate": {
                "primaryContainerName": "main", "retain": true, "trialSpec": trial,
                "trialParameters": [{"name": "x", "reference": "x"}],
            },
        },
    });
    post(&cluster, "/apis/kubeflow.org/v1beta1/namespaces/vision/experiments", &experiment);
    let trial = until("the trial has a job", || {
        let names = run(&cluster, "get jobs -o name").stdout;
        let name = names.lines().find(|name| name.contains("search-"))?;
        Some(name.rsplit('/').next()?.to_owned())
    });
    assert_eq!(owner_of(&cluster, &trial), "ada");
    cluster.wait_for_logs(&trial, &format!("uid={ADA_UID}"), 1);
}

/// Creates an object from the notebook `lab`, over HTTP.
fn post(cluster: &TeamCluster, path: &str, object: &Value) {
    let program = "import sys, urllib.request as r; \
        headers = {\"Content-Type\": \"application/json\"}; \
        r.urlopen(r.Request(sys.argv[1], sys.argv[2].encode(), headers))";
    let script = format!("python -c '{program}' $KF_PIPELINES_ENDPOINT{path} '{object}'");
    in_notebook(cluster, "lab", &script).ok();
}

#[test]
#[ignore = "long: needs root and kubectl"]
fn a_teammate_does_not_get_the_owners_account_through_a_notebook() {
    let Some(programs) = crate::kubernetes::programs() else { return };
    let Some(cluster) = TeamCluster::up() else { return };
    create_notebook(&cluster, "shared");
    submit(&cluster, "shared", "unmapped");
    assert_eq!(owner_of(&cluster, "unmapped"), "ada");

    // The notebook is older than the mapping, so the whole team can open it.
    map_member(&cluster);
    let output = submit(&cluster, "shared", "mapped");
    assert!(!output.stdout.contains(ADA_UID), "{output:?}");
    assert!(output.stderr.contains("not to the notebook's owner"), "{output:?}");
    assert_eq!(owner_of(&cluster, "mapped"), "system:notebook:vision:shared");

    create_notebook(&cluster, "own");
    let refused = in_notebook(&cluster, "shared", "muster exec own-0 -- id");
    assert!(refused.stderr.contains("runs as the Unix account of ada"), "{refused:?}");

    let token = cluster.admin(&["token", "create", "--user", "bob"]).ok().stdout;
    cluster.admin(&["team", "add", TeamCluster::TEAM, "bob"]).ok();
    fs::set_permissions(cluster.write("bob", &token), Permissions::from_mode(0o600)).unwrap();
    let as_bob = format!("--server {} --token-file bob", cluster.machines.servers());
    cluster.write("config", &run(&cluster, &format!("{as_bob} kubeconfig")).stdout);
    fs::copy(programs.join("kubectl"), cluster.write("kubectl", "")).unwrap();

    let script = "./kubectl --kubeconfig config -n vision port-forward own-0 18888:8888 >log 2>&1 &
        until grep -q Forwarding log; do kill -0 $!; sleep 0.1; done
        python3 -c 'import urllib.request as r; r.urlopen(\"http://127.0.0.1:18888\")' && kill $!
        wait $! || true";
    cluster.shell(script);
    let log = cluster.read("log");
    assert!(log.contains("runs as the Unix account of ada"), "{log}");
}
