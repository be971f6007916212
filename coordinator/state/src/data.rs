//! The records of the data on the nodes' disks.
//!
//! A claim is recorded by the decision that places its first user. Everything else, including
//! sizes, comes from the inventories of the agents.

mod claims;
mod commands;
mod inventory;
mod merges;
mod placement;
mod steps;

use muster_model::annotations::SHARED_CLAIMS;
use muster_model::data::DataKind;
use muster_model::{JobId, NAMESPACE_IDS, NodeId, Uid, UserName};
use serde::{Deserialize, Serialize};

pub(crate) use self::claims::{Sites, claim_object};
pub use self::commands::DataCommand;
pub(crate) use self::commands::{decide, forget_namespace, forget_node};
pub use self::inventory::{DataUpdate, FoundData, Inventory, RecordsByPlace};
pub(crate) use self::placement::{apply_to_view, bind_data};
pub(crate) use self::steps::adopt_claims;
use crate::codec::{CodecError, KeyCodec};
use crate::record::Job;
use crate::state::State;

/// Where data is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Node(NodeId),
    /// The file system that several nodes use as their `--claims-dir`.
    Shared,
}

/// Identifies one copy of some data.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataKey {
    pub kind: DataKind,
    /// Empty if the data belongs to no namespace, and `NAMESPACE.GID` for the claims of a deleted
    /// one.
    pub namespace: String,
    /// The name of a claim or a cache, the Unix id of a home, or the uid of a job. Empty for the
    /// kinds that are summed by namespace.
    pub name: String,
    pub place: Place,
}

/// One copy of some data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRecord {
    /// The name of the node, which may have been removed since. Empty for shared storage.
    pub node: String,
    pub owner: Option<UserName>,
    /// The approximate size, once it has been measured. It is 0 only for an empty directory.
    pub bytes: Option<u64>,
    pub role: DataRole,
    pub phase: DataPhase,
    /// The node on which moved data was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<NodeId>,
    /// The other nodes whose outputs were moved into this copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_origins: Vec<NodeId>,
    /// Why the latest move or deletion has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_error: Option<String>,
}

/// How a copy of a claim relates to those on other nodes, in the order in which jobs prefer them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DataRole {
    /// The copy that jobs follow.
    Primary,
    /// A copy that an inventory has found. It becomes the primary one if a job writes to it first.
    Found,
    /// The directory of the ranks of a gang that ran on another node than the primary copy.
    Extra,
}

/// The state of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataPhase {
    /// A job was placed with the claim, and no inventory has seen its directory yet.
    Reserved,
    Present,
    /// The node has had the files, and no longer finds them.
    Missing,
    /// Another node is fetching the files, and has received `copied` bytes. `id` tells it this move
    /// from earlier ones.
    Moving {
        to: NodeId,
        id: u64,
        copied: u64,
    },
    /// Another node has fetched the artifacts, which also stay here.
    Copied {
        to: NodeId,
    },
    /// The node is to delete the files. The record stays until it has done so.
    Discarded,
}

/// What a node's inventories have told about its `--claims-dir`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStorage {
    /// Identifies the directory. It is empty if the agent could not tell.
    pub volume: String,
    /// Whether another node has reported the same directory.
    pub is_shared: bool,
}

impl DataKey {
    /// The key of the same data in another place.
    pub fn at(&self, place: Place) -> Self {
        Self { place, ..self.clone() }
    }

    fn claim(namespace: &str, name: &str, place: Place) -> Self {
        Self { kind: DataKind::Claim, namespace: namespace.into(), name: name.into(), place }
    }

    pub fn outputs(job: &Job, place: Place) -> Self {
        let namespace = job.key.namespace.to_string();
        Self { kind: DataKind::Outputs, namespace, name: job.uid.0.clone(), place }
    }

    pub fn logs(job: &Job, place: Place) -> Self {
        Self { kind: DataKind::Logs, ..Self::outputs(job, place) }
    }

    /// Whether a drain takes this data to another node. A sum of logs cannot be moved, so the logs
    /// on a cordoned node have a record for each job.
    pub fn is_movable(&self) -> bool {
        let is_sum = ["", Self::EARLIER_RUNS].contains(&self.name.as_str());
        self.kind.is_original() || self.kind == DataKind::Logs && !is_sum
    }

