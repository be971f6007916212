//! `--volume` of `muster pipeline run` and `muster pipeline schedule`.

use muster_launch::attachments::step_mount;
use muster_model::annotations::MOUNTS;
use serde_json::Value;

use crate::exit::Failure;

/// Mounts volumes in every step of a run's spec that has a container.
pub(super) fn attach(volumes: &[String], spec: &mut Value) -> Result<(), Failure> {
    let executors = spec["pipelineSpec"]["deploymentSpec"]["executors"].as_object().into_iter();
    let executors = executors.flatten().filter(|(_, executor)| executor["container"].is_object());
    let names: Vec<String> = executors.map(|(name, _)| name.clone()).collect();

    for text in volumes {
        let mount = step_mount(text);
        let mount = mount.map_err(|reason| Failure::usage(format!("--volume {text}: {reason}")))?;
        for name in &names {
            let platform = &mut spec["platformSpec"]["platforms"]["kubernetes"];
            let settings = &mut platform["deploymentSpec"]["executors"][name];
            let mounts = &mut settings["podMetadata"]["annotations"][MOUNTS];
            *mounts =
                mounts.as_str().map_or_else(|| mount.clone(), |it| format!("{it},{mount}")).into();
        }
    }
    Ok(())
}
