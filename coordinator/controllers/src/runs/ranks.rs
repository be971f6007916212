//! Distributed steps, which run one program on several ranks as a PyTorchJob.
//!
//! All ranks are Workers, so the step succeeds only when all of them have. A Master would decide
//! the result alone.

use muster_model::annotations::{self, PodOptions, WORLD_SIZE, WorldSize};
use muster_model::{EnvTemplate, GangSpec, Part, Template, Variable};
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
    let worker = json!({"replicas": size, "restartPolicy": "ExitCode", "template": template});

    let mut policy = json!({});
    if let Some(seconds) = job["spec"]["activeDeadlineSeconds"].as_i64() {
        policy["activeDeadlineSeconds"] = seconds.into();
    }

    job["apiVersion"] = "kubeflow.org/v1".into();
    job["kind"] = "PyTorchJob".into();
    job["spec"] = json!({
        "runPolicy": policy,
        "pytorchReplicaSpecs": {"Worker": worker},
    });
    Ok(())
}

/// Lets only rank 0 of a distributed step write the step's output values. The SDK writes them if
/// `CLUSTER_SPEC` is unset or names a chief, and `workerpool0` is one of its names for the chief.
pub(super) fn choose_output_writer(gang: &mut GangSpec) {
    if gang.size() == 1 {
        return;
    }

    let value = Template(vec![
        Part::Text(r#"{"task": {"type": "workerpool"#.to_owned()),
        Part::Hole(Variable::Rank),
        Part::Text(r#""}}"#.to_owned()),
    ]);
    let variable = EnvTemplate { name: "CLUSTER_SPEC".to_owned(), value, user_wins: false };
    for role in &mut gang.roles {
        role.env.push(variable.clone());
    }
}
