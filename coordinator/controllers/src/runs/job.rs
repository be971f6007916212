//! Builds the job of a step.

use std::collections::BTreeMap;

use muster_kinds::notebooks::connect_clients;
use muster_model::annotations::{self, PodOptions};
use muster_model::{MetaField, ObjectMeta, StepOutputs, SuccessRule, Uid, VolumeSource};
use muster_pipelines::{Program, Run, Step};
use muster_state::CreateJob;
use serde_json::{Value, json};

use super::error::StepError;
use super::{claims, owned_by_run, python, ranks, shell, storage};
use crate::admission::admit_job;
use crate::controller::{View, object_key};
use crate::jobs::creation;

/// The labels that hold the names of a step's run and task.
const STEP_LABELS: [&str; 2] = ["pipelines.muster.dev/run", "pipelines.muster.dev/task"];
/// The annotation that holds a step's path in its run.
const PATH_ANNOTATION: &str = "pipelines.muster.dev/path";
/// The label and the annotation in which Kubeflow Pipelines gives a pod its run's id and name.
const RUN_ID_LABEL: &str = "pipeline/runid";
const RUN_NAME_ANNOTATION: &str = "pipelines.kubeflow.org/run_name";
/// The name of the ConfigMap and the Secret whose entries, such as `MLFLOW_TRACKING_URI`, become
/// variables of all steps.
const MLFLOW: &str = "mlflow";
/// The maximum length of a label value.
const MAX_LABEL_LEN: usize = 63;
/// The maximum length of a job's name, which leaves room for the index in the names of its
/// replicas.
const MAX_JOB_NAME_LEN: usize = 52;
/// Linux accepts only shorter arguments and variables.
const MAX_ARGUMENT_BYTES: usize = 128 << 10;

/// Reads a run without building the values of its pipeline, which may be large.
#[derive(serde::Deserialize)]
struct OnlyMetadata {
    metadata: Value,
}

/// Returns the command that creates the job of a step.
pub(super) fn build(view: &View<'_>, run: &Run, step: &Step) -> Result<CreateJob, StepError> {
    if run.retries > 0 {
        claims::check_exist(view, step)?;
    }

    let labels: BTreeMap<&str, String> =
        STEP_LABELS.into_iter().zip([view.key.name.clone(), label(&step.task)]).collect();
    let mut manifest = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": name(&view.key.name, step),
            "namespace": view.key.namespace,
            "labels": labels,
            "annotations": {PATH_ANNOTATION: step.path},
            "ownerReferences": owned_by_run(view),
        },
        "spec": {"backoffLimit": 0, "template": template(view, run, step)?},
    });
    merge(manifest["spec"]["template"].meta_mut(MetaField::Labels), json!(labels));

    if let Some(seconds) = step.settings.deadline {
        manifest["spec"]["activeDeadlineSeconds"] = seconds.into();
    }

    ranks::distribute(&mut manifest, step)?;
    let OnlyMetadata { metadata } = view.object.manifest(view.key)?;
    muster_kinds::inherit_scheduling(&json!({"metadata": metadata}), &mut manifest);
    let mut admitted = admit_job(view, &manifest)?;
    let warnings = std::mem::take(&mut admitted.warnings);

    for volume in admitted.gang.roles.iter_mut().flat_map(|role| &mut role.pod.volumes) {
        if let VolumeSource::Claim { name, of_job, .. } = &mut volume.source {
            // These volumes have no PersistentVolumeClaim object to wait for.
            *of_job = [claims::VOLUME, storage::WORKSPACE_VOLUME].contains(&&*volume.name)
                || *name == storage::ARTIFACT_CLAIM;
        }
    }

    // A long list of inputs would exceed the limit for the annotations of a manifest.
    for role in &mut admitted.gang.roles {
        storage::require_inputs(&mut role.pod, step);
    }

    // The Master of a PyTorchJob decides alone, but a step's artifacts come from all its ranks.
    if admitted.gang.size() > 1 {
        admitted.gang.success = SuccessRule::AllRanks;
    }

    admitted.gang.metrics = Some(StepOutputs::request(step.files.clone()));
    let warnings = warnings.iter().map(ToString::to_string).collect();
    Ok(creation(admitted, Uid(step.id.0.clone()), String::new(), warnings))
}

