//! Commands, the only inputs of the state machine. They carry the current time and any random
//! values.

mod constructors;

use std::collections::BTreeMap;
use std::fmt;

use muster_model::all_reduce::Measurement;
use muster_model::curves::CurveReport;
use muster_model::routes::Routing;
use muster_model::{
    Action, CheckpointId, EventReason, Exit, Fence, GangSpec, JobId, JobKey, JoinRole, MemberId,
    Metric, Millis, NodeFault, NodeId, NodeName, ObjectKey, Progress, RankSet, Reason, ReplicaId,
    RequestId, Resources, Severity, StepOutputs, TaintChange, Timestamp, TokenId, Topology,
    TrainingReport, Uid, UserName,
};

use crate::change::Changes;
use crate::data::DataCommand;
use crate::encryption::EncryptionCommand;
use crate::owners::Owned;
use crate::people::PersonCommand;
use crate::quorum::Quorum;
use crate::quota::Quota;
use crate::record::TokenPurpose;
use crate::routes::{AnnounceGateway, Scale};
use crate::run_time::TimeExtension;
use crate::table::Index;

/// A request or an observation that may change the state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// The id of the client's request, used to deduplicate retries.
    pub request: Option<RequestId>,
    /// The time of the command, by the leader's clock.
    pub at: Timestamp,
    pub body: Body,
}

/// The operation of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// Atomically creates or updates jobs and the objects that they refer to.
    Apply(Vec<Apply>),
    /// Deletes a job.
    DeleteJob(DeleteJob),
    /// Frees the name of a job that has stopped, and keeps the job as an earlier run.
    KeepRun(JobId),
    /// Cancels indexes of an array.
    CancelIndexes(CancelIndexes),
    /// Extends the time limit of a job, or of each index of an array.
    ExtendTimeLimit(ExtendTimeLimit),
    /// Applies an action that the scheduler has proposed.
    Schedule(Box<Action>),
    /// An agent reports changes of its replicas.
    ReportReplicas(ReportReplicas),
    /// The leader has compared the reports of a gang's ranks.
    Judge(Box<crate::Judgement>),
    /// A job with `hang-after` has run for that long without an observed training.
    WarnUnobserved(JobId),
    /// A job with auto-resume makes optimizer steps, although no process has joined.
    WarnNotAutoResumed(JobId),
    /// A Trainer or Lightning script has started again before the step that it had reached.
    WarnLostSteps { job: JobId, reached: u64, restarted_at: u64 },
    /// An agent opened a session.
    RegisterNode(RegisterNode),
    /// An agent has learned the addresses of the members.
    NodeMembers(NodeMembers),
    /// An agent's lease has expired.
    NodeUnreachable(NodeUnreachable),
    /// An unreachable agent's self-fencing timeout has passed, so its replicas of some jobs have
    /// stopped.
    CutOff(CutOff),
    /// An operator confirms that a node will not return and that nothing runs on it.
    RemoveNode(RemoveNode),
    /// An operator cordons or uncordons a node.
    CordonNode(CordonNode),
    /// An operator sets labels of a node.
    LabelNode(LabelNode),
    /// An operator taints a node.
    TaintNode(TaintNode),
    /// Records the code of a job.
    RecordCode(Box<crate::RecordCode>),
    /// A user marks a run, or gives it a note.
    MarkRun(Box<crate::MarkRun>),
    /// Evicts a gang from a node that is being drained.
    EvictGang(EvictGang),
    /// Ends a job that waits only for replicas which have been idle for [`crate::IDLE_LIMIT`].
    StopIdle(JobId, Fence),
    /// An existing member announces its address and version.
    AnnounceMember(AnnounceMember),
    /// Adds a member to the coordinator.
    AddMember(AddMember),
    /// Starts the removal of a member.
    RemoveMember(RemoveMember),
    /// A leaving member has been removed from the Raft configuration.
    MemberLeft(MemberLeft),
    /// Creates a token.
    CreateToken(CreateToken),
    /// Removes a token.
    RemoveToken(RemoveToken),
    /// A machine uses a token to join.
    UseToken(UseToken),
    /// Adds, changes or removes a person, or issues a credential.
    Person(Box<PersonCommand>),
    /// Revokes a subject's certificates.
    Revoke(Revoke),
    /// Creates or updates an API object.
    PutObject(PutObject),
    /// Deletes an API object.
    DeleteObject(DeleteObject),
    /// Updates the status of an API object.
    PutStatus(PutStatus),
    /// Applies the result of a controller's reconciliation of an object.
    Reconcile(Box<Reconcile>),
    /// Garbage-collects jobs and objects whose owners are all gone.
    Collect(Collect),
    /// Deletes jobs and objects regardless of their owners. Ignores those that are gone or already
    /// being deleted.
    DeleteAll(Vec<Owned>),
    /// The preflight check of a gang's nodes has finished.
    PreflightFinished(PreflightFinished),
    /// An all-reduce has measured the bandwidth between nodes.
    NodesMeasured(NodesMeasured),
    /// An agent reports how its node's devices are connected.
    NodeTopology(NodeTopology),
    /// An agent reports all faults of its node.
    NodeFaults(NodeFaults),
    /// A lighthouse, torchft's quorum service, has found a new quorum.
    ChangeQuorum(ChangeQuorum),
    /// Requests an immediate checkpoint of a job.
    RequestCheckpoint(JobId),
    /// Removes checkpoints from a job's records.
    RemoveCheckpoints(RemoveCheckpoints),
    /// Moves a pin to one of a job's checkpoints, or removes it.
    PinCheckpoint(PinCheckpoint),
    /// The autoscaler changes the number of a backend's replicas.
    Scale(Scale),
    /// A member announces the URL of its gateway.
    AnnounceGateway(AnnounceGateway),
    /// Moves jobs that have ended into the archive. Ignores other jobs.
    ArchiveJobs(Vec<JobId>),
    /// Deletes jobs and objects whose retention period has passed.
    Expire(Expire),
    /// Prepares the state of a backup for a new cluster.
    Restore(Restore),
    /// Gives no namespace this account id or a lower one, because a node has files of it.
    SkipAccounts(u32),
    /// Sets cluster time, forwards or backwards. Records keep their times.
    SetTime(Timestamp),
    /// Records, moves or deletes data on nodes.
    Data(Box<DataCommand>),
    /// Changes how Secrets are encrypted.
    Encryption(EncryptionCommand),
    /// Fires the timers that are due.
    Tick,
    /// Converts some records of earlier releases. See [`crate::State::needs_migration`].
    Migrate,
}

