//! Gives a step access to artifacts and to the workspace of its run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_model::annotations::{COPY_ON_WRITE, STEP_INPUTS};
pub(crate) use muster_model::data::ARTIFACT_CLAIM;
use muster_model::{ExitStatus, Failure, JobId, ObjectMeta, PodSpec, ReplicaId, StartFailure};
pub(crate) use muster_pipelines::CLAIM_ROOT;
pub(crate) use muster_pipelines::STORAGE_SECRET as SECRET;
use muster_pipelines::{BUCKETS, Run, Step, WORKSPACE, in_bucket, step_folder};
use muster_state::State;
use serde_json::{Value, json};

use super::error::StepError;
use super::job::merge;

/// The name of the workspace volume.
pub(super) const WORKSPACE_VOLUME: &str = "workspace";
/// The prefix of the names of the volumes of input artifacts.
const INPUT_VOLUME_PREFIX: &str = "input-";

/// Mounts a volume in the container of a pod.
pub(super) fn mount(pod: &mut Value, name: &str, path: &str, mut volume: Value) {
    volume["name"] = name.into();
    merge(&mut pod["volumes"], json!([volume]));
    merge(&mut pod["containers"][0]["volumeMounts"], json!([{"name": name, "mountPath": path}]));
}

/// Mounts a folder below [`CLAIM_ROOT`] at `path`, from the volume `name`.
fn mount_from_claim(pod: &mut Value, name: &str, folder: &str, path: &str) {
    let volume = json!({"name": name, "persistentVolumeClaim": {"claimName": ARTIFACT_CLAIM}});
    if !pod["volumes"].as_array().is_some_and(|volumes| volumes.contains(&volume)) {
        merge(&mut pod["volumes"], json!([volume]));
    }
    let sub_path = folder.strip_prefix(CLAIM_ROOT).unwrap_or_default();
    let mount = json!({"name": name, "mountPath": path, "subPath": sub_path});
    merge(&mut pod["containers"][0]["volumeMounts"], json!([mount]));
}

/// Mounts a step's input artifacts, its output folder and the workspace into its pod template.
pub(super) fn attach(template: &mut Value, run: &Run, step: &Step) -> Result<(), StepError> {
    let pod = &mut template["spec"];
    let created_host_path =
        |path: &str| json!({"hostPath": {"path": path, "type": "DirectoryOrCreate"}});
    let folder = &step.folder;
    let is_local = folder.starts_with('/');

    let is_in_claim = folder.starts_with(CLAIM_ROOT);
    if is_in_claim {
        mount_from_claim(pod, ARTIFACT_CLAIM, folder, folder);
    } else if is_local {
        mount(pod, "step", folder, created_host_path(folder));
    } else if !in_bucket(folder) {
        return Err(StepError::InvalidRoot { root: run.root.clone() });
    }

    // The workspace is at the same depth as the folders of steps, so it is cleaned up with them.
    let workspace = format!("{}/_workspace/files", run.folder());
    if step.uses_workspace && is_in_claim {
        mount_from_claim(pod, ARTIFACT_CLAIM, &workspace, WORKSPACE);
    } else if step.uses_workspace {
        let volume = if is_local {
            created_host_path(&workspace)
        } else {
            json!({"persistentVolumeClaim": {"claimName": format!("workspace-{}", run.id)}})
        };
        mount(pod, WORKSPACE_VOLUME, WORKSPACE, volume);
    }

    let inputs = step.artifacts.values().flatten().filter(|artifact| !artifact.no_file);
    let inputs: BTreeSet<&String> = inputs.map(|artifact| &artifact.uri).collect();
    if let Some(image) = inputs.iter().find(|uri| uri.starts_with("oci://")) {
        return Err(StepError::ImageInput { uri: (*image).clone() });
    }

    let input_volumes = mount_inputs(pod, &inputs);
    let fetched = inputs.into_iter().filter(|uri| in_bucket(uri));
    let uris: Vec<&String> = [folder].into_iter().chain(fetched).collect();

    // A function may write an artifact to a custom path, from which it must be copied.
    let has_custom_paths =
        |word: &String| word.contains("set_path") || word.contains("custom_path");
    if uris.iter().any(|uri| in_bucket(uri)) || step.program.command.iter().any(has_custom_paths) {
        transfer(pod, &uris)?;
    }
    if !input_volumes.is_empty() {
        template.set_annotation(COPY_ON_WRITE, input_volumes.join(", "));
    }

    Ok(())
}

