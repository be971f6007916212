//! The typed records of the state. A record written by an older version must still decode, so new
//! fields have defaults and field names are never reused.

use std::collections::BTreeMap;
use std::fmt;

pub use muster_model::Failure;
use muster_model::all_reduce::Measurement;
use muster_model::{
    Admission, AfterStop, Attempt, Conditions, Content, CredentialKind, DependencyState, EventId,
    EventReason, Fence, GangPhase, GangSpec, Generation, Grant, JobId, JobKey, JobPhase, JoinRole,
    MemberId, Millis, NodeFacts, NodeId, NodeName, NodeRules, Nomination, Obstacle, Peer,
    PreemptionCause, Progress, Rank, RankSet, ReplicaId, ReplicaPhase, RequestId, Resources,
    RoleIndex, RoleSpec, Severity, Slot, Taint, Timestamp, Topology, Uid, UserName,
};
use serde::{Deserialize, Serialize};

use crate::array::IndexRun;
use crate::encryption::Ciphertext;
use crate::health::{ActiveFault, GangHealth};
use crate::level::Level;
use crate::people::Holder;
use crate::quota::Quota;
use crate::restore::RestorePoint;
use crate::run_time::{RunTime, TimeExtension};
use crate::steps::FinishedStep;

/// The singleton record with cluster-wide counters.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Meta {
    /// The id of the next job.
    pub next_job: JobId,
    /// The id of the next node.
    pub next_node: NodeId,
    /// The id of the next event.
    pub next_event: EventId,
    /// The greatest id that a member ever had.
    #[serde(default)]
    pub last_member: MemberId,
    /// How many ids have ever been reserved for namespaces.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace_accounts: u32,
    /// The feature level that every member supports.
    #[serde(default, skip_serializing_if = "is_default")]
    pub level: Level,
    /// Set if the state was restored from a backup. The restored cluster has one member, of the
    /// version that wrote this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestorePoint>,
    /// The latest timestamp of any command. It decreases only when an admin resets it.
    pub now: Timestamp,
}

/// A job as it was submitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    pub id: JobId,
    pub uid: Uid,
    /// The job's kind, namespace and name.
    pub key: JobKey,
    /// When it was created.
    pub created: Timestamp,
    /// The manifest as stored, JSON.
    pub manifest: String,
    /// `metadata.managedFields` as JSON, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub managed: String,
    /// Counts the changes of the manifest's spec (`metadata.generation`).
    pub spec_generation: u64,
    /// The gang that the manifest describes.
    pub gang: GangSpec,
    /// See [`muster_model::LaunchSpec::submit_dir`].
    pub submit_dir: Option<String>,
    /// Whether another controller manages the job (`managedBy`). Such a job is stored but never
    /// run.
    pub external: bool,
    /// When deletion was requested. The job is purged once its gang is released and it has no
    /// finalizer.
    pub deleting: Option<Timestamp>,
    /// Whether the job has a finalizer, which keeps the record after deletion until it is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// The user who submitted the job, or who last changed what it runs, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<UserName>,
    /// Whether the owner had a Unix account when they became the owner. Otherwise the job keeps the
    /// account of its namespace, to which its files belong.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub runs_as_owner: bool,
    /// One record for each step before the current one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub finished_steps: Vec<FinishedStep>,
    /// See [`Self::run_number`]. `None` for the first run of a name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) run: Option<muster_model::RunNumber>,
    /// A copy of a TrainJob's runtime as JSON, for updates of the job. `None` for a built-in one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<String>,
}

impl Job {
    /// The user whose usage the job counts as. Permissions must depend on [`Self::owner`] instead.
    pub fn user(&self) -> UserName {
        self.owner.as_ref().map_or_else(UserName::unknown, crate::charged_user)
    }
}

