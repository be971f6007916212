//! Identifies the folders that a replica has mounted. A mount keeps showing a folder after another
//! one has taken its name.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use muster_model::{LaunchSpec, VolumeSource};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct FileId {
    device: u64,
    inode: u64,
}

/// Returns the ids of the submit directory and of the `hostPath` volumes, where they can be read.
pub(super) async fn identify(spec: &LaunchSpec) -> Vec<Option<FileId>> {
    let mut paths: Vec<String> = spec.submit_dir.iter().cloned().collect();
    for volume in &spec.role.pod.volumes {
        if let VolumeSource::HostPath { path, .. } = &volume.source {
            paths.push(path.clone());
        }
    }

    let id_of = |path: &String| {
        fs::metadata(path).ok().map(|found| FileId { device: found.dev(), inode: found.ino() })
    };
    let ids = tokio::task::spawn_blocking(move || paths.iter().map(id_of).collect());
    ids.await.unwrap_or_default()
}
