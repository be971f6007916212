//! The operator on a real Kubernetes cluster: installed with Helm, with real torch in its pods.

mod checkpoints;
mod ecosystem;
mod endings;
mod examples;
mod faults;
mod installation;
mod placing;
mod restarts;
mod statuses;
mod steps;

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use muster_tests::{Image, Job, Kubernetes, OPERATOR_NAMESPACE, Outcome};
use serde_json::{Value, json};

use crate::kinds::example;

const JOBS: &str = "/apis/kubeflow.org/v1/namespaces/default/pytorchjobs";
const PODS: &str = "/api/v1/namespaces/default/pods";
const TORCH_IMAGE: &str = "pytorch/pytorch:latest";

/// Returns a job's condition of this type, if it holds.
fn condition<'j>(job: &'j Value, kind: &str) -> Option<&'j Value> {
    let mut conditions = job["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == "True")
}

/// Waits until a condition of the job at `path` holds, and returns the job. Fails as soon as the
/// job does, unless that is expected.
#[track_caller]
fn wait_for_condition(cluster: &Kubernetes, path: &str, kind: &str) -> Value {
    let holds = |job: &Value| condition(job, kind).or(condition(job, "Failed")).is_some();
    let job = cluster.wait_for(path, |job| holds(&job.json())).json();
    assert!(condition(&job, kind).is_some(), "{path} is not {kind}: {:#}", job["status"]);
    job
}

/// Waits until a pod's container has printed `text`, and returns its log.
#[track_caller]
fn wait_for_log(cluster: &Kubernetes, pod: &str, container: &str, text: &str) -> String {
    let path = format!("{PODS}/{pod}/log?container={container}");
    cluster.wait_for(&path, |log| log.code == 200 && log.body.contains(text)).body
}

/// Returns the path of the list of a job's pods.
fn pods_of(job: &str) -> String {
    format!("{PODS}?labelSelector=training.kubeflow.org/job-name%3D{job}")
}

fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

/// Waits until a job has `count` pods, all of which satisfy `holds`, and returns them.
#[track_caller]
fn wait_for_pods(
    cluster: &Kubernetes,
    job: &str,
    count: usize,
    holds: impl Fn(&Value) -> bool,
) -> Vec<Value> {
    let list = cluster.wait_for(&pods_of(job), |list| {
        let list = list.json();
        assert_one_generation(items(&list));
        items(&list).len() == count && items(&list).iter().all(&holds)
    });
    items(&list.json()).to_vec()
}

fn assert_one_generation(pods: &[Value]) {
    let may_run = pods.iter().filter(|pod| pod["spec"]["schedulingGates"].is_null());
    let generations: BTreeSet<_> = may_run.map(generation).collect();
    assert!(generations.len() <= 1, "two generations at once: {pods:#?}");
}

/// Returns a pod's generation, or 0 if another operator has created it.
fn generation(pod: &Value) -> u64 {
    let annotation = pod["metadata"]["annotations"]["muster.dev/generation"].as_str();
    annotation.map_or(0, |text| text.parse().expect("a number"))
}

fn is_running(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
}

fn uids(pods: &[Value]) -> BTreeSet<String> {
    pods.iter().map(|pod| pod["metadata"]["uid"].to_string()).collect()
}

/// Kills a pod's program with SIGKILL.
fn kill_rank(cluster: &Kubernetes, pod: &str) {
    let pod = cluster.get(&format!("{PODS}/{pod}")).ok();
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str();
    cluster.kill_container(id.expect("the container runs"));
}

/// Returns a job of two ranks that run a shell script, and that stop within a second.
fn shell_job(name: &str, script: &str) -> Job {
    let job = Job::shell(name, 1, script).image(Kubernetes::BUSYBOX);
    job.each_template(|template| template["spec"]["terminationGracePeriodSeconds"] = 1.into())
}

/// Creates a directory that every user of a pod may write to.
fn shared_directory(cluster: &Kubernetes, name: &str) -> PathBuf {
    let directory = cluster.path().join(name);
    fs::create_dir(&directory).expect("the file system is writable");
    fs::set_permissions(&directory, Permissions::from_mode(0o777)).expect("it is ours");
    directory
}

/// Runs `muster-operator` in its pod.
fn in_operator_pod(cluster: &Kubernetes, arguments: &[&str]) -> Outcome {
    let exec = ["exec", "-n", OPERATOR_NAMESPACE, "deployment/muster-operator", "--"];
    cluster.kubectl(&[&exec[..], &["muster-operator"], arguments].concat())
}

