//! A member's trial has the same result whether or not it is interrupted.

use muster_tests::{TeamCluster, until};
use serde_json::{Value, json};

use super::{apply, run};

/// Prints the losses of five epochs. If interrupted, it is suspended after the second epoch and
/// fails after the fourth, and each time continues with the next one.
const TRAINING: &str = r#"
case "$1 $MUSTER_GENERATION" in
    "calm 1") printf 'loss=%s\n' 9 1 3 4 5 ;;
    "interrupted 1") printf 'loss=%s\n' 9 1; exec sleep 1000 ;;
    "interrupted 2") printf 'loss=%s\n' 3 4; exit 1 ;;
    *) echo loss=5 ;;
esac"#;

fn experiment(name: &str) -> Value {
    let command = json!(["sh", "-c", TRAINING, "sh", "${trialParameters.mode}"]);
    let container = json!({"name": "main", "image": "busybox", "command": command});
    let pod = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
    let mode =
        json!({"name": "mode", "parameterType": "categorical", "feasibleSpace": {"list": [name]}});
    json!({
        "apiVersion": "kubeflow.org/v1beta1", "kind": "Experiment", "metadata": {"name": name},
        "spec": {
            "objective": {"type": "minimize", "objectiveMetricName": "loss"},
            "algorithm": {"algorithmName": "grid"},
            "parallelTrialCount": 1, "maxTrialCount": 1,
            "parameters": [mode],
            "trialTemplate": {
                "primaryContainerName": "main",
                "trialParameters": [{"name": "mode", "reference": "mode"}],
                "trialSpec": {"apiVersion": "batch/v1", "kind": "Job", "spec": {"template": pod}},
            },
        },
    })
}

fn result(cluster: &TeamCluster, name: &str) -> Value {
    run(cluster, &format!("wait experiment/{name} --for=condition=Succeeded --timeout=120s"));
    let experiment = run(cluster, &format!("get experiment/{name} -o json")).json();
    experiment["status"]["currentOptimalTrial"]["observation"]["metrics"].clone()
}

#[test]
#[ignore = "long: needs root"]
fn a_suspended_and_restarted_trial_has_the_result_of_an_undisturbed_one() {
    let Some(cluster) = TeamCluster::up() else { return };
    apply(&cluster, &experiment("calm"));
    let expected = result(&cluster, "calm");
    assert_eq!(expected, json!([{"name": "loss", "min": "1", "max": "9", "latest": "5"}]));

    apply(&cluster, &experiment("interrupted"));
    let trial = until("the trial runs", || {
        let trials = run(&cluster, "experiment export interrupted -o json").json();
        let name = trials[0]["trial"].as_str()?.to_owned();
        (trials[0]["state"] == "Running").then_some(name)
    });
    cluster.wait_for_logs(&trial, "loss=1", 1);
    run(&cluster, "experiment suspend interrupted");
    cluster.wait_for_phase(&trial, "Suspended");
    run(&cluster, "experiment resume interrupted");

    assert_eq!(result(&cluster, "interrupted"), expected);
    cluster.wait_for_logs(&trial, "loss=5", 1);
}
