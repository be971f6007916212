//! The input artifacts of a pipeline step that come from other nodes.

use std::path::Path;
use std::sync::Arc;

use muster_model::{HostPathKind, LaunchSpec, PodSpec, VolumeSource};
use muster_shim::Failure;

use super::shared::{Key, Shared};
use crate::InputCopy;
use crate::rights::ReplicaAccount;

/// Points the volumes of inputs that are not on this node to copies, and lets the replica's account
/// reach those.
pub(crate) async fn provide(
    shared: &Arc<Shared>,
    key: Key,
    mut spec: LaunchSpec,
    mut chosen: Option<&mut ReplicaAccount>,
) -> Result<LaunchSpec, Failure> {
    let Some(inputs) = shared.sources.inputs() else { return Ok(spec) };
    let progress = |text| shared.replicas.report_progress(key, text);
    for copy in inputs.provide(&spec, &progress).await? {
        let is_mounted = use_copy(&mut spec.role.pod, &copy);
        if is_mounted && let Some(chosen) = &mut chosen {
            chosen.cached_paths.push(copy.path);
        }
        if let Some(text) = copy.notice {
            shared.notify(key, text).await;
        }
    }
    Ok(spec)
}

/// Returns whether the pod mounts the folder. Only a volume that is copied on write gets the copy,
/// because other steps use it too.
fn use_copy(pod: &mut PodSpec, copy: &InputCopy) -> bool {
    let mounts = pod.containers.iter().flat_map(|container| &container.mounts);
    let mut names = mounts.filter(|mount| mount.path == copy.folder).map(|mount| &mount.volume);
    let Some(name) = names.find(|name| pod.options().is_copy_on_write(name)).cloned() else {
        return false;
    };

    let mut mounted = Vec::new();
    for mount in pod.containers.iter_mut().flat_map(|container| &mut container.mounts) {
        if mount.volume == name {
            mount.sub_path.clear();
        }
        mounted.push(mount.volume.clone());
    }

    for volume in &mut pod.volumes {
        if volume.name == name {
            let path = copy.path.to_string_lossy().into_owned();
            volume.source = VolumeSource::HostPath { path, kind: HostPathKind::Directory };
        } else if let VolumeSource::HostPath { path, kind: HostPathKind::Any } = &mut volume.source
            && let Ok(inside) = Path::new(path).strip_prefix(&copy.folder)
            && !mounted.contains(&volume.name)
        {
            // Such a volume only makes the shim check that an artifact exists.
            *path = copy.path.join(inside).to_string_lossy().into_owned();
        }
    }
    true
}
