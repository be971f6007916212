//! The folder in which a trial of `pbt` finds its parent's checkpoints and leaves its own.

use muster_kinds::UnreadableStatus;
use muster_kinds::experiments::{TrialSpec, trial_folder};
use muster_model::{GangSpec, ObjectKey, ObjectMeta, Uid};
use muster_tuning::PARENT_LABEL;
use serde_json::Value;

use super::{job_uid, stopping};
use crate::controller::View;

/// Returns the path of the folder, if the trial's experiment has one.
pub(super) fn path(view: &View<'_>) -> Result<Option<String>, UnreadableStatus> {
    // The search for the text spares other trials the parsing.
    let experiment = stopping::experiment(view)
        .filter(|experiment| experiment.json.contains("suggestion_trial_dir"));
    let Some(experiment) = experiment else { return Ok(None) };
    let spec: Value = experiment.spec(format_args!("the experiment of {}", view.key))?;
    Ok(trial_folder(&spec["algorithm"]).map(str::to_owned))
}

/// Gives the folder to every role that runs the primary container, so that all ranks can load the
/// checkpoint.
pub(super) fn attach(
    view: &View<'_>,
    spec: &TrialSpec,
    gang: &mut GangSpec,
) -> Result<(), UnreadableStatus> {
    let Some(path) = path(view)? else { return Ok(()) };
    let manifest = view.manifest()?;
    let parent = manifest.0.label(PARENT_LABEL);
    let parent = parent.map(|name| {
        let key = ObjectKey { name: name.to_owned(), ..view.key.clone() };
        // If the parent is gone, the trial must fail rather than start from nothing.
        let parent = view.state.tables().objects.get(&key);
        parent.map_or_else(|| Uid("deleted".into()), |parent| job_uid(&parent.uid))
    });
    for pod in gang.roles.iter_mut().map(|role| &mut role.pod) {
        if pod.containers.iter().any(|container| container.name == spec.primary_container_name) {
            pod.add_trial_folder(&path, parent.as_ref());
        }
    }
    Ok(())
}