/// The operation for one manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Apply {
    /// Creates a job.
    Create(Box<CreateJob>),
    /// Like [`Body::KeepRun`], for the job whose name a following `Create` takes.
    KeepRun(JobId),
    /// Updates an existing job.
    Update(Box<UpdateJob>),
    /// Creates or updates an API object.
    PutObject(Box<PutObject>),
}

/// See [`Apply::Create`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateJob {
    /// The job's kind, namespace and name.
    pub key: JobKey,
    /// The job's uid, generated by the leader.
    pub uid: Uid,
    /// The manifest as stored.
    pub manifest: String,
    /// See [`crate::Job::managed`].
    pub managed: String,
    /// The gang that the manifest describes.
    pub gang: GangSpec,
    /// See [`Job::runtime`](crate::Job::runtime).
    pub runtime: Option<String>,
    /// See [`muster_model::LaunchSpec::submit_dir`].
    pub submit_dir: Option<String>,
    /// Whether another controller manages the job.
    pub external: bool,
    /// See [`crate::Job::held`].
    pub held: bool,
    /// Warnings from admission, which are recorded as events.
    pub warnings: Vec<String>,
    /// See [`crate::Job::owner`]. Ignored in a [`Step`], whose jobs inherit their owner.
    pub owner: Option<UserName>,
}

/// See [`Apply::Update`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateJob {
    pub key: JobKey,
    /// The resource version that the update is based on. The update is refused if the job has
    /// changed since.
    pub based_on: Index,
    /// The new manifest.
    pub manifest: String,
    /// See [`crate::Job::managed`]. `None` keeps the current value.
    pub managed: Option<String>,
    /// The gang that the new manifest describes.
    pub gang: GangSpec,
    /// Whether `spec` has changed, as opposed to metadata only.
    pub spec_changed: bool,
    /// Whether a job that has ended runs again. It keeps its uid and its checkpoints.
    pub reopens: bool,
    /// The new [`crate::Job::owner`]. `None` keeps the current one.
    pub owner: Option<UserName>,
    /// See [`crate::Job::held`].
    pub held: bool,
}

/// See [`Body::PutStatus`].
#[derive(Clone, PartialEq, Eq)]
pub struct PutStatus {
    pub key: ObjectKey,
    /// The resource version that the update is based on.
    pub based_on: Index,
    /// The status in JSON.
    pub status: String,
}

/// See [`Body::Reconcile`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reconcile {
    pub object: ObjectKey,
    pub uid: Uid,
    /// The resource version that the controller read.
    pub based_on: Index,
    pub step: Step,
}

