//! Data that lives on the disks of nodes, and the reasons why it holds back a job or a command.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::annotations::PER_NODE;
use crate::container::{PodSpec, VolumeSource};
use crate::ids::Generation;
use crate::model_source::ModelLocation;
use crate::{MergeOrder, MergePeer, Timestamp};

/// The claim with the artifacts of a namespace's pipelines. They travel between nodes, so it does
/// not tie a job to a node.
pub const ARTIFACT_CLAIM: &str = "pipeline-artifacts";

/// A kind of data on a node. The numbers are part of stored keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Display)]
#[display("{}", self.as_str())]
pub enum DataKind {
    Claim = 0,
    /// The home directory of a namespace's account.
    Home = 1,
    /// A job's copy of its folder, into which it has written.
    Outputs = 2,
    /// The artifacts of a namespace's pipelines.
    Artifacts = 3,
    /// Artifacts on the own disk of a node that shares its claims.
    ArtifactCopies = 4,
    /// A replica's copy of a model that was sent with its service.
    Model = 5,
    /// The unchanged copies of the folders that were sent with the jobs of a namespace.
    Folders = 6,
    Logs = 7,
    /// One of the node's own caches.
    Cache = 8,
    /// The versions of a data set that the node keeps, and never evicts.
    DataSet = 9,
}

impl DataKind {
    pub const ALL: [Self; 10] = [
        Self::Claim,
        Self::Home,
        Self::Outputs,
        Self::Artifacts,
        Self::ArtifactCopies,
        Self::Model,
        Self::Folders,
        Self::Logs,
        Self::Cache,
        Self::DataSet,
    ];

    /// The name in commands and in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Claim => "claim",
            Self::Home => "home",
            Self::Outputs => "outputs",
            Self::Artifacts => "artifacts",
            Self::ArtifactCopies => "artifact-copies",
            Self::Model => "model",
            Self::Folders => "folders",
            Self::Logs => "logs",
            Self::Cache => "cache",
            Self::DataSet => "data-set",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// Whether users' programs write such data, so that no other machine has it.
    pub fn is_original(self) -> bool {
        matches!(self, Self::Claim | Self::Home | Self::Outputs | Self::Artifacts)
    }

    /// Whether such data is below the agent's `--claims-dir`, which nodes may share.
    pub fn is_in_claims_dir(self) -> bool {
        matches!(self, Self::Claim | Self::Artifacts)
    }
}

/// What the coordinator knows about the directory of a claim on a replica's node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimCopy {
    /// Whether the directory has had files, so that an empty one must not take its place.
    pub must_exist: bool,
    /// Whether it is a separate directory for the ranks on this node.
    pub is_extra: bool,
    /// The files that earlier steps of the job have left on other nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inputs: Option<ClaimInputs>,
    /// Present if the ranks on several nodes may write to the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub merge: Option<ClaimMerge>,
}

/// The order to merge what a job has written in its nodes' directories of a claim (ADR 73).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimMerge {
    /// The nodes whose replicas mount the claim, and this node's part.
    pub order: MergeOrder,
    /// The paths in the claim below which the job can write. An empty one is the whole claim.
    pub paths: BTreeSet<String>,
    /// Always true. Agents of earlier versions only warn of a failed merge without it.
    pub is_required: bool,
    /// The gang's further nodes, from which the first one gathers the files afterwards.
    #[serde(default)]
    pub members: Vec<MergePeer>,
    /// When the gang first started. `None` if it has not yet.
    pub first_start: Option<Timestamp>,
}

/// The directories of a claim that a node copies into its own before a replica starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimInputs {
    /// The last generation of the earlier steps. A node copies the files once for each.
    pub after: Generation,
    /// Whether the files replace those of the node. Otherwise the newer of two stays.
    pub replaces: bool,
    /// The address of each node's agent by the node's name. It is empty if the node has none.
    pub sources: BTreeMap<String, String>,
    /// The Unix group of the namespace, if it has one.
    pub group: Option<u32>,
}

impl PodSpec {
    /// Whether a container can leave files in a volume. Shared memory does not count.
    pub fn may_write_to(&self, volume: &str) -> bool {
        let containers = self.init_containers.iter().chain(&self.containers);
        let mut mounts = containers.flat_map(|container| &container.mounts);
        mounts.any(|mount| mount.volume == volume && !mount.read_only && mount.path != "/dev/shm")
    }

    /// Whether a container can leave files in a claim.
    pub fn may_write_claim(&self, claim: &str) -> bool {
        self.volumes.iter().any(|volume| match &volume.source {
            VolumeSource::Claim { name, read_only: false, .. } => {
                name == claim && self.may_write_to(&volume.name)
            }
            _ => false,
        })
    }

    /// The claims that the pod uses, except [`ARTIFACT_CLAIM`], and whether it may write to each.
    pub fn claims(&self) -> BTreeMap<&str, bool> {
        let mut claims = BTreeMap::new();
        for volume in &self.volumes {
            let (name, is_writable) = match &volume.source {
                VolumeSource::Claim { name, read_only, .. } => (name, !read_only),
                VolumeSource::Model(model) => match &model.location {
                    ModelLocation::Claim { name, .. } => (name, false),
                    _ => continue,
                },
                _ => continue,
            };
            if name != ARTIFACT_CLAIM {
                *claims.entry(name.as_str()).or_default() |= is_writable;
            }
        }
        claims
    }
}

