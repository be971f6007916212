//! What the coordinator tells a node about the files that it fetches for a replica.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::address::{StorageUri, without_query};
use crate::model_pin::ModelPin;
use crate::model_source::{HUB_CONTENT, ModelLocation, ModelSource};
use crate::package_pins::PackagePins;

/// The content of a job's downloads, by [`ModelSource::pin_key`].
pub type DownloadPins = BTreeMap<String, ModelPin>;

/// How a node fetches what a replica mounts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DownloadOrder {
    pub mode: DownloadMode,
    /// The content that other replicas have got. The agent replaces it with this replica's.
    pub pins: DownloadPins,
    /// The packages that other replicas have got. The agent replaces them with this replica's.
    pub packages: PackagePins,
    /// The HOST:PORT of an agent that has had the content of `pins`.
    pub holder: Option<String>,
    /// Where the files of read-only claims are, if not on this node.
    pub claims: BTreeMap<String, ClaimSource>,
    /// How many generations were spent on downloads. They do not count as restarts.
    pub spent_generations: u32,
}

/// What happens to the resources of a gang while its nodes download.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum DownloadMode {
    /// The gang keeps them.
    #[default]
    Hold,
    /// A replica whose download takes long ends with `StartFailure::NeedsDownload`.
    MayRelease,
    /// One has ended so, and the gang is stopping.
    Releasing,
    /// The gang holds none. Its replicas are ready once they have their files, and never start.
    Released,
}

/// The node with the main copy of a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimSource {
    pub node: String,
    /// The HOST:PORT of its agent. `None` if it cannot serve the claim.
    pub address: Option<String>,
    /// The Unix id of the namespace, with whose rights the claim is read.
    pub account: Option<u32>,
}

impl DownloadOrder {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ModelSource {
    /// The address without a query, and with the commit that was fetched from a hub.
    pub fn exact_address(&self, pin: Option<&ModelPin>) -> String {
        match (StorageUri::parse(&self.uri), pin.and_then(|pin| pin.version.as_ref())) {
            (Ok(StorageUri::HuggingFace { repository, path: "", .. }), Some(commit)) => {
                format!("hf://{repository}:{commit}")
            }
            (Ok(StorageUri::HuggingFace { repository, path, .. }), Some(commit)) => {
                format!("hf://{repository}@{commit}/{path}")
            }
            _ => without_query(&self.uri).to_owned(),
        }
    }

    /// Identifies a download among those of a job. `None` if the files come from the cluster.
    pub fn pin_key(&self) -> Option<String> {
        let ModelLocation::Remote { uri, settings, .. } = &self.location else { return None };
        // A model and a data set of the hub may have the same name.
        Some(format!("{} {uri}", settings.get(HUB_CONTENT)?))
    }
}