/// The actions that a controller takes for an object. They are applied atomically.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Step {
    /// Jobs to create.
    pub create: Vec<CreateJob>,
    /// Jobs to change.
    pub update: Vec<UpdateJob>,
    /// Objects to create or update.
    pub put: Vec<PutOwned>,
    /// Jobs and objects to delete. Those that are gone or already being deleted are ignored.
    pub delete: Vec<Owned>,
    /// Jobs that are no longer needed. They are stopped, and [expire](crate::State::expired_at).
    pub retire: Vec<JobId>,
    /// Jobs to end as failed, which keeps their logs. Those that have ended or are gone are
    /// ignored.
    pub fail: Vec<FailJob>,
    /// The new status of the object in JSON, if it has one.
    pub status: Option<String>,
    /// See [`crate::Object::phase`]; written with the status.
    pub phase: String,
    /// What the gateway is to serve for the object. `None` keeps what is published.
    pub routing: Option<Routing>,
    /// Events to record on the object.
    pub events: Vec<Notice>,
    /// Events to record on jobs. Jobs that are gone are ignored.
    pub job_events: Vec<JobNotice>,
    /// Whether to finish the object's deletion, because all its dependents are gone.
    pub release: bool,
}

/// See [`Step::job_events`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobNotice {
    pub job: JobId,
    pub notice: Notice,
}

/// See [`Step::fail`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailJob {
    pub job: JobId,
    /// The message of the job's `Failed` condition.
    pub message: String,
}

/// See [`Step::put`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PutOwned {
    pub object: PutObject,
    /// See [`crate::Object::status`]. `None` keeps the current value.
    pub status: Option<String>,
}

/// An event to record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub severity: Severity,
    /// The machine-readable cause.
    pub reason: EventReason,
    /// The human-readable cause.
    pub message: String,
}

/// See [`Body::Collect`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collect {
    /// Each orphan, with the uids of its former owners.
    pub orphans: Vec<(Owned, Vec<Uid>)>,
}

/// See [`Body::Expire`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expire {
    pub targets: Vec<Owned>,
    /// Targets that have changed after this index are kept, because they may be running again.
    pub unchanged_since: Index,
}

/// See [`Body::DeleteJob`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteJob {
    pub key: JobKey,
    /// Precondition: the job must have this uid.
    pub uid: Option<Uid>,
    /// Precondition: the job must not have changed after this index.
    pub unchanged_since: Option<Index>,
    /// Overrides the termination grace period of the job's replicas.
    pub grace: Option<Millis>,
}

/// See [`Body::CancelIndexes`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelIndexes {
    pub job: JobId,
    /// Those that have already ended are ignored.
    pub ranks: RankSet,
    /// Overrides the termination grace period of the indexes.
    pub grace: Option<Millis>,
}

/// See [`Body::ExtendTimeLimit`]. The API server has already checked the limits of the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExtendTimeLimit {
    pub job: JobId,
    /// Precondition: the job's present extension.
    pub based_on: TimeExtension,
    /// The new limit of the running time over all placements.
    pub total: Millis,
    /// Whether an admin allows `total` beyond the maximum of the queue.
    pub is_granted: bool,
}

/// See [`Body::PreflightFinished`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PreflightFinished {
    /// The gang's job.
    pub job: JobId,
    /// The attempt and generation that the check ran for.
    pub fence: Fence,
    pub outcome: Preflight,
    /// The measurements or errors behind the outcome.
    pub message: String,
}

/// The outcome of a preflight check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Preflight {
    /// The all-reduce passed.
    Passed,
    /// The check failed or did not run, and no node could be identified as the cause.
    Inconclusive,
    /// These nodes caused the check to fail.
    Bad(Vec<NodeId>),
    /// The nodes computed wrong sums, and no node could be identified as the cause.
    WrongSums,
}

/// See [`Body::NodesMeasured`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodesMeasured {
    /// The nodes that took part.
    pub nodes: Vec<NodeId>,
    pub measurement: Measurement,
}

/// See [`Body::NodeFaults`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeFaults {
    pub node: NodeId,
    pub faults: Vec<NodeFault>,
}

/// See [`Body::NodeTopology`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTopology {
    pub node: NodeId,
    pub topology: Topology,
}

/// See [`Body::ChangeQuorum`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeQuorum {
    /// The lighthouse, as `NAMESPACE/NAME`.
    pub lighthouse: String,
    /// The new quorum. Its id is [`crate::State::next_quorum_id`] of the state that it was computed
    /// from.
    pub quorum: Quorum,
}

/// See [`Body::RemoveCheckpoints`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveCheckpoints {
    pub job: JobId,
    pub checkpoints: Vec<CheckpointId>,
}

