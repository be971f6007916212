//! The typed records that the state is made of. Fields are added with a default and never
//! reused: a record written by an older version must still decode.

use std::collections::BTreeMap;
use std::fmt;

use muster_model::all_reduce::Measurement;
use muster_model::{
    Attempt, Conditions, Content, EventId, EventReason, ExitStatus, Fence, GangPhase, GangSpec,
    Generation, Grant, JobId, JobKey, JobPhase, JoinRole, MemberId, Millis, NodeFacts, NodeId,
    NodeName, NodeRules, Obstacle, Peer, Progress, Rank, ReplicaId, ReplicaPhase, RequestId,
    Resources, RoleIndex, Severity, Taint, Timestamp, Topology, Uid,
};
use serde::{Deserialize, Serialize};

use crate::level::Level;
use crate::quota::Quota;

/// Counters and facts of the cluster. There is one.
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
    /// What every member can read.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The latest time that any command carried; time never goes back in the state.
    pub now: Timestamp,
}

/// A job as it was submitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// Its id.
    pub id: JobId,
    /// Its uid.
    pub uid: Uid,
    /// Its kind, namespace and name.
    pub key: JobKey,
    /// When it was created.
    pub created: Timestamp,
    /// The manifest as stored, JSON.
    pub manifest: String,
    /// Who has set which field of it: `metadata.managedFields` in JSON, or nothing.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub managed: String,
    /// Counts the changes of the manifest's spec (`metadata.generation`).
    pub spec_generation: u64,
    /// What the manifest means.
    pub gang: GangSpec,
    /// See [`muster_model::LaunchSpec::submit_dir`].
    pub submit_dir: Option<String>,
    /// Whether another controller manages it (`managedBy`): it is stored and never acted on.
    pub external: bool,
    /// When its deletion was asked for; it goes once its gang holds nothing, and nothing holds it.
    pub deleting: Option<Timestamp>,
    /// Whether a finalizer holds it: then it stays, without its gang, until that lets go.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
}

/// A job's progress as its owner sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobStatus {
    /// Where the job is.
    pub phase: JobPhase,
    /// Its conditions.
    pub conditions: Conditions,
    /// When its gang was first placed since it was created or resumed.
    pub started: Option<Timestamp>,
    /// When it ended.
    pub completed: Option<Timestamp>,
    /// How often the gang was restarted after a failure.
    pub restarts: u32,
    /// How many failures came in a row without a stable run between them.
    pub streak: u32,
    /// How many of those the program itself caused.
    pub program_streak: u32,
    /// The last generations that have failed, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<FailedGeneration>,
    /// What its program last said of its progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
}

/// A job's gang: the machine that drives its agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gang {
    /// The current placement.
    pub attempt: Attempt,
    /// The current generation.
    pub generation: Generation,
    /// Where the gang is.
    pub phase: GangPhase,
    /// Since when it is there.
    pub since: Timestamp,
    /// When the current generation opened.
    pub opened: Option<Timestamp>,
    /// What the ranks of the current generation find each other through.
    pub rendezvous: Option<OpenRendezvous>,
    /// How many replicas of each role are where; in the order of roles.
    pub tally: Vec<RoleTally>,
    /// The failure that the current generation ended with, until it is judged.
    pub failure: Option<Failure>,
    /// How long its ranks have between SIGTERM and SIGKILL while it is evicted, where an operator has said so. Otherwise
    /// the pod templates say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace: Option<Millis>,
    /// Whether its nodes still have to pass a preflight.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unchecked: bool,
    /// How many of its replicas are [`Survivor::Paused`].
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: u32,
}

/// The addresses of an open generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenRendezvous {
    /// The address of rank 0's node.
    pub leader_address: String,
    /// The rendezvous store's port there.
    pub store_port: Option<u16>,
    /// A port there that the program may bind.
    pub free_port: Option<u16>,
    /// Where all replicas are, by role and index; empty for a big gang whose templates do not ask.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<Vec<Peer>>,
}