/// The user-visible status of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    pub phase: JobPhase,
    pub conditions: Conditions,
    /// When the job became active after it was created or last resumed.
    pub started: Option<Timestamp>,
    /// When the job ended.
    pub completed: Option<Timestamp>,
    /// How often the gang was restarted after a failure.
    pub restarts: u32,
    /// The number of consecutive failures without a stable run between them.
    pub streak: u32,
    /// The number of failures in `streak` that the program caused. For a replica of a service, the
    /// number of failed starts since it was last ready.
    pub program_streak: u32,
    /// The number of consecutive generations that were killed soon after their start, without
    /// progress.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kill_streak: u32,
    /// The last generations that have failed, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<FailedGeneration>,
    /// The program's latest progress report.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// The nodes of a job with a sent folder, as long as all its generations have had the same
    /// ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constant_nodes: Vec<NodeId>,
    /// Every node on which a job with files on its nodes has been placed, sorted by id.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output_holders: Vec<crate::OutputHolder>,
    /// The job's running time. `None` until the job becomes active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_time: Option<RunTime>,
    /// The state of each of the job's dependencies, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<DependencyState>,
    /// How many indexes of an array have failed and are not retried.
    #[serde(default, skip_serializing_if = "is_default")]
    pub failed_indexes: u32,
    /// The indexes of an array that were cancelled and no longer run.
    #[serde(default, skip_serializing_if = "RankSet::is_empty")]
    pub cancelled_indexes: RankSet,
    /// The indexes that were cancelled before their first start, and wait again since the array was
    /// resumed.
    #[serde(default, skip_serializing_if = "RankSet::is_empty")]
    pub reopened_indexes: RankSet,
    #[serde(default, skip_serializing_if = "is_default")]
    pub extension: TimeExtension,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<crate::FindingRecord>,
}

/// The state of a job's gang, from which the agents' orders are derived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gang {
    /// The number of the current placement.
    pub attempt: Attempt,
    /// The current generation.
    pub generation: Generation,
    pub phase: GangPhase,
    /// When the gang entered its phase.
    pub since: Timestamp,
    /// When the current generation opened.
    pub opened: Option<Timestamp>,
    /// When earlier generations opened, if any has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_starts: Option<EarlierStarts>,
    /// The addresses through which the ranks of the current generation find each other.
    pub rendezvous: Option<OpenRendezvous>,
    /// The replica counts by phase, for each role in order.
    pub tally: Vec<RoleTally>,
    /// The failure that ended the current generation, until it is evaluated.
    pub failure: Option<Failure>,
    /// Overrides the pod templates' time between SIGTERM and SIGKILL, as during an eviction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace: Option<Millis>,
    /// Whether the gang's nodes still have to pass a preflight check.
    #[serde(rename = "unchecked", default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_preflight: bool,
    /// The number of replicas that are [`Survivor::Paused`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: u32,
    /// The terms of the latest placement. Without them, the gang counts toward the queue that it
    /// would get now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admission: Option<Admission>,
    /// When the gang last left the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placed_at: Option<Timestamp>,
    /// The room that preemptions are freeing for the gang.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nomination: Option<Box<Nomination>>,
    /// The preemption that has stopped the gang, until the gang starts again or is released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preemption: Option<Preemption>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub health: GangHealth,
    #[serde(default, skip_serializing_if = "is_default")]
    pub downloads: crate::Downloads,
    /// The threads that were fixed when the gang's roles were first placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threads: Option<crate::lifecycle::threads::GangThreads>,
}

/// When the first and the latest of a gang's earlier generations opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierStarts {
    pub first: Timestamp,
    pub latest: Timestamp,
}

/// The preemption of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preemption {
    pub cause: PreemptionCause,
    pub at: Timestamp,
    /// The sorted ranks that an elastic gang gives up. If empty, the gang gives up all its slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranks: Vec<Rank>,
}

/// The addresses of an open generation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OpenRendezvous {
    /// The address of rank 0's node.
    pub leader_address: String,
    /// The rendezvous store's port on that node.
    pub store_port: Option<u16>,
    /// A port on that node that the program may bind.
    pub free_port: Option<u16>,
    /// The addresses of all replicas, by role and index. Empty for a large gang whose templates do
    /// not use them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<Vec<Peer>>,
}