/// See [`Body::PinCheckpoint`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PinCheckpoint {
    pub job: JobId,
    pub name: String,
    /// `None` removes the pin.
    pub checkpoint: Option<CheckpointId>,
}

/// See [`Body::ReportReplicas`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportReplicas {
    /// The node that reports; a report about another node's replica is dropped.
    pub node: NodeId,
    /// The reports, in chronological order.
    pub reports: Vec<ReplicaReport>,
}

/// An agent's report about one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaReport {
    pub id: ReplicaId,
    /// The fence of the order that started the replica.
    pub fence: Fence,
    pub change: Reported,
}

/// A change of a replica, as reported by its agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reported {
    /// The replica is prepared.
    Ready {
        /// The rendezvous store's port, if this replica hosts the store.
        store_port: Option<u16>,
        /// A port that is reserved for the program, if it needs one.
        free_port: Option<u16>,
    },
    /// The replica is prepared, with these downloads.
    ReadyWithDownloads {
        store_port: Option<u16>,
        free_port: Option<u16>,
        pins: muster_model::downloads::DownloadPins,
    },
    /// The replica's process is running.
    Running,
    /// The replica has exited.
    Exited(Exit),
    /// The replica has exited, and one of its GPUs has this fault.
    ExitedWithFault { exit: Exit, fault: String },
    /// One of the replica's GPUs still works, but has to be vacated because of this fault.
    Drain(String),
    /// The result of the replica's readiness probes. A replica is not ready until they succeed.
    Serving(bool),
    /// The replica's readiness probes succeed, and it has loaded these models.
    ServingModels(Vec<muster_model::ModelPin>),
    /// The program's latest progress report. Agents forward these periodically and may skip some.
    Progress(Progress),
    /// All metrics that the program has produced.
    Metrics(Vec<Metric>),
    /// The summary of the curves that the replica has recorded.
    Curves(CurveReport),
    /// The packages with which the replica is about to be ready.
    Packages(muster_model::package_pins::PackagePins),
    /// The software that the replica has found.
    Software(Box<muster_model::run_record::Software>),
    /// What the replica has read and written in the user's folder.
    Run(Box<crate::ObservedRun>),
    /// The replica's outputs as a step of a pipeline.
    Outputs(StepOutputs),
    /// The state of the replica's training processes.
    Training(Box<TrainingReport>),
    /// A warning for the job's owner.
    Notice(String),
}

/// See [`Body::RegisterNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterNode {
    pub name: NodeName,
    /// See [`crate::Node::address`].
    pub address: String,
    pub capacity: Resources,
    pub labels: BTreeMap<String, String>,
    /// The agent's version.
    pub version: String,
    /// See [`crate::Node::agent`].
    pub agent: String,
    /// See [`crate::Node::cut_off`].
    pub cut_off: Option<Millis>,
    /// See [`crate::Node::peer_address`].
    pub peer_address: String,
    /// See [`crate::Node::watch_address`].
    pub watch_address: Option<muster_model::WatchAddress>,
    /// See [`crate::Node::members`].
    pub members: Vec<String>,
}

/// See [`Body::NodeMembers`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMembers {
    pub node: NodeId,
    /// See [`crate::Node::members`].
    pub members: Vec<String>,
}

/// See [`Body::NodeUnreachable`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeUnreachable {
    pub node: NodeId,
}

/// See [`Body::CutOff`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CutOff {
    pub node: NodeId,
    /// When the node became unreachable. The command is ignored if the node has reconnected since.
    pub since: Timestamp,
    /// The jobs whose replicas on the node have stopped.
    pub jobs: Vec<JobId>,
}

/// See [`Body::RemoveNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveNode {
    pub name: String,
}

/// See [`Body::CordonNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CordonNode {
    pub name: String,
    /// `true` cordons the node, `false` uncordons it.
    pub cordon: bool,
}

/// See [`Body::LabelNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabelNode {
    pub name: String,
    /// The new values. `None` removes a label.
    pub labels: BTreeMap<String, Option<String>>,
    /// Whether to replace existing values instead of refusing the command.
    pub overwrite: bool,
}

/// See [`Body::TaintNode`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaintNode {
    pub name: String,
    /// The changes, which are applied atomically.
    pub changes: Vec<TaintChange>,
    /// Whether to replace existing values instead of refusing the command.
    pub overwrite: bool,
}

/// See [`Body::EvictGang`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EvictGang {
    /// The gang's job.
    pub job: JobId,
    /// The name of the node that is drained.
    pub node: String,
    /// See [`crate::Gang::stop_grace`].
    pub grace: Option<Millis>,
    /// Whether to evict the gang even if its `restartPolicy` is `Never`.
    pub force: bool,
}