/// How many replicas of a role are in which phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RoleTally {
    /// Being prepared.
    pub assigned: u32,
    /// Prepared.
    pub ready: u32,
    /// Running.
    pub running: u32,
    /// Ended well, and by themselves.
    pub succeeded: u32,
    /// Ended badly by themselves.
    pub failed: u32,
    /// Ended because they were told to, however.
    pub stopped: u32,
}

/// Why a generation ended before its job did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The rank that is blamed: the first that failed, unless it has only noticed the end of a later one.
    pub rank: Rank,
    /// How it ended.
    pub status: ExitStatus,
    /// How many ranks failed by themselves, the blamed one included.
    pub count: u32,
    /// The beginning of what the blamed rank said at its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// A generation that has ended with a failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedGeneration {
    /// Which.
    pub generation: Generation,
    /// The rank that is blamed.
    pub rank: Rank,
    /// What happened, in a sentence.
    pub cause: String,
    /// See [`Failure::message`].
    pub message: Option<String>,
    /// When.
    pub at: Timestamp,
    /// How long it ran, if it was started.
    pub lasted: Option<Millis>,
}

/// One replica of a gang.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Its role.
    pub role: RoleIndex,
    /// Its node.
    pub node: NodeId,
    /// The placement and generation for which it was started.
    pub fence: Fence,
    /// Where it is.
    pub phase: ReplicaPhase,
    /// Whether what it asks for is reserved on its node.
    pub holds: bool,
    /// Whether its readiness probes say that it is ready for others. It has to have some
    /// ([`muster_model::PodSpec::decides_readiness`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serving: bool,
    /// Whether its processes outlive a generation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub survivor: Survivor,
    /// The gang's fence, if the replica has outlived its own. Its agent goes on knowing it by that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_for: Option<Fence>,
}

/// Whether the processes of a replica outlive a generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Survivor {
    /// They are stopped.
    #[default]
    No,
    /// They are asked to pause when another replica fails.
    Able,
    /// They have left one generation and not yet acknowledged the next. The replica is ready.
    Paused,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// A node that has registered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its unique name.
    pub name: NodeName,
    /// The address at which its replicas can be reached from other nodes, bare.
    pub address: String,
    /// What its replicas may use together.
    pub capacity: Resources,
    /// The labels that its agent registered with; the next registration replaces them.
    pub labels: BTreeMap<String, String>,
    /// What operators have set over those: a value, or nothing to hide the agent's label. Registrations leave it alone.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub set_labels: BTreeMap<String, Option<String>>,
    /// Since when an operator keeps new gangs away; `None`: they are welcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cordoned: Option<Timestamp>,
    /// Its taints, in the order of keys and effects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub taints: Vec<NodeTaint>,
    /// The version of its agent.
    pub version: String,
    /// The id that its agent drew when its data directory was made: what tells it from another machine of the same
    /// name. Empty in a record of before there were such ids.
    #[serde(default)]
    pub agent: String,
    /// So long after the last word of a leader its agent has stopped everything there, unless it is sure that nobody leads.
    /// `None`: it promises nothing, and what it ran may run for ever.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cut_off: Option<Millis>,
    /// Where its agent answers other agents, as HOST:PORT; empty when it does not.
    #[serde(default, skip_serializing_if = "String::is_empty", rename = "witness")]
    pub peer_address: String,
    /// The addresses of members that its agent would ask for a leader, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    /// How its devices are connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology: Option<Topology>,
    /// The latest checks that it took part in, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub all_reduces: Vec<Measurement>,
    /// When it first registered.
    pub created: Timestamp,
    /// Whether its agent has a session.
    pub phase: NodePhase,
}

/// A taint of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTaint {
    /// The taint.
    pub taint: Taint,
    /// Since when.
    pub added: Timestamp,
}

/// A member of the replicated coordinator. Who votes is consensus' own business and follows from these records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Where its gRPC API can be reached by the others, by agents and by clients, as HOST:PORT.
    pub address: String,
    /// The version of its program.
    pub version: String,
    /// When it was added.
    pub joined: Timestamp,
    /// Whether it shall stay.
    pub phase: MemberPhase,
}