/// The number of a role's replicas in each phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RoleTally {
    /// Replicas that are being prepared.
    pub assigned: u32,
    /// Replicas that are prepared and waiting to start.
    pub ready: u32,
    pub running: u32,
    /// Replicas that exited successfully by themselves.
    pub succeeded: u32,
    /// Replicas that failed by themselves.
    pub failed: u32,
    /// Replicas that exited after a stop order, with any status.
    pub stopped: u32,
}

/// A generation that has ended with a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedGeneration {
    pub generation: Generation,
    /// The rank that is blamed.
    pub rank: Rank,
    /// A description of the failure.
    pub cause: String,
    /// See [`Failure::message`]. The latest failure of a service's replica has the whole message.
    pub message: Option<String>,
    /// The exit code of a service's replica, if its program was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<u16>,
    /// When the generation failed.
    pub at: Timestamp,
    /// How long the generation ran, if it was started.
    pub lasted: Option<Millis>,
}

/// One replica of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub role: RoleIndex,
    pub node: NodeId,
    /// See [`Slot::shared_gpu`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_gpu: Option<u16>,
    /// The placement and generation for which the replica was started.
    pub fence: Fence,
    pub phase: ReplicaPhase,
    /// Whether the replica's resource request is reserved on its node.
    #[serde(rename = "holds")]
    pub holds_resources: bool,
    /// Whether the replica's readiness probes succeed. Only meaningful if it has any
    /// ([`muster_model::PodSpec::decides_readiness`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serving: bool,
    /// Whether the replica's processes outlive a generation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub survivor: Survivor,
    /// The gang's current fence, if the replica has survived from an earlier generation. Its agent
    /// still identifies it by `fence`.
    #[serde(rename = "kept_for", default, skip_serializing_if = "Option::is_none")]
    pub adopted_fence: Option<Fence>,
    /// Set if the replica is an index of an array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<Box<IndexRun>>,
    /// The terms of a live index, if later indexes were admitted under others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admission: Option<Box<Admission>>,
}

/// Whether the processes of a replica outlive a generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Survivor {
    /// The processes stop with their generation.
    #[default]
    No,
    /// The processes are ordered to pause when another replica fails.
    Able,
    /// The processes have left one generation and not yet acknowledged the next. The replica's
    /// phase is `Ready`.
    Paused,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A node that has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's unique name.
    pub name: NodeName,
    /// The address at which other nodes reach this node's replicas, without brackets or port.
    pub address: String,
    /// The total resources available to replicas.
    pub capacity: Resources,
    /// The labels that its agent registered with; the next registration replaces them.
    pub labels: BTreeMap<String, String>,
    /// Operators' overrides of `labels`. `None` hides the agent's label. Registrations do not
    /// change them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub set_labels: BTreeMap<String, Option<String>>,
    /// When the node was cordoned; `None` if it is schedulable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cordoned: Option<Timestamp>,
    /// The node's taints, sorted by key and effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<NodeTaint>,
    /// The version of its agent.
    pub version: String,
    /// The random id of the agent's data directory, which distinguishes it from another machine
    /// with the same name. Empty in records that predate these ids.
    #[serde(default)]
    pub agent: String,
    /// Self-fencing timeout: the agent stops its replicas this long after the leader's last reply,
    /// unless it has confirmed that there is no leader. With `None`, the replicas may run
    /// indefinitely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut_off: Option<Millis>,
    /// The HOST:PORT at which the agent serves other agents, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty", rename = "witness")]
    pub peer_address: String,
    /// The address at which the agent watches replicas of other nodes. With `None`, the node
    /// neither watches nor is watched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watch_address: Option<muster_model::WatchAddress>,
    /// The sorted member addresses that the agent contacts to find a leader.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// How the node's devices are connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology: Option<Topology>,
    /// The latest bandwidth measurements that included this node, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub all_reduces: Vec<Measurement>,
    /// The faults that its agent has last reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<ActiveFault>,
    /// When it first registered.
    pub created: Timestamp,
    /// Whether its agent has a session.
    pub phase: NodePhase,
}

/// A taint of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTaint {
    pub taint: Taint,
    /// When the taint was added.
    pub added: Timestamp,
}