/// See [`Body::AnnounceMember`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnounceMember {
    pub id: MemberId,
    /// See [`crate::Member::address`].
    pub address: String,
    /// See [`crate::Member::version`].
    pub version: String,
}

/// See [`Body::AddMember`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddMember {
    /// See [`crate::Member::address`].
    pub address: String,
    /// See [`crate::Member::version`].
    pub version: String,
}

/// See [`Body::RemoveMember`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveMember {
    pub id: MemberId,
}

/// See [`Body::CreateToken`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateToken {
    pub id: TokenId,
    /// See [`crate::Token::hash`].
    pub hash: [u8; 32],
    pub purpose: TokenPurpose,
    /// How long the token is valid. `None` means that it never expires.
    pub ttl: Option<Millis>,
}

/// See [`Body::RemoveToken`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoveToken {
    pub id: TokenId,
}

/// See [`Body::UseToken`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UseToken {
    pub id: TokenId,
    /// The hash of the secret that the machine presented.
    pub hash: [u8; 32],
    /// The role that the machine requests.
    pub role: JoinRole,
    /// SHA-256 of the machine's public key.
    pub key: [u8; 32],
}

/// See [`Body::Restore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restore {
    /// When the backup was taken.
    pub taken: Timestamp,
    /// The highest epoch that the cluster is known to have had, which the new one must exceed.
    pub after_epoch: u64,
}

/// See [`Body::Revoke`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Revoke {
    /// The subject as written in its certificates, such as `agent/<node>/<agent>`.
    pub subject: String,
    /// The leader's wall clock, which dates certificates and may be ahead of cluster time.
    pub clock: Timestamp,
}

/// See [`Body::PutObject`].
#[derive(Clone, PartialEq, Eq)]
pub struct PutObject {
    pub key: ObjectKey,
    /// The resource version that the update is based on. `None` means that the object must not
    /// exist yet.
    pub based_on: Option<Index>,
    /// The uid to use if the object is created, generated by the leader.
    pub uid: Uid,
    /// See [`crate::Object::json`].
    pub json: String,
    /// See [`crate::Object::held`].
    pub held: bool,
    /// See [`crate::Object::quota`].
    pub quota: Option<Quota>,
    /// The new [`crate::Object::owner`]. `None` keeps the current one. Ignored in a [`Step`], whose
    /// new objects inherit their owner.
    pub owner: Option<UserName>,
}

impl fmt::Debug for PutStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, based_on, status } = self;
        write!(f, "PutStatus({key}, {based_on:?}, {} bytes)", status.len())
    }
}

/// Omits the contents, which may be secret.
impl fmt::Debug for PutObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, based_on, uid, json, .. } = self;
        write!(f, "PutObject({key}, {based_on:?}, {uid}, {} bytes)", json.len())
    }
}

/// See [`Body::DeleteObject`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteObject {
    pub key: ObjectKey,
    /// Precondition: the object must have this uid.
    pub uid: Option<Uid>,
    /// Precondition: the object must not have changed after this index.
    pub unchanged_since: Option<Index>,
    /// Whether to delete the object even if it has finalizers.
    pub released: bool,
}

/// See [`Body::MemberLeft`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberLeft {
    pub id: MemberId,
}

/// The result of [`decide`](crate::decide()).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The reply to send once the changes are committed.
    pub reply: Reply,
    /// The changes to commit. Empty if the command was refused or has no effect.
    pub changes: Changes,
}

/// The reply to a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The command was accepted.
    Accepted(Accepted),
    /// The command was refused, and nothing has changed.
    Rejected(Reason),
}

/// The result of an accepted command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Accepted {
    /// The jobs that were created or updated, in the order of the manifests. A retried request
    /// returns the same jobs.
    Applied(Vec<JobId>),
    /// The job is deleted or being deleted.
    Deleted(JobId),
    /// A gang is placed.
    Bound(JobId),
    /// A node is registered.
    Registered(NodeId),
    /// The node has the requested settings.
    NodeChanged {
        /// Whether the command changed the node.
        changed: bool,
    },
    /// The id of the affected member.
    Member(MemberId),
    /// The command has no result.
    Done,
}

impl Reply {
    /// Converts the reply into a `Result`.
    ///
    /// # Errors
    /// The command was refused.
    pub fn into_result(self) -> Result<Accepted, Reason> {
        match self {
            Self::Accepted(accepted) => Ok(accepted),
            Self::Rejected(reason) => Err(reason),
        }
    }
}