/// A token that somebody may be let in with. The secret itself is nowhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// SHA-256 of what it is for, its id and its secret.
    pub hash: [u8; 32],
    /// What it is for.
    pub purpose: TokenPurpose,
    /// When it was made.
    pub created: Timestamp,
    /// Until when it counts; none: for ever.
    pub expires: Option<Timestamp>,
}

/// An event of a resource. Equal events in a row are counted, not repeated. Jobs have [`muster_model::Event`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectEvent {
    /// The uid of the resource.
    pub uid: Uid,
    /// How much it matters.
    pub severity: Severity,
    /// Its cause.
    pub reason: EventReason,
    /// Its cause as a sentence.
    pub message: String,
    /// When it first happened.
    pub first: Timestamp,
    /// When it last happened.
    pub last: Timestamp,
    /// How often it happened.
    pub count: u32,
}

/// An object that is kept as it was sent: a config map, a secret, a runtime.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// Its uid.
    pub uid: Uid,
    /// When it was created.
    pub created: Timestamp,
    /// Counts the changes of what it says.
    pub generation: u64,
    /// The object in JSON, without what only a server writes.
    pub json: String,
    /// Whether something holds it, such as a finalizer: it is gone only once nothing does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// Since when it is being deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleting: Option<Timestamp>,
    /// What it allows in its namespace, if it is a quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<Quota>,
    /// What a controller makes of it, in JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// Where it stands, in a word of its controller: its owner finds and counts it by that. Empty: nobody has said.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub phase: String,
}

impl Object {
    /// Parses the object's `spec` field. Returns `None` if it is missing or is not a `T`.
    #[must_use]
    pub fn spec<T: serde::de::DeserializeOwned>(&self) -> Option<T> {
        #[derive(Deserialize)]
        struct Manifest<T> {
            spec: T,
        }
        serde_json::from_str::<Manifest<T>>(&self.json).ok().map(|manifest| manifest.spec)
    }
}

/// What the replicas of a gang take from ConfigMaps and Secrets. Only while they prepare.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    /// One for each object.
    pub of: Vec<Content>,
}

/// What a token is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenPurpose {
    /// A machine may join with it.
    Join {
        /// As what.
        role: JoinRole,
        /// How many machines.
        uses: u32,
        /// SHA-256 of the keys of those that have: one whose answer was lost asks again.
        used_by: Vec<[u8; 32]>,
    },
    /// It is a user.
    User {
        /// What the user may do.
        grants: Vec<Grant>,
    },
}

/// A subject's certificates that were made before do not count any more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    /// Before when.
    pub before: Timestamp,
}

/// Whether a member shall stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberPhase {
    /// It belongs to the cluster: without a vote until it has caught up, then with one.
    Staying,
    /// It is on its way out; the record goes once it has neither vote nor log.
    Leaving,
}

/// Whether a node's agent can be reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodePhase {
    /// Its agent has a session.
    Ready {
        /// Since when.
        since: Timestamp,
    },
    /// Its agent's session ended and was not renewed within its lease. What it ran may still run.
    Unreachable {
        /// Since when.
        since: Timestamp,
    },
}

/// What a timer is for. One of each kind per job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum TimerKind {
    /// `activeDeadlineSeconds`.
    Deadline,
    /// `ttlSecondsAfterFinished`.
    TimeToLive,
    /// The end of a restart's delay.
    Backoff,
    /// The end of the time that leftover ranks of a succeeded job have.
    Drain,
    /// A `NoExecute` taint is no longer tolerated.
    Evict,
    /// A checkpoint is due, or ranks have not answered in time.
    Training,
    /// An elastic gang looks for room to grow.
    Resize,
}

/// A timer's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TimerKey {
    /// The job that it belongs to.
    pub job: JobId,
    /// What it is for.
    pub kind: TimerKind,
}

/// A durable timer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timer {
    /// When it is due.
    pub at: Timestamp,
}

/// What became of a request, so that its retry is answered alike.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestRecord {
    /// When it was decided.
    pub at: Timestamp,
    /// The jobs that it was about.
    pub jobs: Vec<JobId>,
    /// The member that it was about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberId>,
}

