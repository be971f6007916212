//! L1: the replicated state machine of Muster.
//!
//! ```text
//!  command --> decide(&State, &Policy, &Command) --> Decision { reply, changes }
//!                                                        |
//!                       one Raft entry = Changes <-------+      (applied atomically)
//!                                                        |
//!              apply(&mut State, index, &Changes) <------ committed, on every node
//! ```
//!
//! Only the leader makes decisions. Raft replicates puts and deletes of typed records, which apply
//! mechanically. A refused command changes nothing, and applying a committed entry cannot fail.
//! The time and all random values arrive inside the command. See
//! `docs/development/architecture.md` for the whole picture.

mod accounts;
mod archive;
mod array;
mod auto_resume;
mod change;
mod codec;
mod command;
mod contents;
mod cuda;
mod curves;
mod data;
mod decide;
mod dependencies;
mod desired;
mod digest;
mod downloads;
mod draft;
mod earlier_runs;
mod effect;
mod encryption;
mod findings;
mod finishing;
mod folder_copies;
mod health;
mod index;
pub mod invariants;
mod level;
mod lifecycle;
mod manifest;
mod messages;
mod metrics;
mod migration;
mod model_pins;
mod mounted_outputs;
mod notifications;
mod outputs;
mod own_checkpoints;
mod owners;
mod package_pins;
mod people;
mod policy;
mod quorum;
mod quota;
mod record;
mod registry_logins;
mod restore;
mod routes;
mod run_paths;
mod run_records;
mod run_time;
mod services;
mod shared_gpus;
mod state;
mod steps;
mod table;
mod training;
mod usage;
mod view;

pub use accounts::{ISOLATION_POLICIES, NamespaceAccount};
pub use archive::ArchivedJob;
pub use array::{IndexGroup, IndexPhase, IndexRun, IndexStop};
pub use change::{Change, Changes, REQUESTS_TABLE, Write};
pub use codec::CodecError;
pub use command::{
    Accepted, AddMember, AnnounceMember, Apply, Body, CancelIndexes, ChangeQuorum, Collect,
    Command, CordonNode, CreateJob, CreateToken, CutOff, Decision, DeleteJob, DeleteObject,
    EvictGang, Expire, ExtendTimeLimit, FailJob, JobNotice, LabelNode, MemberLeft, NodeFaults,
    NodeMembers, NodeTopology, NodeUnreachable, NodesMeasured, Notice, PinCheckpoint, Preflight,
    PreflightFinished, PutObject, PutOwned, PutStatus, Reconcile, RegisterNode, RemoveCheckpoints,
    RemoveMember, RemoveNode, RemoveToken, ReplicaReport, Reply, ReportReplicas, Reported, Restore,
    Revoke, Step, TaintNode, UpdateJob, UseToken,
};
pub use data::{
    DataCommand, DataKey, DataPhase, DataRecord, DataRole, DataUpdate, FoundData, Inventory,
    NodeStorage, Place, RecordsByPlace,
};
pub use decide::decide;
pub use desired::{BlockedJobs, Order, ReplicaOrder};
pub use digest::Digest;
pub use downloads::Downloads;
pub use effect::{Effect, effects};
pub use encryption::{
    Cipher, Ciphertext, Encryption, EncryptionCommand, EncryptionPhase, KeyId, Keys,
    MISSING_KEY_ANNOTATION, UNREADABLE_TYPE,
};
pub use findings::{FindingRecord, Judgement};
pub use finishing::IDLE_LIMIT;
pub use health::{ActiveFault, GangHealth, MatchedFault};
pub use level::{Feature, Level};
pub use manifest::parse as parse_manifest;
pub use outputs::{OutputHolder, OutputHolders};
pub use owners::{Owned, OwnedIndex};
pub use people::{
    Basis, Holder, IssueCredential, Mention, People, Person, PersonChange, PersonCommand,
    ProviderClaims, ProviderLink, charged_user, is_access_object, is_stand_in, stand_in_for,
};
pub use policy::{Policy, UsageLimits};
pub use quorum::{GroupHost, Quorum};
pub use quota::{Quota, Usage, limit_of};
pub use record::{
    Contents, EarlierStarts, FailedGeneration, Failure, Gang, Job, JobStatus, Member, MemberPhase,
    Meta, Node, NodePhase, NodeTaint, Object, ObjectEvent, OpenRendezvous, Preemption, Replica,
    RequestRecord, Revocation, RoleTally, Survivor, Timer, TimerKey, TimerKind, Token,
    TokenPurpose,
};
pub use registry_logins::RefusedLogins;
pub use restore::RestorePoint;
pub use routes::{AnnounceGateway, Scale, Scales};
pub use run_paths::{EndedRun, SharedDirectory};
pub use run_records::{GangInputs, MarkRun, ObservedRun, Provenance, RecordCode, SharedValue};
pub use run_time::{RunTime, TimeExtension, TimeLeft};
pub use services::{ReadyReplica, ServiceHealth, ServiceReplica};
pub use shared_gpus::SharedGpus;
pub use state::{State, Tables};
pub use steps::{FinishedReplica, FinishedStep};
pub use table::{Index, Table, TableId};
pub use training::{
    End, Ending, FirstFault, Goodput, OtherTraining, SaveOutcome, Span, Timeline, Training,
};
pub use usage::{
    Allocation, EndReason, GpuUse, Grouping, Period, SummaryKey, UsageId, UsageQuery, UsageRecord,
    UsageSummary,
};
pub use view::{JobViews, ViewInput};
