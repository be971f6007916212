//! Runs the unmodified example of every job kind. The programs find each other through the settings
//! that the kind's operator would provide.

use muster_tests::{Instance, until};
use serde_json::json;

/// Returns the path of a file in `examples`.
pub(crate) fn example(file: &str) -> String {
    format!("{}/../examples/{file}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs an example and returns its output.
fn run_example(file: &str) -> String {
    let outcome = Instance::up().muster(&["run", &example(file)]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    outcome.stdout
}

fn assert_example_prints(file: &str, lines: &[&str]) {
    let stdout = run_example(file);
    for line in lines {
        assert!(stdout.contains(line), "{line:?} is missing: {stdout}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn all_tasks_of_a_tfjob_reach_each_other() {
    let stdout = run_example("tfjob/tfjob.yaml");
    for task in ["chief 0 at", "worker 0 at", "worker 1 at", "ps 0 at"] {
        let met = stdout.lines().any(|line| line.contains(task) && line.ends_with("met 3 tasks"));
        assert!(met, "{task}: {stdout}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_parameter_server_that_is_stopped_after_success_is_completed() {
    let instance = Instance::up();
    let role = |script: &str| {
        let container =
            json!({"name": "tensorflow", "image": "busybox", "command": ["sh", "-c", script]});
        json!({"replicas": 1, "template": {"spec": {"containers": [container]}}})
    };
    let manifest = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "TFJob", "metadata": {"name": "train"},
        "spec": {"tfReplicaSpecs": {"Chief": role("true"), "PS": role("exec sleep 3000")}},
    });
    let file = instance.data().join("job.json");
    std::fs::write(&file, manifest.to_string()).unwrap();
    instance.muster(&["run", file.to_str().unwrap()]).ok();

    let status = until("the parameter server has ended", || {
        let mut pod = instance.muster(&["get", "pod", "train-ps-0", "-o", "json"]).ok().json();
        let state = &pod["status"]["containerStatuses"][0]["state"];
        state["terminated"].is_object().then(|| pod["status"].take())
    });
    assert_eq!(status["phase"], "Succeeded");
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
}

#[test]
#[ignore = "long: a training with TensorFlow"]
fn two_workers_of_tensorflow_train_together() {
    let line = |worker| format!("worker {worker} of 2: y = 3.00 x + 1.00");
    assert_example_prints("tfjob/strategy.yaml", &[&line(0), &line(1)]);
}

#[test]
#[ignore = "long: a training with PaddlePaddle"]
fn two_launchers_of_paddle_train_together() {
    assert_example_prints("paddlejob/paddlejob.yaml", &["rank 0 of 2: y = 3.00 x + 1.00"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn servers_and_workers_of_an_mxjob_register_with_its_scheduler() {
    assert_example_prints("mxjob/mxjob.yaml", &["registered: server 0, worker 0, worker 1"]);
}

#[test]
#[ignore = "long: a training with JAX"]
fn a_jaxjob_fits_a_line_in_two_processes() {
    let line = |process| format!("process {process} of 2: y = 3.00 x + 1.00");
    assert_example_prints("jaxjob/jaxjob.yaml", &[&line(0), &line(1)]);
}

#[test]
#[ignore = "long: a training with XGBoost"]
fn an_xgboostjob_trains_one_model_in_all_replicas() {
    let stdout = run_example("xgboostjob/xgboostjob.yaml");
    let loss = |rank: usize| {
        let begins = format!("rank {rank} of 3: loss ");
        stdout.lines().find_map(|line| Some(line.split_once(&begins)?.1.to_owned()))
    };
    assert!(loss(0).is_some(), "{stdout}");
    assert!(loss(0) == loss(1) && loss(0) == loss(2), "{stdout}");
}

#[test]
#[ignore = "long: a further job with torch"]
fn a_trainjob_sums_over_all_ranks() {
    let line = |rank| format!("rank {rank} of 4: the sum is 10");
    assert_example_prints("trainjob/trainjob.yaml", &[&line(0), &line(1), &line(2), &line(3)]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_indexed_job_and_a_bare_pod_run_to_their_ends() {
    assert_example_prints("job/job.yaml", &["0 0", "1 1", "2 4"]);
    assert_example_prints("pod/pod.yaml", &["hello"]);
}
