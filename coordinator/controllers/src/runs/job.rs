//! The job of a step.

use std::collections::BTreeMap;

use muster_model::annotations::{PROCESS_PACKAGES, WARM};
use muster_model::{ObjectKey, StepOutputs, Uid, VolumeSource};
use muster_pipelines::{Run, Step};
use muster_state::CreateJob;
use serde_json::{Value, json};

use super::error::StepError;
use super::{claims, owned_by_run, python, ranks, storage};
use crate::admission::admit_job;
use crate::controller::View;
use crate::jobs::creation;

/// The labels with the names of a step's run and task.
const LABELS: [&str; 2] = ["pipelines.muster.dev/run", "pipelines.muster.dev/task"];
/// The annotation with a step's place in its run.
const PATH: &str = "pipelines.muster.dev/path";
/// The ConfigMap and the Secret whose entries are variables of all steps, such as `MLFLOW_TRACKING_URI`.
const MLFLOW: &str = "mlflow";
/// So long a label can be.
const LONGEST: usize = 63;
/// So long a job's name can be: those of its replicas have an index behind it.
const LONGEST_JOB: usize = 52;

/// The command that creates it, or all that is wrong with it.
pub(super) fn of(view: &View<'_>, run: &Run, step: &Step) -> Result<CreateJob, StepError> {
    if run.retries > 0 {
        claims::are_left(view, step)?;
    }
    let labels: BTreeMap<&str, String> =
        LABELS.into_iter().zip([view.key.name.clone(), label(&step.task)]).collect();
    let mut manifest = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": name(&view.key.name, step),
            "namespace": view.key.namespace,
            "labels": labels,
            "annotations": {PATH: step.path},
            "ownerReferences": owned_by_run(view),
        },
        "spec": {"backoffLimit": 0, "template": template(view, run, step)?},
    });
    merge(&mut manifest["spec"]["template"]["metadata"]["labels"], json!(labels));
    if let Some(seconds) = step.settings.deadline {
        manifest["spec"]["activeDeadlineSeconds"] = seconds.into();
    }
    ranks::spread(&mut manifest, step)?;
    let mut admitted = admit_job(view, &manifest)?;
    let warnings = std::mem::take(&mut admitted.warnings);
    for volume in admitted.gang.roles.iter_mut().flat_map(|role| &mut role.pod.volumes) {
        if let VolumeSource::Claim { of_job, .. } = &mut volume.source {
            // There is no object for these to wait for.
            *of_job = [claims::VOLUME, storage::WORKSPACE_VOLUME].contains(&&*volume.name);
        }
    }
    admitted.gang.metrics = Some(StepOutputs::request(step.files.clone()));
    let warnings = warnings.iter().map(ToString::to_string).collect();
    Ok(creation(admitted, Uid(step.id.0.clone()), String::new(), warnings))
}

/// The template of its pod.
fn template(view: &View<'_>, run: &Run, step: &Step) -> Result<Value, StepError> {
    let program = &step.program;
    let mut command = program.command.clone();
    let mut annotations = json!({});
    if let Some((packages, rest)) = python::packages(&command) {
        annotations[PROCESS_PACKAGES] = packages.join(", ").into();
        command = rest;
    }
    if command.iter().any(|word| word.contains("-m kfp.dsl.executor_main")) {
        annotations[WARM] = "kfp.dsl.executor".into();
    }
    let env = mlflow(view, run, step).into_iter().chain(program.env.iter().cloned());
    let env = env.map(|(name, value)| json!({"name": name, "value": value}));
    let of_pod = [("KFP_POD_NAME", "metadata.name"), ("KFP_POD_UID", "metadata.uid")]
        .map(|(name, path)| json!({"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}));
    let mut container = json!({
        "name": "main",
        "image": program.image,
        "env": env.chain(of_pod).collect::<Value>(),
        "envFrom": [
            {"configMapRef": {"name": MLFLOW, "optional": true}},
            {"secretRef": {"name": MLFLOW, "optional": true}},
        ],
        "resources": {"requests": program.requests, "limits": program.limits},
    });
    // An image may have its own.
    for (name, texts) in [("command", &command), ("args", &program.args)] {
        if !texts.is_empty() {
            container[name] = json!(texts);
        }
    }
    merge(&mut container, json!(step.settings.container));
    let mut template = json!({
        "metadata": {"annotations": annotations},
        "spec": {"restartPolicy": "Never", "containers": [container]},
    });
    merge(&mut template, json!({"metadata": step.settings.metadata, "spec": step.settings.pod}));
    if claims::is_one(step) {
        claims::fill_in(&mut template, step);
    }
    storage::attach(&mut template["spec"], run, step)?;
    Ok(template)
}

/// Adds fields to objects and items to lists.
pub(super) fn merge(to: &mut Value, more: Value) {
    match (to, more) {
        (_, Value::Null) => {}
        (Value::Array(items), Value::Array(more)) => items.extend(more),
        (to @ Value::Object(_), Value::Object(more)) => {
            more.into_iter().for_each(|(name, value)| merge(&mut to[name], value));
        }
        (to, more) => *to = more,
    }
}

/// Where an MLflow server is known, what a step logs belongs to its pipeline, and says which step it was.
fn mlflow(view: &View<'_>, run: &Run, step: &Step) -> Vec<(String, String)> {
    let settings = ObjectKey {
        resource: "configmaps".into(),
        namespace: view.key.namespace.clone(),
        name: MLFLOW.into(),
    };
    if view.state.tables().objects.get(&settings).is_none() {
        return Vec::new();
    }
    let (pipeline, run) = (&*run.pipeline, &run.resource_name);
    let tags = json!({
        "mlflow.runName": format!("{run}/{}", step.path),
        "muster.run": run,
        "muster.task": step.path,
        "muster.artifacts": step.folder,
    });
    let env = [("MLFLOW_EXPERIMENT_NAME", pipeline), ("MLFLOW_RUN_CONTEXT", &tags.to_string())];
    env.map(|(name, value)| (name.to_owned(), value.to_owned())).into()
}

/// A name that only this step has.
fn name(run: &str, step: &Step) -> String {
    let id = &step.id.0[..8];
    let room = LONGEST_JOB - id.len() - 1;
    let name: String = format!("{run}-{}", label(&step.task)).chars().take(room).collect();
    format!("{}-{id}", name.trim_end_matches(['-', '.']))
}

/// A task's name as Kubernetes takes it.
fn label(task: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = task.chars().map(plain).take(LONGEST).collect();
    name.trim_matches('-').to_owned()
}