/// Without what it says, which may be a secret.
impl fmt::Debug for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { uid, created, generation, json, .. } = self;
        write!(f, "Object({uid}, {created:?}, {generation}, {} bytes)", json.len())
    }
}

impl Replica {
    /// One that its agent is yet to prepare.
    pub(crate) fn assigned(role: RoleIndex, node: NodeId, fence: Fence) -> Self {
        let (phase, survivor) = (ReplicaPhase::Assigned, Survivor::No);
        Self { role, node, fence, phase, holds: true, serving: false, survivor, kept_for: None }
    }

    /// The placement and generation that it is part of.
    #[must_use]
    pub fn current_fence(&self) -> Fence {
        self.kept_for.unwrap_or(self.fence)
    }
}

impl RoleTally {
    /// The counter that a phase belongs to.
    pub(crate) fn slot(&mut self, phase: &ReplicaPhase) -> &mut u32 {
        match phase {
            ReplicaPhase::Assigned => &mut self.assigned,
            ReplicaPhase::Ready { .. } => &mut self.ready,
            ReplicaPhase::Running { .. } => &mut self.running,
            // A program that ends with 0 because it was told to stop has not finished its work.
            ReplicaPhase::Exited { exit, .. } if exit.after_stop => &mut self.stopped,
            ReplicaPhase::Exited { exit, .. } if exit.status.is_success() => &mut self.succeeded,
            ReplicaPhase::Exited { .. } => &mut self.failed,
        }
    }

    /// How many have ended.
    #[must_use]
    pub fn exited(&self) -> u32 {
        self.succeeded + self.failed + self.stopped
    }

    /// How many there are.
    #[must_use]
    pub fn total(&self) -> u32 {
        self.assigned + self.ready + self.running + self.exited()
    }
}

impl Gang {
    /// The current fence.
    #[must_use]
    pub fn fence(&self) -> Fence {
        Fence { attempt: self.attempt, generation: self.generation }
    }

    /// Whether every replica has ended.
    #[must_use]
    pub fn all_exited(&self) -> bool {
        self.tally.iter().all(|role| role.exited() == role.total())
    }

    /// Whether every replica has ended or paused.
    pub(crate) fn all_left(&self) -> bool {
        self.tally.iter().map(|role| role.total() - role.exited()).sum::<u32>() == self.paused
    }

    /// Whether every replica is prepared; those that keep their success from an earlier generation need not be.
    #[must_use]
    pub fn all_ready(&self, spec: &GangSpec) -> bool {
        let done = |role: &RoleTally| if spec.at_a_time.is_some() { role.succeeded } else { 0 };
        self.tally.iter().all(|role| role.ready + done(role) == role.total())
    }
}

impl Node {
    /// The labels that selectors see: the agent's, with what operators have set over them.
    #[must_use]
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

    /// One of those labels.
    #[must_use]
    pub fn label(&self, key: &str) -> Option<&String> {
        self.set_labels.get(key).map_or_else(|| self.labels.get(key), Option::as_ref)
    }

    /// What keeps a role off the node, whatever is free there.
    #[must_use]
    pub fn obstacle(&self, rules: &NodeRules) -> Option<Obstacle> {
        if !self.phase.is_ready() {
            return Some(Obstacle::Unreachable);
        }
        if self.cordoned.is_some() {
            return Some(Obstacle::Cordoned);
        }
        let taints: Vec<Taint> = self.taints.iter().map(|mark| mark.taint.clone()).collect();
        let labels = self.all_labels();
        rules.obstacle(NodeFacts { name: &self.name, labels: &labels, taints: &taints })
    }
}

impl NodePhase {
    /// Whether the node can be used.
    #[must_use]
    pub fn is_ready(self) -> bool {
        matches!(self, Self::Ready { .. })
    }
}

/// The id of a replica from its job and rank.
pub(crate) fn replica_id(job: JobId, rank: Rank) -> ReplicaId {
    ReplicaId { job, rank }
}

/// Requests are pruned in the order of their times.
pub(crate) type RequestTime = (Timestamp, RequestId);