    /// Whether the replicas of a job may write to or depend on this data.
    fn is_used_by(&self, job: &Job) -> bool {
        if job.key.namespace.as_str() != self.namespace {
            // Jobs of any namespace may run as an account that is not that of a namespace.
            let is_personal = self.name.parse().is_ok_and(|id| !NAMESPACE_IDS.contains(&id));
            return self.kind == DataKind::Home && is_personal;
        }
        match self.kind {
            DataKind::Claim => {
                job.gang.roles.iter().any(|role| role.pod.claims().contains_key(&*self.name))
            }
            DataKind::Outputs | DataKind::Logs => job.uid.0 == self.name,
            DataKind::Home => true,
            _ => false,
        }
    }
}

impl KeyCodec for DataKey {
    fn encode(&self) -> Vec<u8> {
        let place = match self.place {
            Place::Node(node) => node,
            Place::Shared => NodeId(u32::MAX),
        };
        let names = format!("{}\0{}\0", self.namespace, self.name);
        [&[self.kind as u8], names.as_bytes(), &place.encode()].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let decode = || {
            let (kind, rest) = bytes.split_first()?;
            let (names, place) = rest.split_last_chunk::<4>()?;
            let (namespace, name) =
                str::from_utf8(names).ok()?.strip_suffix('\0')?.split_once('\0')?;
            let place = match u32::from_be_bytes(*place) {
                u32::MAX => Place::Shared,
                node => Place::Node(NodeId(node)),
            };
            let kind = *DataKind::ALL.get(usize::from(*kind))?;
            Some(Self { kind, namespace: namespace.into(), name: name.into(), place })
        };
        decode().ok_or(CodecError::Key(bytes.len()))
    }
}

impl DataRecord {
    /// Whether the copy has files, or may have some.
    pub fn has_files(&self) -> bool {
        self.bytes != Some(0)
    }

    /// The nodes whose files were moved here.
    fn origins(&self) -> impl Iterator<Item = NodeId> {
        self.origin.into_iter().chain(self.further_origins.iter().copied())
    }
}

impl State {
    /// Whether a node keeps its claims on a file system that other nodes share.
    pub fn shares_claims(&self, id: NodeId) -> bool {
        let label = self.node(id).and_then(|node| node.label(SHARED_CLAIMS));
        label.is_some_and(|value| value == "true")
            || self.tables().storages.get(&id).is_some_and(|storage| storage.is_shared)
    }

    /// Where a node stores data of a kind.
    pub fn place_of(&self, kind: DataKind, node: NodeId) -> Place {
        if kind.is_in_claims_dir() && self.shares_claims(node) {
            return Place::Shared;
        }
        Place::Node(node)
    }