/// A member of the replicated coordinator. The consensus layer derives the set of voters from these
/// records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The HOST:PORT at which other members, agents and clients reach the member's gRPC API.
    pub address: String,
    /// The version of Muster that the member runs.
    pub version: String,
    /// When it was added.
    pub joined: Timestamp,
    pub phase: MemberPhase,
    /// The URL at which clients reach the member's gateway, without a trailing slash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
}

/// An authentication token. Its secret is never stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// SHA-256 of the token's purpose, id and secret.
    pub hash: [u8; 32],
    pub purpose: TokenPurpose,
    pub created: Timestamp,
    /// When the token expires; `None` if it never does.
    pub expires: Option<Timestamp>,
    /// Absent from join tokens, and from those of service accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<Holder>,
}

impl Token {
    pub fn has_expired(&self, now: Timestamp) -> bool {
        self.expires.is_some_and(|end| end <= now)
    }

    /// Returns what a user's token may be used for, or `None` for a join token.
    pub fn kind(&self) -> Option<CredentialKind> {
        match (&self.purpose, &self.holder) {
            (TokenPurpose::Join { .. }, _) => None,
            (TokenPurpose::User { .. }, Some(holder)) => Some(holder.kind),
            (TokenPurpose::User { .. }, None) => Some(CredentialKind::Api),
        }
    }

    /// Returns the roles that the token gives besides those of its user's role bindings.
    pub fn grants(&self) -> &[Grant] {
        match &self.purpose {
            TokenPurpose::Join { .. } => &[],
            TokenPurpose::User { grants } => grants,
        }
    }
}

/// An event of an [`Object`]. Consecutive identical events are merged and counted. Jobs use
/// [`muster_model::Event`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectEvent {
    /// The uid of the object.
    pub uid: Uid,
    pub severity: Severity,
    /// The machine-readable cause.
    pub reason: EventReason,
    /// The human-readable cause.
    pub message: String,
    /// When it first happened.
    pub first: Timestamp,
    /// When it last happened.
    pub last: Timestamp,
    /// How often it happened.
    pub count: u32,
}

/// An API object that is stored as it was submitted, such as a ConfigMap, a Secret or a runtime.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Object {
    pub uid: Uid,
    /// When it was created.
    pub created: Timestamp,
    /// Counts the updates of the object, excluding status updates.
    pub generation: u64,
    /// The object as JSON, without the fields that the server manages.
    pub json: String,
    /// Whether something such as a finalizer delays the object's deletion.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// When deletion was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleting: Option<Timestamp>,
    /// The parsed limits, if the object is a ResourceQuota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// The status written by the object's controller, as JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// The phase set by the object's controller, or empty. Owners list and count their dependents
    /// by phase.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub phase: String,
    /// Like [`Job::owner`]. Everything that the object's controller creates inherits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<UserName>,
    /// The stored form of a Secret's `json`, which is then only in memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<Box<Ciphertext>>,
}

impl Object {
    /// Whether the jobs that the object starts count as this user's.
    pub fn is_charged_to(&self, user: &UserName) -> bool {
        self.owner.as_ref().is_some_and(|owner| crate::charged_user(owner) == *user)
    }
}

/// The ConfigMap and Secret data of a gang. It is stored only while the gang is preparing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Contents {
    /// One element per referenced object.
    #[serde(rename = "of")]
    pub objects: Vec<Content>,
    /// The stored form of `objects` if one is a Secret. They are then only in memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<Box<Ciphertext>>,
}

/// What a token is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenPurpose {
    /// Lets machines join the cluster.
    Join {
        /// The role that they join with.
        role: JoinRole,
        /// The maximum number of machines.
        uses: u32,
        /// SHA-256 of the keys of the machines that have joined, so that a retry does not count
        /// again.
        used_by: Vec<[u8; 32]>,
    },
    /// Authenticates a user.
    User {
        /// The user's permissions.
        grants: Vec<Grant>,
    },
}

/// Revokes a subject's certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Certificates issued before this time are invalid.
    pub before: Timestamp,
}