/// Creates a volume for the claim of `examples/checkpoints/kubernetes.yaml`, and returns its
/// directory.
fn create_volume(cluster: &Kubernetes) -> PathBuf {
    let data = shared_directory(cluster, "data");
    let spec = json!({
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteMany"], "hostPath": {"path": data},
    });
    let volume = json!({"metadata": {"name": "data"}, "spec": spec});
    cluster.post("/api/v1/persistentvolumes", &volume).ok();
    data
}

/// Applies `examples/checkpoints/kubernetes.yaml`. Returns the file from which each generation
/// reads its number of steps.
fn submit_checkpointing_example(cluster: &Kubernetes) -> PathBuf {
    let data = create_volume(cluster);
    let script = example("checkpoints/train.py");
    cluster.kubectl(&["create", "configmap", "train-script", "--from-file", &script]).ok();

    let steps = data.join("steps");
    fs::write(&steps, "1000000").expect("the file system is writable");
    let manifest = fs::read_to_string(example("checkpoints/kubernetes.yaml")).expect("an example");
    // With a shell as the command, the sidecar would not serve the store.
    let command = r#"[python, -c, 'import os; os.execvp("python", ("python /script/train.py
                --save-every 10 --print-every 10 --steps " + open("steps").read()).split())']"#;
    let changed = manifest.replace("[python, /script/train.py]", command);
    assert_ne!(changed, manifest);
    cluster.kubectl_with_input(&["apply", "--filename=-"], &changed).ok();
    steps
}

/// Returns the number after the last occurrence of `label` at the start of a line.
fn last_number(log: &str, label: &str) -> u64 {
    let rest = log.lines().rev().find_map(|line| line.strip_prefix(label));
    let digits = rest.and_then(|rest| rest.split(|c: char| !c.is_ascii_digit()).next());
    digits.and_then(|digits| digits.parse().ok()).unwrap_or_else(|| panic!("no {label:?} in {log}"))
}

#[test]
#[ignore = "verify: needs root and a Kubernetes cluster"]
fn helm_installs_an_operator_whose_gang_resumes_from_its_checkpoint_after_a_kill() {
    let Some(cluster) = Kubernetes::start() else { return };
    let restricted =
        json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    cluster.create_namespace(OPERATOR_NAMESPACE);
    for namespace in ["default", OPERATOR_NAMESPACE] {
        cluster.patch(&format!("/api/v1/namespaces/{namespace}"), &restricted).ok();
    }
    cluster.load_operator_image();
    cluster.load_image(&Image::python(TORCH_IMAGE, ""));
    cluster.install_chart(&[]);

    let checked = in_operator_pod(&cluster, &["check"]);
    assert!(checked.code == 1 && checked.stdout.contains("PyTorchJob"), "{checked:#?}");
    let definitions = in_operator_pod(&cluster, &["crds"]).ok().stdout;
    cluster.kubectl_with_input(&["apply", "--server-side", "--filename=-"], &definitions).ok();
    cluster.wait_for_definitions();
    let steps = submit_checkpointing_example(&cluster);
    in_operator_pod(&cluster, &["check"]).ok();
    installation::assert_bad_input_is_refused(&cluster);

    let log = wait_for_log(&cluster, "train-master-0", "pytorch", "step 20: loss");
    let last_step = last_number(&log, "step ") + 30;
    fs::write(steps, last_step.to_string()).expect("the file system is writable");
    kill_rank(&cluster, "train-worker-0");

    let job = wait_for_condition(&cluster, &format!("{JOBS}/train"), "Succeeded");
    wait_for_pods(&cluster, "train", 2, |pod| generation(pod) == 2);
    let log = wait_for_log(&cluster, "train-master-0", "pytorch", "starts at step");
    let first_step = last_number(&log, "rank 0 (pid 1) starts at step ");
    assert!(first_step > 10 && first_step % 10 == 1, "{log}");
    let about_job =
        format!("involvedObject.uid%3D{}", job["metadata"]["uid"].as_str().expect("a uid"));
    let events =
        format!("/api/v1/namespaces/default/events?fieldSelector={about_job},type%3DWarning");
    cluster.wait_for(&events, |events| events.body.contains("worker-0"));
}