    /// Returns the copies of some data in all places.
    pub fn copies_of<'s>(
        &'s self,
        key: &DataKey,
    ) -> impl Iterator<Item = (&'s DataKey, &'s DataRecord)> + use<'s> {
        self.tables().data.range(key.at(Place::Node(NodeId(0)))..=key.at(Place::Shared))
    }

    /// Returns the copies of a claim in all places.
    pub fn copies_of_claim<'s>(
        &'s self,
        namespace: &str,
        name: &str,
    ) -> impl Iterator<Item = (&'s DataKey, &'s DataRecord)> + use<'s> {
        self.copies_of(&DataKey::claim(namespace, name, Place::Shared))
    }

    /// Whether the node of a copy has been removed.
    pub fn is_on_removed_node(&self, key: &DataKey) -> bool {
        matches!(key.place, Place::Node(node) if self.node(node).is_none())
    }

    /// Returns the node that now has the files that a job has written on `node`.
    pub fn node_with_files(&self, job: &Job, node: NodeId) -> NodeId {
        self.moved_to(&DataKey::outputs(job, Place::Shared), node).unwrap_or(node)
    }

    /// Returns the node that now has the logs and curves that a job has written on `node`.
    pub fn node_with_logs(&self, job: &Job, node: NodeId) -> NodeId {
        let moved = self.moved_to(&DataKey::logs(job, Place::Shared), node);
        moved.unwrap_or_else(|| self.node_with_files(job, node))
    }

    /// Whether the logs of a job on a node need a record of their own, so that a drain can move
    /// them, or because they have been moved.
    pub fn tracks_logs(&self, job: &Job, node: NodeId) -> bool {
        let record = self.tables().data.get(&DataKey::logs(job, Place::Node(node)));
        let is_moved = |record: &DataRecord| {
            record.phase != DataPhase::Present || record.origins().next().is_some()
        };
        let is_cordoned = self.node(node).is_some_and(|node| node.cordoned.is_some());
        !job.gang.is_service() && (is_cordoned || record.is_some_and(is_moved))
    }

    /// Whether these are logs that a move of their job's outputs takes along.
    pub fn moves_with_outputs(&self, key: &DataKey) -> bool {
        let outputs = DataKey { kind: DataKind::Outputs, ..key.clone() };
        key.kind == DataKind::Logs
            && self.tables().data.get(&outputs).is_some_and(DataRecord::has_files)
    }

    fn moved_to(&self, key: &DataKey, node: NodeId) -> Option<NodeId> {
        let is_kept = |record: &DataRecord| record.phase != DataPhase::Discarded;
        let mut copies = self.copies_of(key).filter(|(_, record)| is_kept(record));
        match copies.find(|(_, record)| record.origins().any(|origin| origin == node)) {
            Some((DataKey { place: Place::Node(holder), .. }, _)) => Some(*holder),
            _ => None,
        }
    }

    /// Returns the node to which the outputs of a job were moved from the named one.
    pub fn new_node_of_outputs(&self, job: &Job, old: &str) -> Option<&str> {
        let copies = self.copies_of(&DataKey::outputs(job, Place::Shared)).map(|(_, copy)| copy);
        let kept: Vec<_> = copies.filter(|copy| copy.phase != DataPhase::Discarded).collect();
        if kept.iter().any(|copy| copy.node == old) {
            return None;
        }

        // A record names only the node that wrote the files, which may have been removed, or have
        // been the start of several moves. What others read of a job is written by its rank 0.
        let first = self.replicas_of(job.id).next().map(|(_, replica)| replica.node);
        let mut origins = self.node_id(old).into_iter().chain(first);
        let moved =
            origins.find_map(|id| kept.iter().find(|copy| copy.origins().any(|it| it == id)))?;
        Some(&moved.node)
    }

    /// Returns the job that outputs, logs or a model belong to, if it still exists.
    pub fn job_of_data(&self, key: &DataKey) -> Option<JobId> {
        self.job_by_uid(&Uid(key.name.clone()))
    }

    /// Returns a job that uses a copy now, or that may restart with it without a new placement.
    pub fn user_of_data(&self, key: &DataKey) -> Option<&Job> {
        let nodes: Vec<NodeId> = match key.place {
            Place::Node(node) => vec![node],
            Place::Shared => {
                let all = self.tables().nodes.iter().map(|(id, _)| *id);
                all.filter(|id| self.shares_claims(*id)).collect()
            }
        };
        let replicas = nodes.into_iter().flat_map(|node| self.replicas_on(node));
        let mut jobs = replicas.filter_map(|id| {
            let replica = self.tables().replicas.get(&id)?;
            let is_active = replica.holds_resources || !replica.phase.is_exited();
            if is_active { self.job(id.job) } else { None }
        });
        jobs.find(|job| key.is_used_by(job))
    }

    /// Describes a copy for users, such as `claim/results of team-a on node-1`.
    pub fn describe_data(&self, key: &DataKey) -> String {
        let mut text = key.kind.to_string();
        match self.job_of_data(key).and_then(|id| self.job(id)) {
            Some(job) => text += &format!("/{}", job.key.name),
            None if key.name.is_empty() => {}
            None => text += &format!("/{}", key.name),
        }
        if !key.namespace.is_empty() {
            text += &format!(" of {}", key.namespace);
        }
        if let Some(record) = self.tables().data.get(key).filter(|record| !record.node.is_empty()) {
            text += &format!(" on {}", record.node);
        }
        text
    }

    /// The name to record for a place.
    fn name_of_place(&self, place: Place) -> String {
        match place {
            Place::Node(id) => self.node(id).map(|node| node.name.to_string()).unwrap_or_default(),
            Place::Shared => String::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive_encoding_and_keep_their_order() {
        let mut keys = Vec::new();
        for kind in DataKind::ALL {
            for (namespace, name) in [("", "images"), ("a", ""), ("a", "b"), ("a-b", "a")] {
                for place in [Place::Node(NodeId(0)), Place::Node(NodeId(256)), Place::Shared] {
                    keys.push(DataKey { kind, ..DataKey::claim(namespace, name, place) });
                }
            }
        }

        assert!(keys.is_sorted());
        assert!(keys.iter().map(DataKey::encode).is_sorted());
        for key in keys {
            assert_eq!(DataKey::decode(&key.encode()).unwrap(), key);
        }
    }
}
