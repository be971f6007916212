//! Identifies the folders that a replica has mounted. A mount keeps showing a folder after another
//! one has taken its name.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_model::{LaunchSpec, VolumeSource};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileId {
    device: u64,
    inode: u64,
}

/// Returns the ids of the submit directory, of the `hostPath` volumes and of the mounted paths of
/// the claims below `claims`, where they can be read. A merge may replace the latter.
pub(super) async fn identify(spec: &LaunchSpec, claims: &Path) -> Vec<Option<FileId>> {
    let pod = &spec.role.pod;
    let mut paths: Vec<PathBuf> = spec.submit_dir.iter().map(PathBuf::from).collect();
    for volume in &pod.volumes {
        match &volume.source {
            VolumeSource::HostPath { path, .. } => paths.push(path.into()),
            VolumeSource::Claim { name, .. } => {
                let claim = claims.join(spec.job.namespace.as_str()).join(name);
                let mounts = pod.containers.iter().flat_map(|container| &container.mounts);
                let mounts = mounts.filter(|mount| mount.volume == volume.name);
                paths.extend(mounts.map(|mount| claim.join(&mount.sub_path)));
            }
            _ => {}
        }
    }

    let id_of = |path: &PathBuf| {
        fs::metadata(path).ok().map(|found| FileId { device: found.dev(), inode: found.ino() })
    };
    let ids = tokio::task::spawn_blocking(move || paths.iter().map(id_of).collect());
    ids.await.unwrap_or_default()
}