/// Whether a member is being removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberPhase {
    /// The member belongs to the cluster: as a learner until it has caught up, then as a voter.
    Staying,
    /// The member is being removed. Its record is deleted once it has left the Raft configuration.
    Leaving,
}

/// Whether a node's agent can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodePhase {
    /// Its agent has a session.
    Ready { since: Timestamp },
    /// The agent's session ended and was not renewed within its lease. Its replicas may still be
    /// running.
    Unreachable { since: Timestamp },
}

/// The purpose of a timer. A job has at most one timer of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TimerKind {
    /// The job reaches its time limit.
    Deadline,
    /// `ttlSecondsAfterFinished`.
    TimeToLive,
    /// The end of a restart's delay.
    Backoff,
    /// The end of the grace period for the remaining ranks of a succeeded job.
    Drain,
    /// A `NoExecute` taint is no longer tolerated.
    Evict,
    /// A checkpoint is due, or ranks have not answered in time.
    Training,
    /// An elastic gang looks for room to grow.
    Resize,
    /// An index of an array may have reached its time limit or the end of its backoff.
    Array,
}

/// Identifies a timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TimerKey {
    /// The job that it belongs to.
    pub job: JobId,
    pub kind: TimerKind,
}

/// A durable timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timer {
    /// When it is due.
    pub at: Timestamp,
}

/// The outcome of a request, stored so that a retry gets the same reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestRecord {
    /// When the request was decided.
    pub at: Timestamp,
    /// The jobs that the request affected.
    pub jobs: Vec<JobId>,
    /// The member that the request affected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberId>,
}

/// Omits the contents, which may be secret.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { uid, created, generation, json, .. } = self;
        write!(f, "Object({uid}, {created:?}, {generation}, {} bytes)", json.len())
    }
}

impl Replica {
    /// Creates a replica that its agent has yet to prepare.
    pub(crate) fn assigned(role: RoleIndex, slot: Slot, fence: Fence) -> Self {
        let phase = ReplicaPhase::Assigned;
        let survivor = Survivor::No;
        Self {
            role,
            node: slot.node,
            shared_gpu: slot.shared_gpu,
            fence,
            phase,
            holds_resources: true,
            serving: false,
            survivor,
            adopted_fence: None,
            index: None,
            admission: None,
        }
    }

    pub fn slot(&self) -> Slot {
        Slot { node: self.node, shared_gpu: self.shared_gpu }
    }

    /// Returns the fence of the generation that the replica currently belongs to.
    pub fn current_fence(&self) -> Fence {
        self.adopted_fence.unwrap_or(self.fence)
    }
}

impl RoleTally {
    /// Returns the counter for a phase.
    pub(crate) fn slot(&mut self, phase: &ReplicaPhase) -> &mut u32 {
        match phase {
            ReplicaPhase::Assigned => &mut self.assigned,
            ReplicaPhase::Ready { .. } => &mut self.ready,
            ReplicaPhase::Running { .. } => &mut self.running,
            // A program that exits with 0 after a stop order has not finished its work.
            ReplicaPhase::Exited { exit, .. } if exit.after_stop => &mut self.stopped,
            ReplicaPhase::Exited { exit, .. } if exit.status.is_success() => &mut self.succeeded,
            ReplicaPhase::Exited { .. } => &mut self.failed,
        }
    }

    /// Returns the number of exited replicas.
    pub fn exited(&self) -> u32 {
        self.succeeded + self.failed + self.stopped
    }

    /// Returns the number of replicas.
    pub fn total(&self) -> u32 {
        self.assigned + self.ready + self.running + self.exited()
    }
}

impl Gang {
    /// The current fence.
    pub fn fence(&self) -> Fence {
        Fence { attempt: self.attempt, generation: self.generation }
    }

    /// Whether the gang has stopped and waits for the scheduler to find slots for some of its
    /// ranks.
    pub fn is_under_repair(&self) -> bool {
        matches!(self.phase, GangPhase::Backoff { .. }) && self.failure.is_none()
    }

