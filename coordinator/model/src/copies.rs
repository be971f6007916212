//! Copies of checkpoints that were written to the nodes' own disks: on other nodes, and in storage.
//!
//! Each replica has a copier, a process with the rights of the program. It makes them; the coordinator says of which checkpoint.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::checkpoint::{Ack, Checkpoint, CheckpointId, Shards};

/// Where all shards of a checkpoint have arrived. The greater survives more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Durability {
    /// In the folders of the ranks that wrote them.
    #[default]
    Written,
    /// On a second node.
    Copied,
    /// In the storage.
    Uploaded,
}

/// What a copy of a checkpoint is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    /// Its name.
    pub id: CheckpointId,
    /// All its shards.
    pub shards: Shards,
}

impl From<&Checkpoint> for Committed {
    fn from(checkpoint: &Checkpoint) -> Self {
        Self { id: checkpoint.id, shards: checkpoint.shards }
    }
}

/// The copier of rank 0. The others learn each other's addresses from it, so that orders do not grow with the gang.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirstCopier {
    /// HOST:PORT.
    pub address: String,
    /// The key and certificate, as PEM, by which the copiers of one generation know each other.
    pub key: String,
}

impl fmt::Debug for FirstCopier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FirstCopier").field("address", &self.address).finish_non_exhaustive()
    }
}

/// From a replica.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopiesReport {
    /// Its copier, if that is the first.
    pub first: Option<FirstCopier>,
    /// Its shards that another node has.
    pub copied: Option<Ack>,
    /// Those that the storage has.
    pub uploaded: Option<Ack>,
}

/// To every replica of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopiesOrder {
    /// Where copiers find each other.
    pub first: Option<FirstCopier>,
    /// What to copy to another node.
    pub copy: Option<Committed>,
    /// What to upload.
    pub upload: Option<Committed>,
    /// The newest checkpoint that is uploaded.
    pub uploaded: Option<CheckpointId>,
}
