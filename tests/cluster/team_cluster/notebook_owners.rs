//! What a notebook submits belongs to its owner, and its rights end with the owner's.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Outcome, TeamCluster, until};
use serde_json::{Value, json};

use super::{apply, run};

pub(super) const ADA_UID: &str = "61001";

/// Returns a notebook whose server lists files.
fn notebook(name: &str) -> Value {
    let command = ["python", "-m", "http.server", "8888"];
    let container = json!({"name": name, "image": "python", "command": command});
    let annotations = json!({"notebooks.kubeflow.org/http-rewrite-uri": "/"});
    json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook",
        "metadata": {"name": name, "annotations": annotations},
        "spec": {"template": {"spec": {"containers": [container]}}},
    })
}

/// Creates a notebook of the member's, and waits until it runs.
pub(super) fn create_notebook(cluster: &TeamCluster, name: &str) {
    apply(cluster, &notebook(name));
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

pub(super) fn map_member(cluster: &TeamCluster) {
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
    post(&cluster, "lab", "/apis/batch/v1/namespaces/vision/jobs", &named);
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
    post(&cluster, "lab", "/apis/kubeflow.org/v1beta1/namespaces/vision/experiments", &experiment);
    let trial = name_of(&cluster, "jobs", "search-");
    assert_eq!(owner_of(&cluster, &trial), "ada");
    cluster.wait_for_logs(&trial, &format!("uid={ADA_UID}"), 1);
}

#[test]
#[ignore = "long: needs root"]
fn jobs_from_every_notebook_wait_at_their_owners_limit_of_gpus() {
    let capacity = ["--capacity", "cpu=16,nvidia.com/gpu=4"];
    let Some(cluster) = TeamCluster::up_with(&[], &capacity) else { return };
    let config = json!({
        "apiVersion": "muster.dev/v1", "kind": "SchedulerConfig", "metadata": {"name": "default"},
        "spec": {"maxGPUsPerUser": 1},
    });
    let file = "/var/lib/config.json";
    fs::write(cluster.path(TeamCluster::COORDINATOR, file), config.to_string()).unwrap();
    cluster.admin(&["apply", "-f", file]).ok();

    // The team can open a notebook that is older than the mapping, and those that it creates.
    create_notebook(&cluster, "shared");
    map_member(&cluster);
    create_notebook(&cluster, "own");
    post(
        &cluster,
        "shared",
        "/apis/kubeflow.org/v1/namespaces/vision/notebooks",
        &notebook("nested"),
    );
    until("it runs", || (in_notebook(&cluster, "nested", "true").code == 0).then_some(()));

    run(&cluster, "run -d --name first --gpus 1 --image busybox -- sleep 3600");
    cluster.wait_for_phase("first", "Running");
    let notebooks = ["own", "shared", "nested"];
    for name in notebooks {
        let script = format!("muster run -d --name from-{name} --gpus 1 --image busybox -- id -u");
        in_notebook(&cluster, name, &script).ok();
        until("the job waits at the limit", || {
            let explanation = run(&cluster, &format!("explain from-{name}")).stdout;
            explanation.contains("each user may hold 1 GPUs").then_some(())
        });
    }

    run(&cluster, "delete first");
    for name in notebooks {
        let job = format!("from-{name}");
        assert_eq!(owner_of(&cluster, &job), "ada");
        let logs = run(&cluster, &format!("logs {job}")).stdout;
        assert_eq!(logs.contains(ADA_UID), name == "own", "{name}: {logs}");
    }
}

#[test]
#[ignore = "long: needs root"]
fn the_pipeline_runs_and_services_of_a_notebook_act_for_its_owner() {
    let Some(cluster) = TeamCluster::up() else { return };
    map_member(&cluster);
    create_notebook(&cluster, "lab");

    let container = json!({"image": "python", "command": ["id", "-u"]});
    let task = json!({"componentRef": {"name": "comp-who"}, "taskInfo": {"name": "who"}});
    let pipeline = json!({
        "pipelineInfo": {"name": "who"}, "schemaVersion": "2.1.0",
        "components": {"comp-who": {"executorLabel": "exec-who"}},
        "deploymentSpec": {"executors": {"exec-who": {"container": container}}},
        "root": {"dag": {"tasks": {"who": task}}},
    });
    let request = json!({"display_name": "steps", "pipeline_spec": pipeline});
    post(&cluster, "lab", "/apis/v2beta1/runs", &request);
    let step = name_of(&cluster, "jobs", "who-");
    assert_eq!(owner_of(&cluster, &step), "ada");
    cluster.wait_for_logs(&step, ADA_UID, 1);

    let command = ["sh", "-c", "id -u; exec python -m http.server 8080"];
    let container = json!({"name": "kserve-container", "image": "python", "command": command});
    let service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "model"}, "spec": {"predictor": {"containers": [container]}},
    });
    post(
        &cluster,
        "lab",
        "/apis/serving.kserve.io/v1beta1/namespaces/vision/inferenceservices",
        &service,
    );
    let replica = name_of(&cluster, "pods", "model-");
    assert_eq!(cluster.wait_for_phase(&replica, "Running")["user"], "ada");
    cluster.wait_for_logs(&replica, ADA_UID, 1);
}