    /// Whether the gang is ending its placement and will then release all its slots.
    pub fn is_releasing(&self) -> bool {
        match self.phase {
            GangPhase::Draining { .. }
            | GangPhase::Stopping { next: AfterStop::Release | AfterStop::Requeue } => true,
            GangPhase::Stopping { .. } => {
                self.preemption.as_ref().is_some_and(|preemption| preemption.ranks.is_empty())
            }
            _ => false,
        }
    }

    /// Whether the gang is stopping and will then release the slot of this rank.
    pub(crate) fn releases(&self, rank: Rank) -> bool {
        let gives_up = |preemption: &Preemption| preemption.ranks.binary_search(&rank).is_ok();
        self.is_releasing() || self.preemption.as_ref().is_some_and(gives_up)
    }

    /// Whether the gang is running below its desired size, and can restart to change that.
    pub(crate) fn may_grow(&self, spec: &GangSpec) -> bool {
        self.phase == GangPhase::Running
            && spec.size() < *spec.sizes().end()
            && self.paused == 0
            && self.tally.iter().all(|role| role.exited() == 0)
    }

    /// Returns a role's node rules under the gang's admission.
    pub(crate) fn node_rules(&self, role: &RoleSpec) -> NodeRules {
        admitted_rules(role, self.admission.as_ref())
    }

    /// Returns the terms under which a live replica holds its resources.
    pub fn admission_of<'a>(&'a self, replica: &'a Replica) -> Option<&'a Admission> {
        replica.admission.as_deref().or(self.admission.as_ref())
    }

    /// Whether every replica has ended.
    pub fn all_exited(&self) -> bool {
        self.tally.iter().all(|role| role.exited() == role.total())
    }

    /// Whether every replica has exited or paused.
    pub(crate) fn all_exited_or_paused(&self) -> bool {
        self.tally.iter().map(|role| role.total() - role.exited()).sum::<u32>() == self.paused
    }

    /// Whether every replica is prepared. With limited parallelism, replicas that have already
    /// succeeded count as prepared.
    pub fn all_ready(&self, spec: &GangSpec) -> bool {
        let done = |role: &RoleTally| if spec.parallelism.is_some() { role.succeeded } else { 0 };
        self.tally.iter().all(|role| role.ready + done(role) == role.total())
    }
}

impl Node {
    /// Returns the labels that selectors match: the agent's, with the operators' overrides applied.
    pub fn all_labels(&self) -> BTreeMap<String, String> {
        let mut labels = self.labels.clone();
        for (key, value) in &self.set_labels {
            match value {
                Some(value) => labels.insert(key.clone(), value.clone()),
                None => labels.remove(key),
            };
        }
        labels
    }

    /// Returns one label of [`Self::all_labels`].
    pub fn label(&self, key: &str) -> Option<&String> {
        self.set_labels.get(key).map_or_else(|| self.labels.get(key), Option::as_ref)
    }

    /// Returns why a role cannot use this node, regardless of free resources.
    pub fn obstacle(&self, rules: &NodeRules) -> Option<Obstacle> {
        if !self.phase.is_ready() {
            return Some(Obstacle::Unreachable);
        }
        if self.cordoned.is_some() {
            return Some(Obstacle::Cordoned);
        }
        let taints: Vec<Taint> =
            self.taints.iter().map(|node_taint| node_taint.taint.clone()).collect();
        let labels = self.all_labels();
        rules.obstacle(NodeFacts { name: &self.name, labels: &labels, taints: &taints })
    }
}

impl NodePhase {
    /// Whether the node can be used.
    pub fn is_ready(self) -> bool {
        matches!(self, Self::Ready { .. })
    }
}

/// Returns a role's node rules with the tolerations of the flavors that it was admitted to.
pub(crate) fn admitted_rules(role: &RoleSpec, admission: Option<&Admission>) -> NodeRules {
    let mut rules = role.pod.node_rules();
    if let Some(admission) = admission {
        rules.tolerations.extend_from_slice(&admission.tolerations);
    }
    rules
}

pub(crate) fn replica_id(job: JobId, rank: Rank) -> ReplicaId {
    ReplicaId { job, rank }
}

/// A key of the index by which request records are pruned, oldest first.
pub(crate) type RequestTime = (Timestamp, RequestId);
