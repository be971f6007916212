//! The sidecar: `examples/checkpoints/train.py` resumes after a kill, a suspension and a deletion.

use std::fs;
use std::path::Path;

use muster_tests::{Image, Kubernetes, OPERATOR_NAMESPACE, until};
use serde_json::{Value, json};

use super::{
    JOBS, PODS, TORCH_IMAGE, condition, generation, items, kill_rank, last_number,
    submit_checkpointing_example, wait_for_condition, wait_for_log, wait_for_pods,
};
use crate::kinds::example;

/// Returns the step of the last checkpoint that a generation has committed, while it is the newest.
fn committed_step(volume: &Path, generation: u64) -> Option<u64> {
    let job = fs::read_dir(volume.join("checkpoints")).ok()?.next()?.ok()?.path();
    let record = fs::read(job.join(format!(".commits/g{generation}/record.json"))).ok()?;
    let record: Value = serde_json::from_slice(&record).expect("the record is always whole");
    let latest = &record["kept"].as_array()?.last()?["id"];
    if latest["generation"] == generation { latest["step"].as_u64() } else { None }
}

/// Waits until a generation has started, and returns the step that it has resumed from.
fn resumed_step(cluster: &Kubernetes, number: u64) -> u64 {
    wait_for_pods(cluster, "train", 2, |pod| generation(pod) == number);
    let log = wait_for_log(cluster, "train-master-0", "pytorch", "starts at step");
    last_number(&log, "rank 0 (pid 1) starts at step ") - 1
}

#[test]
#[ignore = "long: checkpoints on Kubernetes"]
fn checkpoints_need_no_operator_and_pods_that_are_deleted_save_first() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.install_operator(&[]);
    cluster.load_image(&Image::python(TORCH_IMAGE, ""));
    let arguments = submit_checkpointing_example(&cluster);
    let volume = arguments.parent().expect("a folder");
    let job = format!("{JOBS}/train");
    wait_for_pods(&cluster, "train", 2, |pod| pod["spec"]["nodeName"].is_string());

    // The pod that coordinates the barriers is killed while there is no operator.
    cluster.install_chart(&["replicas=0"]);
    let operators = format!("/api/v1/namespaces/{OPERATOR_NAMESPACE}/pods");
    cluster.wait_for(&operators, |pods| items(&pods.json()).is_empty());
    let before = committed_step(volume, 1);
    let seen = until("a commit", || committed_step(volume, 1).filter(|step| Some(*step) > before));
    // From now on, the script saves only when it is asked to.
    fs::write(&arguments, "1000000 --save-every 1000000").expect("the file is writable");
    kill_rank(&cluster, "train-master-0");
    cluster.install_chart(&["replicas=1"]);
    assert!(resumed_step(&cluster, 2) >= seen);

    wait_for_log(&cluster, "train-master-0", "pytorch", ": loss");
    let suspend = |suspend: bool| json!({"spec": {"runPolicy": {"suspend": suspend}}});
    cluster.patch(&job, &suspend(true)).ok();
    wait_for_pods(&cluster, "train", 0, |_| true);
    let saved = committed_step(volume, 2).expect("the gang has saved");
    cluster.patch(&job, &suspend(false)).ok();
    assert_eq!(resumed_step(&cluster, 3), saved);

    // The master exits with 0 after its last checkpoint, which must not end the job.
    wait_for_log(&cluster, "train-master-0", "pytorch", ": loss");
    fs::write(&arguments, "1").expect("the file is writable");
    cluster.delete(&format!("{PODS}/train-master-0")).ok();
    assert!(resumed_step(&cluster, 4) > saved);
    wait_for_condition(&cluster, &job, "Succeeded");

    let manifest = fs::read_to_string(example("checkpoints/kubernetes.yaml")).expect("an example");
    let manifest = manifest
        .replace("name: train\n", "name: ephemeral\n")
        .replace("persistentVolumeClaim: {claimName: checkpoints}", "emptyDir: {}")
        .replace("OnFailure", "Never");
    cluster.kubectl_with_input(&["apply", "--filename=-"], &manifest).ok();
    let job = wait_for_condition(&cluster, &format!("{JOBS}/ephemeral"), "Failed");
    let failed = condition(&job, "Failed").expect("it has failed").to_string();
    assert!(failed.contains("/data/checkpoints is deleted with this pod"), "{failed}");
}
