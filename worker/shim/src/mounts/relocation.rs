//! Runs a notebook on a node that cannot mount its volumes.
//!
//! Muster's server finds its home and its other files through variables, so those can name the
//! volumes' own paths instead. Other programs may have the mount paths in their code.

use std::path::{Path, PathBuf};

use muster_model::{ContainerSpec, EnvSource, PodSpec, VolumeMount};

use super::volumes::Volumes;
use crate::training::is_notebook;

/// A mount whose content is used where it is.
#[derive(Debug)]
pub(crate) struct Relocation {
    mount_path: PathBuf,
    pub(super) location: PathBuf,
}

impl Relocation {
    /// Returns `None` if the container needs the mount itself.
    pub(super) fn of(
        container: &ContainerSpec,
        mount: &VolumeMount,
        volumes: &Volumes,
    ) -> Option<Self> {
        let is_named = container.env.iter().any(|variable| match &variable.source {
            EnvSource::Value(value) => Path::new(value).starts_with(&mount.path),
            _ => false,
        });
        if !is_notebook(&container.command) || !is_named || volumes.protects_host(mount) {
            return None;
        }
        Some(Self { mount_path: mount.path.clone().into(), location: volumes.location(mount)? })
    }

    /// Replaces the mount path in the variables and the working directory of the notebook.
    pub(crate) fn apply(&self, pod: &mut PodSpec) {
        for container in pod.containers.iter_mut().filter(|found| is_notebook(&found.command)) {
            let variables =
                container.env.iter_mut().filter_map(|variable| match &mut variable.source {
                    EnvSource::Value(value) => Some(value),
                    _ => None,
                });
            for path in variables.chain(&mut container.working_dir) {
                if let Ok(rest) = Path::new(path).strip_prefix(&self.mount_path) {
                    let moved: PathBuf = self.location.join(rest).components().collect();
                    *path = moved.display().to_string();
                }
            }
        }
    }
}
