//! Claims that come with a job: JobSet's `volumeClaimPolicies`, by which the runtimes of
//! kubeflow/trainer keep data sets and models (KEP-572 of JobSet).
//!
//! JobSet makes a PersistentVolumeClaim for each template and a volume for it in every pod that
//! mounts one of that name. Here the pods have the volume, and the directory of the claim is made
//! when it is needed.

use muster_model::{ObjectMeta, PodSpec, VolumeSource};
use serde_json::{Value, json};

use super::blueprint::Blueprint;

/// Returns the names of the claim templates that all pods share. Per-pod templates for specific
/// jobs are unsupported: mounting one fails as an unknown volume.
pub(crate) fn names(policies: &Value) -> Vec<String> {
    let policies = policies.as_array().into_iter().flatten();
    let shared = policies
        .filter(|policy| policy["targetReplicatedJobs"].as_array().is_none_or(Vec::is_empty));
    let templates = shared.filter_map(|policy| policy["templates"].as_array()).flatten();
    templates.filter_map(|template| template.given_name().map(str::to_owned)).collect()
}

/// Returns the name that JobSet gives to a template's claim.
fn claim(template: &str, job: &str) -> String {
    format!("{template}-{job}")
}

/// Adds the volumes to the pods that mount them.
pub(super) fn add(blueprint: &mut Blueprint, job: &str) {
    for step in &mut blueprint.steps {
        add_to(&mut step.job, &blueprint.claims, job);
    }
}

/// Adds the volumes that the pod template of a Job's `spec` mounts.
pub(crate) fn add_to(spec: &mut Value, templates: &[String], job: &str) {
    for template in templates {
        if mounts(spec, template) {
            add_volume(spec, template, job);
        }
    }
}

fn mounts(spec: &Value, volume: &str) -> bool {
    let lists = ["initContainers", "containers"].map(|list| &spec["template"]["spec"][list]);
    let containers = lists.into_iter().filter_map(Value::as_array).flatten();
    let mut mounts =
        containers.filter_map(|container| container["volumeMounts"].as_array()).flatten();
    mounts.any(|mount| mount["name"] == volume)
}

fn add_volume(spec: &mut Value, template: &str, job: &str) {
    let Some(spec) = spec.pointer_mut("/template/spec") else { return };
    if spec["volumes"].is_null() {
        spec["volumes"] = json!([]);
    }
    let Some(volumes) = spec["volumes"].as_array_mut() else { return };
    if volumes.iter().all(|volume| volume["name"] != template) {
        let source = json!({"claimName": claim(template, job)});
        volumes.push(json!({"name": template, "persistentVolumeClaim": source}));
    }
}

/// Marks the claims that belong to the job, so that no PersistentVolumeClaim is required for them.
pub(crate) fn mark(pod: &mut PodSpec, templates: &[String], job: &str) {
    for volume in &mut pod.volumes {
        if let VolumeSource::Claim { name, of_job, .. } = &mut volume.source {
            *of_job = templates.contains(&volume.name) && *name == claim(&volume.name, job);
        }
    }
}
