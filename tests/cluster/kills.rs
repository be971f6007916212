//! For each job kind, killing a rank other than the chief restarts the whole gang, and the job
//! succeeds.

use std::path::Path;

use muster_tests::{Instance, MARKER_ENV_VAR, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// A job whose ranks sleep in the first generation and succeed in the next.
struct Case {
    name: &'static str,
    /// The rank that is killed.
    victim: &'static str,
    manifest: Value,
}

/// Returns the pod template of a rank (`$$` escapes `$` in a manifest). If `stays` is set, the rank
/// acts as a server and never exits by itself.
fn template(folder: &Path, container: &str, stays: bool) -> Value {
    let last = if stays { "exec sleep 600" } else { "exit 0" };
    let script = format!(
        "if [ $MUSTER_GENERATION = 1 ]; then echo $$$$ > {0}/$MUSTER_REPLICA.new; mv \
         {0}/$MUSTER_REPLICA.new {0}/$MUSTER_REPLICA; exec sleep 600; fi; {last}",
        folder.display()
    );
    json!({"spec": {"containers": [{
        "name": container,
        "image": "busybox",
        "command": ["sh", "-c", script],
        "env": [{"name": MARKER_ENV_VAR, "value": folder.to_string_lossy()}],
    }]}})
}

/// Returns a job of a kind with replica specs. Each role is (type, replica count, `stays`).
fn training(
    folder: &Path,
    kind: &str,
    name: &str,
    container: &str,
    specs: &str,
    roles: &[(&str, u32, bool)],
) -> Value {
    let roles = roles.iter().map(|(role, count, stays)| {
        let template = template(folder, container, *stays);
        let spec = json!({"replicas": count, "restartPolicy": "OnFailure", "template": template});
        ((*role).to_owned(), spec)
    });
    let version = if kind == "MPIJob" { "kubeflow.org/v2beta1" } else { "kubeflow.org/v1" };
    json!({
        "apiVersion": version, "kind": kind, "metadata": {"name": name},
        "spec": {specs: Value::Object(roles.collect())},
    })
}

fn cases(folder: &Path) -> Vec<Case> {
    let of = |kind, name, container, specs, roles: &[_]| {
        training(folder, kind, name, container, specs, roles)
    };
    let mut indexed = template(folder, "main", false);
    indexed["spec"]["restartPolicy"] = "OnFailure".into();

    let trainer = template(folder, "node", false)["spec"]["containers"][0].clone();
    let mut mx = of(
        "MXJob",
        "mx",
        "mxnet",
        "mxReplicaSpecs",
        &[("Scheduler", 1, false), ("Server", 1, false), ("Worker", 1, false)],
    );
    mx["spec"]["jobMode"] = "MXTrain".into();

    vec![
        Case {
            name: "torch",
            victim: "torch-worker-0",
            manifest: of(
                "PyTorchJob",
                "torch",
                "pytorch",
                "pytorchReplicaSpecs",
                &[("Master", 1, false), ("Worker", 1, false)],
            ),
        },
        Case {
            name: "tf",
            victim: "tf-ps-0",
            manifest: of(
                "TFJob",
                "tf",
                "tensorflow",
                "tfReplicaSpecs",
                &[("Chief", 1, false), ("Worker", 1, false), ("PS", 1, true)],
            ),
        },
        Case {
            name: "mpi",
            victim: "mpi-worker-1",
            manifest: of(
                "MPIJob",
                "mpi",
                "mpi",
                "mpiReplicaSpecs",
                &[("Launcher", 1, false), ("Worker", 2, true)],
            ),
        },
        Case {
            name: "boost",
            victim: "boost-worker-0",
            manifest: of(
                "XGBoostJob",
                "boost",
                "xgboost",
                "xgbReplicaSpecs",
                &[("Master", 1, false), ("Worker", 1, false)],
            ),
        },
        Case {
            name: "jax",
            victim: "jax-worker-1",
            manifest: of("JAXJob", "jax", "jax", "jaxReplicaSpecs", &[("Worker", 2, false)]),
        },
        Case {
            name: "paddle",
            victim: "paddle-worker-1",
            manifest: of(
                "PaddleJob",
                "paddle",
                "paddle",
                "paddleReplicaSpecs",
                &[("Worker", 2, false)],
            ),
        },
        Case { name: "mx", victim: "mx-worker-0", manifest: mx },
        Case {
            name: "train",
            victim: "train-node-0-1",
            manifest: json!({
                "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob", "metadata": {"name": "train"},
                "spec": {"runtimeRef": {"name": "torch-distributed"}, "trainer": {
                    "numNodes": 2, "image": trainer["image"], "command": trainer["command"], "env": trainer["env"],
                }},
            }),
        },
        Case {
            name: "batch",
            victim: "batch-1",
            manifest: json!({
                "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "batch"},
                "spec": {"completionMode": "Indexed", "completions": 2, "parallelism": 2, "template": indexed},
            }),
        },
    ]
}

#[test]
fn a_killed_rank_brings_the_whole_gang_of_every_kind_back() {
    // Provide enough capacity for all jobs to run at once.
    let instance = Instance::up_with(&["--capacity", "cpu=100"]);
    let cases = cases(instance.data());
    for case in &cases {
        let path = instance.data().join(format!("{}.json", case.name));
        std::fs::write(&path, case.manifest.to_string()).expect("the file system is writable");
        instance.muster(&["apply", "-f", &path.to_string_lossy()]).ok();
    }
    for case in &cases {
        let file = instance.data().join(case.victim);
        let pid = until(&format!("{} runs", case.victim), || {
            std::fs::read_to_string(&file).ok()?.trim().parse().ok()
        });
        // A kill before the job is reported as running would count as a failed start.
        instance.wait_for_phase(case.name, "Running");
        kill_process(Pid::from_raw(pid).expect("a pid"), Signal::KILL).expect("it runs");
    }
    for case in &cases {
        instance.wait_for_phase(case.name, "Succeeded");
        let job = instance.muster(&["explain", case.name, "-o", "json"]).ok().json();
        assert_eq!(job["restarts"], 1, "{}: {job}", case.name);
    }
}
