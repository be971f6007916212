//! Read-only mounts of what an address names, such as the outputs of an earlier job.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::address::{StorageUri, StorageUriError, has_scheme};
use crate::ids::{Generation, Uid};
use crate::{GangSpec, Timestamp, VolumeSource};

/// The annotation that carries the [`OutputsSource`]s from the coordinator to an agent.
const SOURCES: &str = "mounts.muster.dev/sources";
/// The same for the [`RunList`]s.
const RUN_LISTS: &str = "mounts.muster.dev/run-lists";

/// The annotation of a pipeline's step with the digests of its data sets, for its cache key.
pub const MOUNTED_DIGESTS: &str = "mounts.muster.dev/digests";

/// Tells a container what it mounts, as `ADDRESS:TARGET` with commas between.
pub const MOUNTS_VARIABLE: &str = "MUSTER_MOUNTS";

/// Separates the working directory from the rest of a target that was given as a relative path.
pub const RELATIVE_TARGET: &str = "/./";

/// `ADDRESS:TARGET`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AddressMount<'a> {
    pub address: &'a str,
    /// The absolute path in the containers.
    pub target: &'a str,
}

/// Why a text is not an [`AddressMount`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MountError {
    #[error("write ADDRESS:TARGET without commas, such as job://prep:/in")]
    Form,
    #[error("the target must be an absolute path below /, such as /data")]
    Target,
    #[error("the address is invalid: {0}")]
    Address(#[from] StorageUriError),
}

impl<'a> AddressMount<'a> {
    /// Parses one mount.
    ///
    /// # Errors
    /// If it lacks a part, or one is malformed.
    pub fn parse(text: &'a str) -> Result<Self, MountError> {
        let (address, target) = text.rsplit_once(':').ok_or(MountError::Form)?;
        if !has_scheme(address) || text.contains(',') {
            return Err(MountError::Form);
        }
        StorageUri::parse(address)?;

        let is_below_root = target.split('/').any(|part| !matches!(part, "" | "."));
        if !target.starts_with('/') || !is_below_root || target.split('/').any(|part| part == "..")
        {
            return Err(MountError::Target);
        }
        Ok(Self { address, target })
    }
}

impl GangSpec {
    /// Returns the addresses that the roles mount, by their targets. Versions have their numbers.
    pub fn mounted_addresses(&self) -> BTreeMap<String, String> {
        let mut addresses = BTreeMap::new();
        for pod in self.all_roles().map(|role| &role.pod) {
            for mount in pod.containers.iter().flat_map(|container| &container.mounts) {
                let volume = pod.volumes.iter().find(|volume| volume.name == mount.volume);
                if let Some(VolumeSource::Model(source)) = volume.map(|volume| &volume.source) {
                    addresses.insert(mount.path.clone(), source.uri.clone());
                }
            }
        }
        addresses
    }
}

/// Tells an agent where the outputs of a job are that a replica mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputsSource {
    pub job: Uid,
    /// The nodes of the latest generation first, in the order of their ranks.
    pub nodes: Vec<OutputsPeer>,
    /// How many further nodes have run the job, and have been removed from the cluster.
    pub removed_nodes: u32,
}

/// A node that may hold outputs of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputsPeer {
    pub node: String,
    /// The HOST:PORT at which it serves other agents. `None` if it cannot at present.
    pub address: Option<String>,
    /// The short name of the first replica that it has run.
    pub replica: String,
    /// The last generation that has run there, or 0 if none is known to have.
    pub generation: Generation,
}

/// Tells an agent which node has the list of the outputs of a stopped run that a replica mounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunList {
    pub job: Uid,
    pub node: String,
    /// The HOST:PORT at which it serves other agents. `None` if it cannot at present.
    pub address: Option<String>,
    /// The short name of rank 0.
    pub replica: String,
    /// That of rank 0, if the job still has replicas.
    pub generation: Option<Generation>,
    /// The directory from which the run was submitted.
    pub submitted: String,
    /// When its last replica has exited, if that is known.
    pub ended: Option<Timestamp>,
    /// Whether the node has reported the outputs to the coordinator.
    pub is_reported: bool,
    /// Whether a job that the node has not observed ran in the folder at the same time.
    pub has_unseen_rival: bool,
}

impl OutputsSource {
    /// Puts sources into the annotations of a replica's pod, in place of any from its manifest.
    pub fn set(sources: &[Self], annotations: &mut BTreeMap<String, String>) {
        set_list(SOURCES, sources, annotations);
    }

    /// Removes the sources from the annotations of a replica's pod, and returns them.
    ///
    /// # Errors
    /// The annotation holds something else.
    pub fn take_from(annotations: &mut BTreeMap<String, String>) -> serde_json::Result<Vec<Self>> {
        take_list(SOURCES, annotations)
    }
}

impl RunList {
    /// Like [`OutputsSource::set`].
    pub fn set(lists: &[Self], annotations: &mut BTreeMap<String, String>) {
        set_list(RUN_LISTS, lists, annotations);
    }

    /// Like [`OutputsSource::take_from`].
    ///
    /// # Errors
    /// The annotation holds something else.
    pub fn take_from(annotations: &mut BTreeMap<String, String>) -> serde_json::Result<Vec<Self>> {
        take_list(RUN_LISTS, annotations)
    }
}

fn set_list(key: &str, items: &[impl Serialize], annotations: &mut BTreeMap<String, String>) {
    annotations.remove(key);
    if !items.is_empty() {
        let json = serde_json::to_string(items).expect("names and addresses serialize");
        annotations.insert(key.to_owned(), json);
    }
}

fn take_list<T: DeserializeOwned>(
    key: &str,
    annotations: &mut BTreeMap<String, String>,
) -> serde_json::Result<Vec<T>> {
    annotations.remove(key).map_or(Ok(Vec::new()), |json| serde_json::from_str(&json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_follows_the_last_colon() {
        let mount = AddressMount { address: "checkpoint://train:best", target: "/in" };
        assert_eq!(AddressMount::parse("checkpoint://train:best:/in"), Ok(mount));

        for text in ["job://a", "job://a:in", "job://a:/", "job://a:/b/..", "job://a/..:/b", "a:/b"]
        {
            assert!(AddressMount::parse(text).is_err(), "{text}");
        }
    }
}
