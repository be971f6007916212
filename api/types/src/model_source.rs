//! The models that a pod declares. The agent provides each of them as a read-only volume.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::address::{StorageUri, StorageUriError};
use crate::container::{PodSpec, Volume, VolumeMount, VolumeSource};
use crate::content::{Reference, SourceKind, SourceRef};
use crate::ids::Uid;
use crate::node_rules::{NameRule, NodeTerm};

/// The image of the built-in model servers. The agent replaces it with the environment that the
/// pod's model needs.
pub const MODEL_SERVER_IMAGE: &str = "muster.dev/model-server";
/// Where KServe's servers expect their model.
pub const MODEL_DIR: &str = "/mnt/models";

/// The setting of a remote location that says what a repository of Hugging Face's hub is wanted
/// as: [`HUB_DATASET`], or [`HUB_WEIGHTS`]. Without it, it is a model for a server.
pub const HUB_CONTENT: &str = "MUSTER_HUB_CONTENT";
pub const HUB_DATASET: &str = "dataset";
/// A model with only one set of weights.
pub const HUB_WEIGHTS: &str = "weights";

/// The name of a model's volume, before its number.
const VOLUME_PREFIX: &str = "muster-model-";

/// Where a volume's model comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelSource {
    /// The address as the user wrote it, for messages.
    pub uri: String,
    pub location: ModelLocation,
    /// Identifies the deployment. A node that has fetched the model for it does not ask the source
    /// again, so all its replicas there serve the same files.
    pub revision: String,
    /// Whether a local model is copied instead of mounted, because its owner may delete it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_copied: bool,
    /// Set if the files are in the user's folders, where a run's list of outputs decides whether
    /// `location` still has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunPath>,
}

/// A path that is looked up in the list of a run's outputs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunPath {
    pub job: Uid,
    /// It starts in the directory from which the run was submitted.
    pub path: String,
    pub other_runs: crate::observation::OtherRuns,
    /// Whether later runs may have replaced the files, so that only the list can deliver them.
    pub needs_list: bool,
}

/// The place of a model's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModelLocation {
    /// A bucket, a web server or a model hub.
    Remote {
        uri: String,
        /// The Secret with the credentials. Without one, requests are anonymous.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secret: Option<String>,
        /// The entry of the Secret that holds all settings as JSON, as in KServe's
        /// `storage-config`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        secret_key: Option<String>,
        /// Settings that are not secret, named like the variables of the storage's own tools.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        settings: BTreeMap<String, String>,
    },
    /// A path in a PersistentVolumeClaim.
    Claim {
        name: String,
        path: String,
        /// See [`VolumeSource::Claim`].
        of_job: bool,
    },
    /// A path of the node. A relative one starts from the pod's submit directory.
    Path(String),
    /// A path in the node's copies of the folder that was sent with another job of the namespace.
    JobFolder { job: Uid, path: String },
    /// A path in the sent folder that holds a version of a model. `folder` is its digest.
    Version { folder: String, path: String },
    /// A path in the version of a data set that has this digest.
    DataSet { name: String, digest: String, path: String },
}

impl ModelSource {
    /// Returns the source of a job's files, with the credentials of its container. `hub_content` is
    /// the value of [`HUB_CONTENT`]. An address within the cluster counts as remote until the
    /// coordinator has located it.
    ///
    /// # Errors
    /// If the address is malformed.
    pub fn of_address(uri: &str, hub_content: &str) -> Result<Self, StorageUriError> {
        let location = match StorageUri::parse(uri)? {
            StorageUri::Path(path) => ModelLocation::Path(path.to_owned()),
            StorageUri::Claim { name, path } => {
                ModelLocation::Claim { name: name.to_owned(), path: path.to_owned(), of_job: false }
            }
            _ => ModelLocation::Remote {
                uri: uri.to_owned(),
                secret: None,
                secret_key: None,
                settings: [(HUB_CONTENT.to_owned(), hub_content.to_owned())].into(),
            },
        };
        Ok(Self::at(uri.to_owned(), location))
    }

    /// Returns a source that is read where it is, and belongs to no deployment.
    pub fn at(uri: String, location: ModelLocation) -> Self {
        Self { uri, location, revision: String::new(), is_copied: false, run: None }
    }

    /// The object that must exist before the model can be fetched.
    pub(crate) fn reference(&self) -> Option<Reference> {
        let (kind, name, key) = match &self.location {
            ModelLocation::Remote { secret: Some(name), secret_key, .. } => {
                (SourceKind::Secret, name, secret_key.clone())
            }
            ModelLocation::Claim { name, of_job: false, .. } => {
                (SourceKind::PersistentVolumeClaim, name, None)
            }
            _ => return None,
        };
        Some(Reference { source: SourceRef { kind, name: name.clone() }, key, optional: false })
    }
}

/// A model, and where a pod's containers see it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelMount {
    pub source: ModelSource,
    /// The folder in the containers. A model that is one file appears in it.
    pub path: String,
    /// The only node that has the model's files, if it is not shared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Volume {
    /// Whether [`PodSpec::add_model`] has added it. It does not add those of initializers.
    pub fn is_added_model(&self) -> bool {
        self.name.starts_with(VOLUME_PREFIX)
    }
}

impl PodSpec {
    /// Mounts a model in all containers. Manifests give only its address, because a
    /// [`ModelLocation`] may name the files of any job.
    pub fn add_model(&mut self, model: &ModelMount) {
        let name = format!("{VOLUME_PREFIX}{}", self.volumes.len());
        for container in &mut self.containers {
            container.mounts.push(VolumeMount {
                volume: name.clone(),
                path: model.path.clone(),
                read_only: true,
                ..VolumeMount::default()
            });
        }
        self.volumes
            .push(Volume { name, source: VolumeSource::Model(Box::new(model.source.clone())) });
        if let Some(node) = &model.node {
            self.require_node(node);
        }
    }

    /// Keeps the pod from all other nodes.
    pub fn require_node(&mut self, node: &str) {
        for term in self.node_affinity.get_or_insert_with(|| vec![NodeTerm::default()]) {
            term.names.push(NameRule::Is(node.to_owned()));
        }
    }

    /// The sources of the pod's models.
    pub fn models(&self) -> impl Iterator<Item = &ModelSource> {
        self.volumes.iter().filter_map(|volume| match &volume.source {
            VolumeSource::Model(source) => Some(&**source),
            _ => None,
        })
    }
}
