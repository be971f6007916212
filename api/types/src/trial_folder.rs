//! The trial folder: a volume for checkpoints that starts as a copy of another job's, and lasts as
//! long as its own job.
//!
//! It is stored as a host path that does not exist, which the agent replaces.

use crate::annotations::PARENT_JOB;
use crate::container::{HostPathKind, PodSpec, Volume, VolumeMount, VolumeSource};
use crate::ids::Uid;

const VOLUME: &str = "muster-trial-folder";
const PLACEHOLDER: &str = "/trial-folders-need-an-agent-of-version-0.3";

fn volume(path: &str) -> Volume {
    let source = VolumeSource::HostPath { path: path.into(), kind: HostPathKind::Directory };
    Volume { name: VOLUME.into(), source }
}

impl PodSpec {
    /// Mounts a trial folder at `path` in the main container. It starts as a copy of that of the
    /// job `parent`.
    pub fn add_trial_folder(&mut self, path: &str, parent: Option<&Uid>) {
        self.volumes.push(volume(PLACEHOLDER));
        let mount =
            VolumeMount { volume: VOLUME.into(), path: path.into(), ..VolumeMount::default() };
        self.containers[self.main].mounts.push(mount);
        self.annotations.extend(parent.map(|uid| (PARENT_JOB.to_owned(), uid.to_string())));
    }

    /// The path at which the main container has a trial folder.
    pub fn trial_folder(&self) -> Option<&str> {
        let mount = self.main_container().mounts.iter().find(|mount| mount.volume == VOLUME)?;
        self.volumes.contains(&volume(PLACEHOLDER)).then_some(mount.path.as_str())
    }

    /// Points the trial folder to a directory of the node.
    pub fn place_trial_folder(&mut self, directory: &str) {
        for placeholder in self.volumes.iter_mut().filter(|other| other.name == VOLUME) {
            *placeholder = volume(directory);
        }
    }
}