/// Mounts the input artifacts that are not in buckets, and returns the names of their volumes. The
/// output of a step is mounted with its folder, so that the program can move or delete it.
fn mount_inputs(pod: &mut Value, inputs: &BTreeSet<&String>) -> Vec<String> {
    let mut paths = BTreeSet::new();
    for (index, uri) in inputs.iter().filter(|uri| uri.starts_with('/')).enumerate() {
        let folder = step_folder(uri);
        paths.insert(folder.unwrap_or(uri.as_str()));
        if folder.is_some() && !uri.starts_with(CLAIM_ROOT) {
            // This volume only makes the node check that the artifact exists.
            let name = format!("{INPUT_VOLUME_PREFIX}file-{index}");
            merge(&mut pod["volumes"], json!([{"name": name, "hostPath": {"path": uri}}]));
        }
    }
    let mut names = Vec::new();
    for (index, path) in paths.into_iter().enumerate() {
        let name = format!("{INPUT_VOLUME_PREFIX}{index}");
        if path.starts_with(CLAIM_ROOT) {
            mount_from_claim(pod, &name, path, path)
        } else {
            mount(pod, &name, path, json!({"hostPath": {"path": path}}))
        }
        names.push(name);
    }
    names
}

/// Lists the input artifacts that are not in buckets, so that the node starts the step only if it
/// has them. An artifact for which its step wrote no file is not needed.
pub(super) fn require_inputs(pod: &mut PodSpec, step: &Step) {
    let mut inputs = BTreeMap::new();
    for (name, artifacts) in &step.artifacts {
        for artifact in artifacts {
            if !artifact.no_file && artifact.uri.starts_with('/') {
                inputs.insert(&artifact.uri, name);
            }
        }
    }
    if !inputs.is_empty() {
        pod.annotations.insert(STEP_INPUTS.into(), json!(inputs).to_string());
    }
}

/// Wraps the command in `muster step`, which downloads and uploads artifacts.
fn transfer(pod: &mut Value, uris: &[&String]) -> Result<(), StepError> {
    for (scheme, folder) in BUCKETS {
        if uris.iter().any(|uri| uri.starts_with(scheme)) {
            mount(pod, &format!("bucket-{}", &folder[1..]), folder, json!({"emptyDir": {}}));
        }
    }
    let container = &mut pod["containers"][0];
    let Some(original) = container.get("command").cloned() else {
        return Err(StepError::MissingCommand);
    };
    // A shell expands the variable, because in a container its value is known only at the start.
    let mut command = json!(["sh", "-c", r#"exec "$MUSTER_BINARY" step "$@""#, "sh"]);
    for words in [uris.iter().map(|uri| uri.replace('$', "$$")).collect(), json!(["--"]), original]
    {
        merge(&mut command, words);
    }
    container["command"] = command;
    merge(&mut container["envFrom"], json!([{"secretRef": {"name": SECRET, "optional": true}}]));
    Ok(())
}

/// Describes the failure of a step's job in terms of pipelines, if an input artifact or the
/// workspace was missing.
pub(super) fn explain(state: &State, job: JobId, failure: &Failure) -> Option<String> {
    let ExitStatus::StartFailed {
        cause: Some(StartFailure::HostPathMissing { volume, path }), ..
    } = &failure.status
    else {
        return None;
    };
    let replica = state.replica(ReplicaId { job, rank: failure.rank });
    let node = match replica.and_then(|replica| state.node(replica.node)) {
        Some(node) => format!("node {}", node.name),
        None => "its node".to_owned(),
    };

    if volume == WORKSPACE_VOLUME {
        return Some(format!(
            "the workspace of its run ({path}) is not on {node}. Use the default pipeline root, or \
             a folder that all nodes mount at the same path"
        ));
    }
    if !volume.starts_with(INPUT_VOLUME_PREFIX) {
        return None;
    }

    // A stored step may have no list of inputs.
    let inputs = state.job(job)?.gang.roles.first()?.pod.options().step_inputs().ok()?;
    let input = inputs.iter().find(|(input, _)| Path::new(input).starts_with(path));
    let input = match input {
        Some((path, name)) => format!("input {name:?} ({path})"),
        None => format!("input artifact {path}"),
    };
    Some(format!(
        "its {input} is not on {node}. If the artifact was deleted, put it back and retry, or start \
         a new run. Only the outputs of steps are copied between nodes: import other files from a \
         bucket, or from a folder that all nodes mount at the same path"
    ))
}
