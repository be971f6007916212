//! What the coordinator sends to an agent about a replica: the parts that are known when it is
//! prepared, and those that are known when its generation starts.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::account::JobAccount;
use crate::content::Content;
use crate::data::ClaimCopy;
use crate::downloads::DownloadOrder;
use crate::gang::{RoleIndex, RoleNaming, RoleSpec};
use crate::ids::{Fence, Generation, NodeId, ReplicaId, Uid};
use crate::metrics::MetricsSpec;
use crate::names::JobKey;
use crate::template::Peer;
use crate::time::{Millis, Timestamp};

/// A replica has been killed once neither its [`Watcher`] nor a leader has had contact with its
/// node for this long. Shims of all versions rely on it, so it must never become shorter.
pub const SILENCE_TIMEOUT: Millis = Millis(11_000);

/// The agent on another node of the gang that tells the leader when a replica's machine is silent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watcher {
    pub address: WatchAddress,
    /// The name of the watcher's node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
    /// The replica's own node.
    pub watched_node: NodeId,
}

/// How a shim reaches a watcher and authenticates to it.
#[derive(derive_more::Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
// Omits the key.
#[debug("{socket}")]
pub struct WatchAddress {
    /// The IP:PORT to which the shim connects.
    pub socket: String,
    /// The watcher's secret, with which the shim signs its request.
    pub key: String,
}

/// What a replica needs to restrict its gang's rendezvous store to the gang.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreAccess {
    /// The secret that the replicas of the job share.
    pub key: Option<[u8; 32]>,
    /// Set for the replica that holds the store. Only the shims of the previous release read it.
    pub is_enforced: bool,
}

/// Omits the key.
impl std::fmt::Debug for StoreAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoreAccess")
            .field("is_enforced", &self.is_enforced)
            .finish_non_exhaustive()
    }
}

/// What an agent needs to prepare a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchSpec {
    /// The replica's id.
    pub id: ReplicaId,
    /// Its attempt and generation.
    pub fence: Fence,
    /// The job's uid.
    pub job_uid: Uid,
    /// The job's kind, namespace and name.
    pub job: JobKey,
    /// The number of the job's run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<crate::RunNumber>,
    /// The replica's full name: `<job>-<role>-<index>`.
    pub name: String,
    /// The short name, which prefixes log lines: `<role>-<index>`.
    pub short_name: String,
    /// The role's index in the gang.
    pub role_index: RoleIndex,
    /// The replica's index within its role.
    pub index_in_role: u32,
    /// The role: what to run and the variables to inject.
    pub role: RoleSpec,
    /// How the replicas of all roles are named.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub naming: Vec<RoleNaming>,
    /// How many replicas the gang has.
    pub gang_size: u32,
    /// How many replicas of the gang are on this replica's node, including this one.
    pub replicas_on_node: u32,
    /// Whether this replica runs the gang's rendezvous store (rank 0 of a gang that has one).
    pub holds_store: bool,
    /// What keeps others out of the gang's store.
    #[serde(default)]
    pub store_access: StoreAccess,
    /// Whether the replica must reserve a port before it reports ready, so that other replicas
    /// learn about it.
    #[serde(default)]
    pub reserves_port: bool,
    /// The HOST:PORT addresses at which the agents of the gang's other nodes report whether they
    /// can reach a leader. An element is empty if that agent has no such address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub witnesses: Vec<String>,
    /// The replica's watcher, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watcher: Option<Watcher>,
    /// The peer address of an agent that fetches the same image and folder earlier, and is asked
    /// first.
    #[serde(rename = "image_from", default, skip_serializing_if = "Option::is_none")]
    pub fetch_from: Option<String>,
    /// For a fraction of a GPU: the replicas of the node with the same number share one device.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_gpu: Option<u16>,
    /// Whether the cluster has no other node.
    #[serde(default)]
    pub only_node: bool,
    /// Whether the job has had a failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// The replica's claims by name. Empty while the coordinator keeps no records of claims.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub claims: BTreeMap<String, ClaimCopy>,
    #[serde(default, skip_serializing_if = "DownloadOrder::is_empty")]
    pub downloads: DownloadOrder,
    /// The directory from which the manifest was submitted. It is the default `workingDir` of
    /// containers, and relative ones start from it, as in Slurm.
    pub submit_dir: Option<String>,
    /// The job's deadline, by the coordinator's clock.
    #[serde(rename = "ends", default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Timestamp>,
    /// The contents of ConfigMaps and Secrets that the replica uses: the same for all ranks of a
    /// generation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contents: Vec<Content>,
    /// The metrics to collect from this replica, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsSpec>,
    /// The account to run as. `None` while the namespace has no account id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<JobAccount>,
}

impl LaunchSpec {
    /// Whether this is the replica whose node notes when a run was in the user's folders. A private
    /// run reaches them through links and absolute paths.
    pub fn is_first_of_run(&self) -> bool {
        let pod = &self.role.pod;
        let options = pod.options();
        let is_program = options.origin() == crate::JobOrigin::CommandLine;
        self.id.rank == crate::Rank(0)
            && self.submit_dir.is_some()
            && options.array_indexes().is_none()
            && !pod.is_service()
            && (options.folder().is_none() || is_program && self.metrics.is_none())
    }

    /// Whether that node also lists and copies the files that the run writes there.
    pub fn observes_run(&self) -> bool {
        self.is_first_of_run() && self.role.pod.options().records_files()
    }
}

impl crate::PodSpec {
    /// Whether the pod runs in the user's folder, and its files there can be ascribed to one run.
    pub fn is_observed_in_place(&self) -> bool {
        let options = self.options();
        options.records_files()
            && options.folder().is_none()
            && options.array_indexes().is_none()
            && !self.is_service()
    }
}

/// What is known once all replicas of a gang are ready and the generation starts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GenerationContext {
    pub generation: Generation,
    /// The address of rank 0's node, without brackets.
    pub leader_address: String,
    /// The port of the rendezvous store on that node.
    pub store_port: Option<u16>,
    /// A free port on that node.
    pub free_port: Option<u16>,
    /// All replicas, by role and index; empty for a large gang whose templates list none
    /// ([`crate::GangSpec::sends_peer_addresses`]).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<Vec<Peer>>,
}
