//! L0: the domain types of Muster: ids, quantities, gang specifications, phases and reasons.
//!
//! Everything here is plain data with pure functions: no I/O, no clock, no randomness. The crate
//! does not depend on the wire format (`muster-proto`) or on manifests (`muster-kinds`); both are
//! converted to these types.

mod access;
mod account;
mod address;
pub mod all_reduce;
mod allocation_end;
pub mod annotations;
mod array_indexes;
mod checkpoint;
mod condition;
mod container;
mod content;
pub mod copies;
mod csv;
mod cuda;
pub mod curves;
pub mod data;
mod dependency;
pub mod downloads;
mod duration;
mod early_signal;
mod elastic;
mod error_code;
mod event;
mod exit;
mod field_error;
pub mod finding;
mod gang;
mod gpu_model;
mod ids;
mod labels;
mod launch;
mod lighthouse;
pub mod maintenance;
mod merge;
mod metadata;
mod metrics;
mod model_pin;
mod model_source;
mod mounts;
mod names;
mod node_fault;
mod node_rules;
pub mod notification;
pub mod observation;
mod origin;
mod outputs;
pub mod package_pins;
mod person;
mod phase;
pub mod pins;
mod plan;
mod policy;
mod probe;
mod progress;
mod quantity;
pub mod queues;
mod rank_set;
mod reason;
mod release;
mod resources;
mod restart;
pub mod routes;
pub mod run_record;
pub mod run_summary;
mod scheduling;
mod security;
mod seeded;
pub mod sequence;
pub mod service;
mod stack;
mod status_condition;
pub mod steps;
mod survival;
mod switch;
mod taint;
mod template;
pub mod threads;
mod time;
mod topology;
mod training;
mod trial_folder;
mod unreadable;
mod usage;
mod user;
mod verdict;
mod view;
mod wait;
mod wakes;

