//! Distributed steps, which run one program on several ranks as a PyTorchJob.

use muster_model::annotations::{self, PodOptions, WORLD_SIZE, WorldSize};
use muster_pipelines::Step;
use serde_json::{Value, json};

use super::error::StepError;

/// Turns the job of a step into a PyTorchJob if its annotation asks for several ranks.
pub(super) fn distribute(job: &mut Value, step: &Step) -> Result<(), StepError> {
    let template = &job["spec"]["template"];
    let annotations = annotations::of_manifest(template);
    let size = match PodOptions::new(&annotations).world_size() {
        None => return Ok(()),
        Some(WorldSize::Ranks(ranks)) => Some(u64::from(ranks)),
        Some(WorldSize::Input(name)) => step.parameters.get(name).and_then(Value::as_u64),
    };

    let Some(size) = size.filter(|size| (1..=100_000).contains(size)) else {
        return Err(StepError::InvalidWorldSize { value: annotations[WORLD_SIZE].clone() });
    };
    if size == 1 {
        return Ok(());
    }

    let mut template = template.clone();
    template["spec"]["containers"][0]["name"] = "pytorch".into();
    if let Some(pod) = template["spec"].as_object_mut() {
        pod.shift_remove("restartPolicy");
    }

    // A retry is a new job, which has no checkpoints. So the gang itself restarts if a rank is
    // killed or lost with its node, and only an error of the program fails the step.
    let master = json!({"replicas": 1, "restartPolicy": "ExitCode", "template": template});
    let mut worker = master.clone();
    worker["replicas"] = (size - 1).into();

    // With this variable, the SDK lets only the first rank write the step's outputs.
    let role = json!({"name": "CLUSTER_SPEC", "value": r#"{"task": {"type": "worker"}}"#});
    if let Some(env) = worker["template"]["spec"]["containers"][0]["env"].as_array_mut() {
        env.push(role);
    }

    let mut policy = json!({});
    if let Some(seconds) = job["spec"]["activeDeadlineSeconds"].as_i64() {
        policy["activeDeadlineSeconds"] = seconds.into();
    }

    job["apiVersion"] = "kubeflow.org/v1".into();
    job["kind"] = "PyTorchJob".into();
    job["spec"] = json!({
        "runPolicy": policy,
        "pytorchReplicaSpecs": {"Master": master, "Worker": worker},
    });
    Ok(())
}