/// A claim that keeps a job from starting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimWait {
    pub namespace: String,
    pub claim: String,
    /// The node that the problem concerns. It is empty for shared storage.
    pub node: String,
    pub problem: ClaimProblem,
}

/// See [`ClaimWait`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimProblem {
    /// The node has not yet listed its claims.
    NotListed,
    Unreachable,
    Cordoned,
    /// The job's selector or affinity excludes the node.
    Excluded,
    NodeRemoved,
    /// The directory has disappeared.
    Missing,
    Moving,
    Deleting,
    /// No node mounts the shared storage that has the claim.
    NotMounted,
    /// No node has what earlier steps of the job wrote to the claim.
    InputsLost,
    /// The same replica needs this claim too, which is on another node.
    Apart {
        claim: String,
        node: String,
    },
}

impl ClaimProblem {
    /// Whether the job waits only because it must run on one particular node.
    fn is_tie_to_node(&self) -> bool {
        matches!(self, Self::Unreachable | Self::Cordoned | Self::Excluded | Self::Apart { .. })
    }
}

impl fmt::Display for ClaimWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { namespace, claim, node, problem } = self;
        let (place, option) = match node.as_str() {
            "" => ("shared storage".to_owned(), String::new()),
            _ => (format!("node {node}"), format!(" --node {node}")),
        };
        let accept = format!(
            "accept the loss of its files with `muster disk delete claim/{claim}{option} -n \
             {namespace}`"
        );
        let relocate =
            |to: &str| format!("`muster disk move claim/{claim}{option} --to {to} -n {namespace}`");

        match problem {
            ClaimProblem::NotListed => {
                write!(f, "waiting for {place} to report whether it has claim {claim}")
            }
            ClaimProblem::Unreachable => write!(
                f,
                "its claim {claim} is on {place}, which is unreachable: start that node, or \
                 {accept}"
            ),
            ClaimProblem::Cordoned => write!(
                f,
                "its claim {claim} is on {place}, which is cordoned: wait for that node, or run {}",
                relocate("NODE")
            ),
            ClaimProblem::Excluded => write!(
                f,
                "its claim {claim} is on {place}, which the job's node selector or affinity \
                 excludes: change them, or run {}",
                relocate("NODE")
            ),
            ClaimProblem::NodeRemoved => write!(
                f,
                "its claim {claim} is missing, because {place} was removed: let that machine join \
                 again, or {accept}"
            ),
            ClaimProblem::Missing => write!(
                f,
                "its claim {claim} is missing from {place}: mount or restore its directory, or \
                 {accept}"
            ),
            ClaimProblem::Moving => write!(f, "its claim {claim} is being moved from {place}"),
            ClaimProblem::Deleting => {
                write!(f, "waiting until the old files of claim {claim} on {place} are deleted")
            }
            ClaimProblem::InputsLost => write!(
                f,
                "what its earlier steps wrote to claim {claim} is gone: restore that directory, or \
                 delete the job and apply it again"
            ),
            ClaimProblem::NotMounted => write!(
                f,
                "its claim {claim} is on shared storage that no reachable node mounts: start an \
                 agent with that --claims-dir, or {accept}"
            ),
            ClaimProblem::Apart { claim: other, node: other_node } => write!(
                f,
                "its claim {claim} is on {place}, but its claim {other} is on {other_node}: run {}",
                relocate(other_node)
            ),
        }?;

        if problem.is_tie_to_node() {
            write!(
                f,
                ". If the claim is only a cache, `kubectl annotate pvc {claim} {PER_NODE}=true -n \
                 {namespace}` gives each node its own"
            )?;
        }
        Ok(())
    }
}

/// Why data cannot be moved or deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum DataRefusal {
    #[error("it does not exist; see `muster disk`")]
    NotFound,
    #[error("job {job} uses it; stop that job or wait for its end")]
    InUse { job: String },
    #[error("it is being moved; wait until that has finished")]
    Moving,
    #[error("its node is unreachable, or no longer has it")]
    Unavailable,
    #[error("it is on shared storage, so it belongs to no node")]
    Shared,
    #[error("new jobs could write to it; cordon its node first")]
    NotCordoned,
    #[error("only claims, homes, outputs, artifacts and the logs of a job can be moved")]
    NotMovable,
    #[error("only claims and homes can be deleted here; other files go with their job or run")]
    NotDeletable,
    #[error(
        "no other node can take it: one must be reachable and schedulable, and isolate users if \
         this one does"
    )]
    NoTarget,
    #[error(
        "node {node} has its own files under that name; add a node, save what you need and delete \
         one of the two, or uncordon the source and first move those files to it with `muster disk \
         move DATA --node {node} --to SOURCE -n NAMESPACE`"
    )]
    Occupied { node: String },
}