pub use access::{AccessRole, Grant, JoinRole, TokenFault, TokenId};
pub use account::{ISOLATION_LABEL, Identity, JobAccount, NAMESPACE_IDS, RunAs};
pub use address::{
    Address, MlflowVersion, ReplicaPath, StorageUri, StorageUriError, has_scheme, without_query,
};
pub use allocation_end::AllocationEnd;
pub use array_indexes::{ArrayIndexes, ArrayIndexesError, MAX_REPLICAS};
pub use checkpoint::{Ack, Checkpoint, CheckpointId, Finiteness, NoCheckpoint, Shards};
pub use condition::{Condition, ConditionType, Conditions};
pub use container::{
    ContainerSpec, EnvFrom, EnvSource, EnvVar, FieldFile, HostPathKind, KeyPath, PodSpec, PortSpec,
    Projection, PullPolicy, Volume, VolumeMount, VolumeSource,
};
pub use content::{Content, Datum, LOGIN_KEYS, MissingRef, Reference, SourceKind, SourceRef};
pub use csv::csv_line;
pub use cuda::{CudaNeed, CudaVersion};
pub use dependency::{
    Dependency, DependencyState, InvalidDependency, RequiredOutcome, UnmetDependency,
};
pub use duration::{BareNumber, DurationError, parse_duration};
pub use early_signal::{EarlySignal, EarlySignalError};
pub use elastic::Elastic;
pub use error_code::ErrorCode;
pub use event::{Event, EventReason, Severity};
pub use exit::{Cause, Exit, ExitStatus, StartFailure};
pub use field_error::{FieldError, FieldPath, Problem};
pub use gang::{
    COORDINATOR_VARIABLE, GangSpec, HOSTFILE, JAX_COORDINATOR_VARIABLE, Naming, RAY_LAUNCHER_PATH,
    Rendezvous, RoleIndex, RoleName, RoleNaming, RoleSpec, SuccessRule,
};
pub use gpu_model::{has_gpu_model, names_gpu_model, selects_gpu_product};
pub use ids::{
    Attempt, EventId, Fence, Generation, JobId, MemberId, NodeId, ObjectKey, ProcessRank, QuorumId,
    Rank, ReplicaId, RequestId, SaveId, TrainingStep, Uid,
};
pub use labels::{LABEL_KEY, LABEL_VALUE, LabelChange, LabelError, is_label_key, is_label_value};
pub use launch::{
    GenerationContext, LaunchSpec, SILENCE_TIMEOUT, StoreAccess, WatchAddress, Watcher,
};
pub use lighthouse::{LighthouseSettings, LighthouseSpec};
pub use merge::{MergeCheckpoints, MergeOrder, MergePeer, MergeTask};
pub use metadata::{MetaField, Metadata, ObjectMeta, OwnerReference, controlled_by, owned_by};
pub use metrics::{
    EARLIER_ATTEMPT, Metric, MetricSteps, MetricsFormat, MetricsSource, MetricsSpec, Sample,
    is_of_last_attempt,
};
pub use model_pin::ModelPin;
pub use model_source::{
    HUB_CONTENT, HUB_DATASET, HUB_WEIGHTS, MODEL_DIR, MODEL_SERVER_IMAGE, ModelLocation,
    ModelMount, ModelSource, RunPath,
};
pub use mounts::{
    AddressMount, MOUNTED_DIGESTS, MOUNTS_VARIABLE, MountError, OutputsPeer, OutputsSource,
    RELATIVE_TARGET, RunList,
};
pub use muster_secrets::{self as secrets, matches_any_pattern, may_be_secret, names_a_secret};
pub use names::{
    JobKey, JobKind, JobName, NameError, Namespace, NodeName, RunNumber, is_dns1035_label,
    is_dns1123_subdomain,
};
pub use node_fault::{NodeFault, NodeFaultKind};
pub use node_rules::{
    Excluded, LabelRule, NameRule, NodeFacts, NodeRules, NodeTerm, Obstacle, Rule, has_node_label,
    node_label_values,
};
pub use origin::{COMMIT_VARIABLE, DIRTY_VARIABLE, JobOrigin};
pub use outputs::StepOutputs;
pub use person::{
    CredentialKind, OPERATOR_USER, PersonFault, PersonId, PersonName, PersonNameError,
    ProviderIdentity, canonical_user_name, check_group_name,
};
pub use phase::{AfterStop, GangPhase, GangStage, JobPhase, ReplicaPhase};
pub use plan::{Action, Admission, Pending, Placement, PreemptionCause, RoleFlavors, Slot, Victim};
pub use policy::{CleanPodPolicy, RestartPolicy, RunPolicy, Verdict};
pub use probe::{Check, Probe, ProbeKind, Probes};
pub use progress::Progress;
pub use quantity::{Quantity, QuantityError};
pub use rank_set::RankSet;
pub use reason::Reason;
pub use release::{OutdatedPeer, Release};
pub use resources::{
    GpuVendor, ResourceName, Resources, WHOLE_GPU, parse_gpu_share, show_gpu_millis,
};
pub use restart::{
    AUTO_RESUME_VARIABLE, PatternScope, REPETITION_SEPARATOR, RESUME_REQUEST_VARIABLE,
    RestartArguments, SetAside, UnfinishedQuote, matches_name, resume_request,
};
pub use scheduling::{ArrayPolicy, SchedulingPolicy, TopologyRequest};
pub use security::SecurityContext;
#[cfg(debug_assertions)]
pub use seeded::seed_bug;
pub use seeded::seeded_bug;
pub use stack::{RankStacks, Stack, StackGroup, StackGroups, StackOwner, WorkerStack};
pub use status_condition::{ConditionStatus, StatusCondition, StatusConditions, condition_json};
pub use survival::{Recovery, Survival};
pub use switch::{InvalidSwitch, parse_switch};
pub use taint::{Taint, TaintChange, TaintEffect, TaintError, Tolerated, Toleration};
pub use template::{
    EnvTemplate, FileTemplate, Part, Peer, PeerPart, PeerSet, Peers, Roster, Template, Variable,
    host_of,
};
pub use time::{Millis, Timestamp};
pub use topology::{GpuLinks, Nic, PciPlace, Topology, Transport};
pub use training::{
    Arrival, Closed, Fault, Gathering, JobDeadline, Offer, Restore, STEP_REPORT_INTERVAL,
    SaveRequest, TrainingOrder, TrainingReport, TrainingSettings,
};
pub use unreadable::UnreadableManifest;
pub use usage::{RecentUsage, UsageRate};
pub use user::UserName;
pub use verdict::{
    Failure, ReachedLimit, RestartHistory, RestartLimits, Streaks, repeats_at_startup, supersedes,
};
pub use view::{Demand, Indexes, JobView, NodeView, Nomination, PlacedReplica, RoleView, Saving};
pub use wait::{PreemptionRule, Shortage, Wait};
pub use wakes::Wakes;
