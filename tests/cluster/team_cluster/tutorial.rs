//! The pipeline of docs/getting-started/tutorial.md, set up as its section on several machines
//! says.

use muster_tests::{Instance, Net, Outcome, TeamCluster, free_port, until};
use serde_json::{Value, json};

use super::artifacts::transfers_to;
use crate::tour::run_block;

const PIPELINE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/tour/digits.py");

fn on_node(name: &str) -> Value {
    json!({"kubernetes.io/hostname": name})
}

fn apply_as_admin(cluster: &TeamCluster, object: &Value) {
    let file = "/tmp/object.json";
    std::fs::write(cluster.path(TeamCluster::COORDINATOR, file), object.to_string()).unwrap();
    cluster.admin(&["apply", "-f", file]).ok();
}

/// Starts an MLflow server that both nodes reach, and names it in the ConfigMap.
fn start_mlflow(cluster: &TeamCluster) {
    let address = format!("http://{}:5000", Net::address(TeamCluster::NODES[0]));
    let settings = json!({
        "MLFLOW_TRACKING_URI": address,
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "MLFLOW_SERVER_ENABLE_JOB_EXECUTION": "false",
    });
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "mlflow"}, "data": settings,
    });
    apply_as_admin(cluster, &settings);

    let server = "cd /tmp; exec mlflow server --host 0.0.0.0 --workers 1 --allowed-hosts '*'";
    let container = json!({
        "name": "main", "image": "python", "command": ["sh", "-c", server],
        "envFrom": [{"configMapRef": {"name": "mlflow"}}],
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "mlflow", "annotations": {"muster.dev/packages": "mlflow"}},
        "spec": {"nodeSelector": on_node("node-1"), "containers": [container]},
    });
    apply_as_admin(cluster, &pod);

    let probe = format!("curl -sf --noproxy '*' {address}/health");
    until("MLflow answers", || {
        (cluster.shell_on(TeamCluster::NODES[1], &probe).code == 0).then_some(())
    });
}

/// Checks what does not depend on chance in the run `first`, and returns the size of its data set.
fn check_run(muster: impl Fn(&[&str]) -> Outcome) -> u64 {
    let logs = muster(&["pipeline", "logs", "first"]).ok().stdout;
    let accuracy = logs.lines().find_map(|line| line.split_once("test accuracy ")).expect(&logs).1;
    assert!(accuracy.parse::<f64>().unwrap() > 0.9, "{logs}");

    let experiments = muster(&["get", "experiments", "-o", "json"]).ok().json();
    assert_eq!(experiments["items"][0]["status"]["trialsSucceeded"], 8, "{experiments:#}");
    muster(&["wait", "isvc/digits", "--timeout", "60s"]).ok();

    let artifacts = muster(&["pipeline", "artifacts", "first", "-o", "json"]).ok().json();
    let mut items = artifacts["items"].as_array().unwrap().iter();
    let data = items.find(|item| item["uri"].as_str().is_some_and(|uri| uri.ends_with("/data")));
    data.and_then(|data| data["size"].as_u64()).unwrap_or_else(|| panic!("{artifacts:#}"))
}

#[test]
#[ignore = "long: the tutorial, twice"]
fn the_tutorial_gives_the_results_of_one_machine_with_its_steps_on_different_nodes() {
    // This also compiles the pipeline and builds the environments, which the nodes cannot download.
    let machine = Instance::up();
    run_block(&machine, "muster pipeline mlflow", &format!("--port {}", free_port()));
    machine.muster(&["pipeline", "run", PIPELINE, "--name", "first"]).ok();
    let expected = check_run(|arguments| machine.muster(arguments));
    let mut run = machine.muster(&["get", "pipelinerun", "first", "-o", "json"]).ok().json();
    drop(machine);

    let Some(cluster) = TeamCluster::up_with(&[], &["--log=info"]) else { return };
    start_mlflow(&cluster);

    let mut spec = run["spec"].take();
    let platform = &mut spec["platformSpec"]["platforms"]["kubernetes"];
    for (step, node) in
        [("prepare", "node-1"), ("tune", "node-2"), ("train", "node-2"), ("deploy", "node-1")]
    {
        platform["deploymentSpec"]["executors"][format!("exec-{step}")]["nodeSelector"] =
            json!({"labels": on_node(node)});
    }
    let run = json!({
        "apiVersion": "muster.dev/v1", "kind": "PipelineRun", "metadata": {"name": "first"},
        "spec": spec,
    });
    apply_as_admin(&cluster, &run);
    cluster.admin(&["pipeline", "follow", "first"]).ok();

    assert_eq!(check_run(|arguments| cluster.admin(arguments)), expected);
    // The model goes to the first node, and the data set to the second.
    assert_eq!(TeamCluster::NODES.map(|node| transfers_to(&cluster, node)), [1, 1]);
}