/// Returns the pod template of a step.
fn template(view: &View<'_>, run: &Run, step: &Step) -> Result<Value, StepError> {
    let mut program = step.program.clone();
    let annotations = python::adapt(&mut program);
    if step.settings.metadata.annotation(annotations::FOLDER).is_some() {
        python::import_project(&mut program);
    }
    shell::adapt(&mut program);
    check_size(&program, step)?;

    let env = mlflow_env(view, run, step).into_iter().chain(program.env.iter().cloned());
    let env = env.map(|(name, value)| json!({"name": name, "value": value}));
    let pod_fields = [("KFP_POD_NAME", "metadata.name"), ("KFP_POD_UID", "metadata.uid")]
        .map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    let mut container = json!({
        "name": "main",
        "image": program.image,
        "env": env.chain(pod_fields).collect::<Value>(),
        "envFrom": [
            {"configMapRef": {"name": MLFLOW, "optional": true}},
            {"secretRef": {"name": MLFLOW, "optional": true}},
        ],
        "resources": {"requests": program.requests, "limits": program.limits},
    });

    // Without them, the image's own entrypoint and arguments apply.
    for (name, texts) in [("command", &program.command), ("args", &program.args)] {
        if !texts.is_empty() {
            container[name] = json!(texts);
        }
    }

    merge(&mut container, json!(step.settings.container));
    let mut template = json!({
        "metadata": {"labels": {RUN_ID_LABEL: run.id}, "annotations": annotations},
        "spec": {"restartPolicy": "Never", "containers": [container]},
    });
    template.set_annotation(RUN_NAME_ANNOTATION, run.name.as_str());
    merge(&mut template, json!({"metadata": step.settings.metadata, "spec": step.settings.pod}));
    if claims::is_claim_step(step) {
        claims::set_command(&mut template, step);
    }

    if PodOptions::new(&annotations::of_manifest(&template)).has_api_access() {
        connect_clients(&mut template, &view.key.namespace);
    }

    storage::attach(&mut template, run, step)?;
    Ok(template)
}

/// Names the input that makes an argument too long, which the node could not.
fn check_size(program: &Program, step: &Step) -> Result<(), StepError> {
    let values = program.env.iter().map(|(_, value)| value);
    let mut words = program.command.iter().chain(&program.args).chain(values);
    if words.all(|word| word.len() < MAX_ARGUMENT_BYTES) {
        return Ok(());
    }
    let sizes = step.parameters.iter().map(|(name, value)| (value.to_string().len(), name));
    match sizes.max().filter(|(bytes, _)| *bytes > MAX_ARGUMENT_BYTES / 8) {
        Some((bytes, name)) => Err(StepError::InputTooLarge { name: name.clone(), bytes }),
        None => Ok(()),
    }
}

/// Merges JSON recursively: objects gain fields, lists gain items, and other values are replaced.
pub(super) fn merge(to: &mut Value, more: Value) {
    match (to, more) {
        (_, Value::Null) => {}
        (Value::Array(items), Value::Array(more)) => items.extend(more),
        (to @ Value::Object(_), Value::Object(more)) => {
            for (name, value) in more {
                merge(&mut to[name], value);
            }
        }
        (to, more) => *to = more,
    }
}

/// If MLflow is configured, returns the variables that file a step's MLflow run under its pipeline
/// and tag it with the step.
fn mlflow_env(view: &View<'_>, run: &Run, step: &Step) -> Vec<(String, String)> {
    let settings = object_key("configmaps", &view.key.namespace, MLFLOW);
    if view.state.tables().objects.get(&settings).is_none() {
        return Vec::new();
    }
    let pipeline = &*run.pipeline;
    let run = &run.resource_name;
    let tags = json!({
        "mlflow.runName": format!("{run}/{}", step.path),
        "muster.run": run,
        "muster.task": step.path,
        "muster.artifacts": step.folder,
    });
    let env = [("MLFLOW_EXPERIMENT_NAME", pipeline), ("MLFLOW_RUN_CONTEXT", &tags.to_string())];
    env.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// Returns a job name that is unique to this attempt of the step.
fn name(run: &str, step: &Step) -> String {
    let id = &step.id.0[..8];
    let room = MAX_JOB_NAME_LEN - id.len() - 1;
    let name: String = format!("{run}-{}", label(&step.task)).chars().take(room).collect();
    format!("{}-{id}", name.trim_end_matches(['-', '.']))
}

/// Converts a task name to a valid label value.
fn label(task: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = task.chars().map(plain).take(MAX_LABEL_LEN).collect();
    name.trim_matches('-').to_owned()
}