/// Waits for an object whose name contains `part`, and returns its name.
fn name_of(cluster: &TeamCluster, resource: &str, part: &str) -> String {
    until(&format!("{part} is among the {resource}"), || {
        let names = run(cluster, &format!("get {resource} -o name")).stdout;
        let name = names.lines().find(|name| name.contains(part))?;
        Some(name.rsplit('/').next()?.to_owned())
    })
}

/// Creates an object from a notebook, over HTTP.
fn post(cluster: &TeamCluster, notebook: &str, path: &str, object: &Value) {
    let program = "import sys, urllib.request as r; \
        headers = {\"Content-Type\": \"application/json\"}; \
        r.urlopen(r.Request(sys.argv[1], sys.argv[2].encode(), headers))";
    let script = format!("python -c '{program}' $KF_PIPELINES_ENDPOINT{path} '{object}'");
    in_notebook(cluster, notebook, &script).ok();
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
    assert!(output.stderr.contains("only the team's account"), "{output:?}");
    assert_eq!(owner_of(&cluster, "mapped"), "ada");

    create_notebook(&cluster, "own");
    let refused = in_notebook(&cluster, "shared", "muster exec own-0 -- id");
    assert!(refused.stderr.contains("runs as the Unix account of ada"), "{refused:?}");

    let token = cluster.admin(&["token", "create", "--user", "bob"]).ok().stdout;
    cluster.admin(&["team", "add", TeamCluster::TEAM, "bob"]).ok();
    fs::set_permissions(cluster.write("bob", &token), Permissions::from_mode(0o600)).unwrap();
    let as_bob = format!("--server {} --token-file bob", cluster.machines.servers());
    // The label restarts the notebook, which must still be the owner's.
    let get_pod = || cluster.muster(&["get", "pod", "own-0", "-o", "json"]);
    let before = get_pod().ok().json()["metadata"]["uid"].take();
    let mut labelled = notebook("own");
    labelled["metadata"]["labels"] = json!({"project": "cats"});
    cluster.write("labelled.json", &labelled.to_string());
    run(&cluster, &format!("{as_bob} apply -f labelled.json"));
    until("the notebook has restarted", || {
        let pod = get_pod();
        let is_new = pod.code == 0 && pod.json()["metadata"]["uid"] != before;
        (is_new && in_notebook(&cluster, "own", "true").code == 0).then_some(())
    });
    assert_eq!(in_notebook(&cluster, "own", "id -u").ok().stdout.trim(), ADA_UID);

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

#[test]
#[ignore = "verify: needs root"]
fn the_python_client_in_a_notebook_submits_for_its_owner() {
    let Some(cluster) = TeamCluster::up() else { return };
    create_notebook(&cluster, "lab");
    let script = r#"cd; echo 'echo loss: 0.5 | tee result' >train.sh; python -c '
import muster
job = muster.run("sh train.sh", name="train", image="busybox")
job.wait()
print(job.curves()[0]["value"], job.download("result").read_text())'"#;
    assert_eq!(in_notebook(&cluster, "lab", script).ok().stdout.trim(), "0.5 loss: 0.5");
    assert_eq!(owner_of(&cluster, "train"), "ada");
}
