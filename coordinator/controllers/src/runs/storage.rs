//! How a step gets at artifacts and at the workspace of its run.

use std::collections::BTreeSet;

use muster_model::{ExitStatus, StartFailure};
use muster_pipelines::{BUCKETS, Run, Step, WORKSPACE, in_bucket};
use serde_json::{Value, json};

use super::error::StepError;
use super::job::merge;

/// The Secret that says where buckets are, and with which keys.
pub(super) const SECRET: &str = "pipeline-storage";
/// The volume of the workspace.
pub(super) const WORKSPACE_VOLUME: &str = "workspace";
/// What the volumes of input artifacts begin with.
const INPUT: &str = "input-";

/// Mounts a volume in the container of a pod.
pub(super) fn mount(pod: &mut Value, name: &str, path: &str, mut volume: Value) {
    volume["name"] = name.into();
    merge(&mut pod["volumes"], json!([volume]));
    merge(&mut pod["containers"][0]["volumeMounts"], json!([{"name": name, "mountPath": path}]));
}

/// Gives the pod of a step what it reads, and room for what it writes.
pub(super) fn attach(pod: &mut Value, run: &Run, step: &Step) -> Result<(), StepError> {
    let made = |path: &str| json!({"hostPath": {"path": path, "type": "DirectoryOrCreate"}});
    let folder = &step.folder;
    let is_local = folder.starts_with('/');
    if is_local {
        mount(pod, "step", folder, made(folder));
    } else if !in_bucket(folder) {
        return Err(StepError::InvalidRoot { root: run.root.clone() });
    }
    if step.uses_workspace {
        let volume = match is_local {
            // As deep as the folders of steps, and cleaned up with them.
            true => made(&format!("{}/_workspace/files", run.folder())),
            false => {
                json!({"persistentVolumeClaim": {"claimName": format!("workspace-{}", run.id)}})
            }
        };
        mount(pod, WORKSPACE_VOLUME, WORKSPACE, volume);
    }
    let inputs = step.artifacts.values().flatten().filter(|one| !one.no_file);
    let inputs: BTreeSet<&String> = inputs.map(|one| &one.uri).collect();
    if let Some(image) = inputs.iter().find(|uri| uri.starts_with("oci://")) {
        return Err(StepError::ImageInput { uri: (*image).clone() });
    }
    for (index, path) in inputs.iter().filter(|uri| uri.starts_with('/')).enumerate() {
        mount(pod, &format!("{INPUT}{index}"), path, json!({"hostPath": {"path": path}}));
    }
    let fetched = inputs.into_iter().filter(|uri| in_bucket(uri));
    let uris: Vec<&String> = [folder].into_iter().chain(fetched).collect();
    // A function may write an artifact to a path of its own, from where it has to be copied.
    let has_own_paths = |word: &String| word.contains("set_path") || word.contains("custom_path");
    if uris.iter().any(|uri| in_bucket(uri)) || step.program.command.iter().any(has_own_paths) {
        transfer(pod, &uris)?;
    }
    Ok(())
}

/// Puts `muster step` before the command.
fn transfer(pod: &mut Value, uris: &[&String]) -> Result<(), StepError> {
    for (scheme, folder) in BUCKETS {
        if uris.iter().any(|uri| uri.starts_with(scheme)) {
            mount(pod, &format!("bucket-{}", &folder[1..]), folder, json!({"emptyDir": {}}));
        }
    }
    let container = &mut pod["containers"][0];
    let Some(own) = container.get("command").cloned() else {
        return Err(StepError::MissingCommand);
    };
    // A shell, because in a container the variable is final only when that starts.
    let mut command = json!(["sh", "-c", r#"exec "$MUSTER_BINARY" step "$@""#, "sh"]);
    for words in [uris.iter().map(|uri| uri.replace('$', "$$")).collect(), json!(["--"]), own] {
        merge(&mut command, words);
    }
    container["command"] = command;
    merge(&mut container["envFrom"], json!([{"secretRef": {"name": SECRET, "optional": true}}]));
    Ok(())
}

/// The failure of a job in the words of pipelines, if an input artifact was not there.
pub(super) fn explain(status: &ExitStatus) -> Option<String> {
    let ExitStatus::StartFailed {
        cause: Some(StartFailure::HostPathMissing { volume, path }), ..
    } = status
    else {
        return None;
    };
    volume.starts_with(INPUT).then(|| format!(
        "its input artifact {path} is not on its node. Put it there and retry, or start a new run; on several nodes, the \
         pipeline root has to be a bucket or a folder that all of them share"
    ))
}
