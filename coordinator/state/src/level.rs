//! Feature gates for rolling upgrades.
//!
//! A member of an older version cannot read new tables and enum variants, and loses new fields.
//! Each such addition therefore belongs to a [`Feature`], and is written only once every member has
//! reached the feature's [`Level`].
//!
//! To store something new, add a feature with the level of the next release, and guard the write
//! with `Draft::require` (refuses the command) or `Draft::supports_or_warn` (continues without it).
//! Then list the new fields in `tests/machine/stored_schema.txt`, which the tests check every write
//! against.

use std::fmt;

use muster_model::finding::FindingKind;
use muster_model::{GangSpec, Reason, ResourceName, SchedulingPolicy, SuccessRule};
use serde::{Deserialize, Serialize};

/// The newest format of records that every member can read. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(u32);

/// The major and minor version that introduced each level, indexed by level.
const VERSIONS: [(u32, u32); 8] = [(0, 1), (0, 2), (0, 3), (0, 4), (0, 5), (0, 6), (0, 7), (0, 8)];

impl Level {
    /// The records of version 0.1.
    pub const V0_1: Self = Self(0);
    /// The records of version 0.2.
    pub const V0_2: Self = Self(1);
    /// The records of version 0.3.
    pub const V0_3: Self = Self(2);
    /// The records of version 0.4.
    pub const V0_4: Self = Self(3);
    /// The records of version 0.5.
    pub const V0_5: Self = Self(4);
    /// The records of version 0.6.
    pub const V0_6: Self = Self(5);
    /// The records of version 0.7.
    pub const V0_7: Self = Self(6);
    /// The records of version 0.8.
    pub const V0_8: Self = Self(7);

    /// The level that a member of this version reads. An unknown newer version reads at least the
    /// newest known level.
    pub fn of_version(version: &str) -> Self {
        let mut numbers = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
        let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
        Self(VERSIONS.iter().rposition(|since| *since <= version).unwrap_or(0) as u32)
    }

    pub(crate) fn is_first(&self) -> bool {
        *self == Self::V0_1
    }

    /// Whether members at this level can read what the feature writes.
    pub fn supports(self, feature: Feature) -> bool {
        self >= feature.level()
    }

    /// Whether members at this level can read a finding of this kind.
    pub fn supports_finding(self, kind: FindingKind) -> bool {
        self.supports(match kind {
            FindingKind::ResumeDiffers | FindingKind::WeightsUnchanged => Feature::FindingsOfSteps,
            _ => Feature::Findings,
        })
    }

    /// Refuses a member whose version cannot read the records of this level.
    pub(crate) fn admit_member(self, version: &str) -> Result<(), Reason> {
        if Self::of_version(version) >= self {
            return Ok(());
        }
        let feature = "the data that this cluster has stored".to_owned();
        Err(Reason::MembersTooOld { needed: self.to_string(), feature })
    }

    /// Removes from a gang what members at this level cannot read, and returns the features that
    /// were removed.
    ///
    /// `securityContext` stays although 0.1 ignores it: without it, the job would keep more
    /// privileges after the upgrade.
    pub(crate) fn restrict(self, gang: &mut GangSpec) -> Vec<Feature> {
        let mut removed = Vec::new();
        if gang.steps.is_some() && !self.supports(Feature::JobSteps) {
            gang.flatten_steps();
            removed.push(Feature::JobSteps);
        }
        if gang.success == SuccessRule::AllRanks && !self.supports(Feature::SuccessOfAllRanks) {
            gang.success = SuccessRule::All(gang.success.role());
            removed.push(Feature::SuccessOfAllRanks);
        }
        self.clear(Feature::ElasticScaling, &mut gang.elastic, &mut removed);
        self.clear(Feature::LimitedParallelism, &mut gang.parallelism, &mut removed);
        self.clear(Feature::Metrics, &mut gang.metrics, &mut removed);
        self.clear(Feature::Arrays, &mut gang.scheduling.array, &mut removed);

        if !self.supports(Feature::SchedulingRequests) {
            let requested = std::mem::take(&mut gang.scheduling);
            gang.scheduling = SchedulingPolicy {
                queue: requested.queue.clone(),
                priority_class: requested.priority_class.clone(),
                ..SchedulingPolicy::default()
            };
            if gang.scheduling != requested {
                removed.push(Feature::SchedulingRequests);
            }
        }

        for pod in gang.roles.iter_mut().map(|role| &mut role.pod) {
            if pod.gpu_share.is_some() && !self.supports(Feature::SharedGpus) {
                let main = &mut pod.containers[pod.main];
                main.requests.set(ResourceName::nvidia_gpu(), 1);
                main.limits.set(ResourceName::nvidia_gpu(), 1);
                self.clear(Feature::SharedGpus, &mut pod.gpu_share, &mut removed);
            }
            for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
                self.clear(Feature::TerminationMessages, &mut container.message_path, &mut removed);
            }
        }

        removed
    }

    fn clear<T>(self, feature: Feature, field: &mut Option<T>, removed: &mut Vec<Feature>) {
        if !self.supports(feature) && field.take().is_some() && !removed.contains(&feature) {
            removed.push(feature);
        }
    }
}

/// The oldest version that reads the level, such as `0.2`.
impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match VERSIONS.get(self.0 as usize) {
            Some((major, minor)) => write!(f, "{major}.{minor}"),
            // A newer member has raised the level. So far every minor version has added one.
            None => write!(f, "0.{}", self.0 + 1),
        }
    }
}

/// A capability that stores something that older members cannot read, or that older agents lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// The Unix ids of namespaces, and the objects that map users to accounts or require isolation.
    Accounts,
    /// The archive of jobs that have ended, and the policy for deleting them.
    Archive,
    /// Jobs whose replicas are placed one by one.
    Arrays,
    /// Auto-resume, and patterns in the arguments for restarts.
    AutoResume,
    /// Checkpoints, and the timeline of a job that reports its steps.
    Checkpoints,
    /// Copies of checkpoints between nodes, without a storage.
    CheckpointReplication,
    /// The search for the checkpoints that a restored backup lacks.
    CheckpointSearch,
    /// The version of CUDA that a gang needs.
    CudaNeeds,
    /// The curves of the values that a program reports with its steps.
    Curves,
    /// The summaries of all curves of a job, and the nodes that have their points.
    CurveSummaries,
    /// Records of data for each data set, and for the logs of a job, which can then be moved.
    DataDetails,
    /// The records of the data on the nodes' disks.
    DataRecords,
    /// Data sets with their versions, and replicas that mount one.
    DataSets,
    /// The pinned downloads of a gang, and gangs that download without holding resources.
    Downloads,
    /// The metrics of a job's earlier attempts, in a row that older members would never delete.
    EarlierMetrics,
    /// What a node has seen a run in place read and write.
    Observations,
    /// Jobs that stay under a name such as `train@2`, and the numbers of later runs.
    EarlierRuns,
    /// EFA ports in the topology of nodes.
    EfaPorts,
    /// Gangs whose size changes.
    ElasticScaling,
    /// Encrypted Secrets.
    Encryption,
    /// The exit status of a replica that has exceeded its ephemeral storage.
    Evictions,
    /// Experiments that are suspended or stopped, and the condition `Suspended` of trials.
    ExperimentControls,
    /// Pins, several checkpoints of one step, and barriers that ranks do not wait for.
    ExtendedCheckpoints,
    /// Whether Muster has chosen the interval between a job's checkpoints.
    AutomaticIntervals,
    /// Jobs that fail at a finding. Older members store the annotation, but ignore it.
    FailureAtFindings,
    /// The list of a job's failed generations.
    FailureHistory,
    /// The findings of a job, and restarts because of them.
    Findings,
    /// Whether a finding `NotFinite` is about the weights, or only about a loss.
    FindingsOfWeights,
    /// The findings `ResumeDiffers` and `WeightsUnchanged`.
    FindingsOfSteps,
    /// Whether the weights in a checkpoint are finite.
    FiniteCheckpoints,
    /// The settings that the program of a run has parsed.
    ParsedSettings,
    /// The sizes, times and digests of the files that a run in place has read.
    InputDigests,
    /// Lists of outputs that have links and the shared files of private runs, and that mounts read.
    SharedOutputs,
    /// The marks and the notes of runs.
    RunMarks,
    /// The number of threads that a job's processes keep.
    FixedThreads,
    /// Agents that merge what a job has written in the directories of a claim.
    ClaimMerges,
    /// Agents that copy the files of earlier jobs to the further directories of a claim.
    EarlierClaimFiles,
    /// Agents that merge the copies of a job's folder.
    FolderMerges,
    /// The annotation that selects GPU models. Older members store it, but ignore it.
    GpuModels,
    /// Indexes of an array that are cancelled.
    IndexCancellation,
    /// Finalizers that delay the deletion of a job.
    JobFinalizers,
    /// Jobs that run several gangs in order, and JobSets.
    JobSteps,
    /// Quorums of torchft's lighthouses.
    Lighthouses,
    /// Jobs that run only some of their replicas at a time.
    LimitedParallelism,
    /// Maintenance windows.
    MaintenanceWindows,
    /// Metrics that are read from a job.
    Metrics,
    /// The steps at which a trial has reported its objective.
    MetricSteps,
    /// The content that the models of a service's replica must have.
    ModelPins,
    /// Models with their versions, and replicas that mount one.
    ModelVersions,
    /// Jobs that take the name of a deleted job, and wait until its ranks have stopped.
    NameReuse,
    /// The faults of nodes, and the moves of gangs away from them.
    NodeFaults,
    /// The topology and the measured bandwidth of nodes.
    NodeHardware,
    /// Whether a job has always run on the same nodes.
    NodeHistory,
    /// Webhooks, and the notifications that wait for their delivery.
    Notifications,
    /// Dependencies of jobs on experiments and runs.
    ObjectDependencies,
    /// The nodes that hold the outputs of a job.
    OutputHolders,
    /// The tables `provenances` and `shared_values`.
    RunRecords,
    /// People, with their groups and credentials.
    People,
    /// The check of a gang's nodes before it starts.
    Preflight,
    /// Jobs of the kind RayJob, which older members can neither show nor start.
    RayJobs,
    /// Events of resources other than jobs.
    ResourceEvents,
    /// The status of resources other than jobs.
    ResourceStatus,
    /// When a gang has started before, and how often it was killed without progress.
    RestartHistory,
    /// The gateway's routes, replica counts and addresses.
    Routes,
    /// The numbers of deleted runs.
    RunNumbers,
    /// `keepGoing` and `maxCacheAgeSeconds` of pipeline runs.
    RunOptions,
    /// The running time of a job, against which its time limits count.
    RunTime,
    /// Admissions, nominations and preemptions.
    Scheduling,
    /// The fields of a job's scheduling policy other than its queue and its priority class.
    SchedulingRequests,
    /// Roles and indexes of one job that have different admissions.
    SeparateAdmissions,
    /// Replicas of services.
    Services,
    /// Replicas that use a fraction of a GPU.
    SharedGpus,
    /// When a person last signed in with the provider.
    SignInTimes,
    /// A table for the outputs of steps. Without it, they are stored as metrics.
    StepOutputs,
    /// The training time of a generation up to its highest step.
    StepTimes,
    /// Rendezvous stores that admit only the ranks of their gang.
    StoreKeys,
    /// Jobs that succeed only when the replicas of all their roles have.
    SuccessOfAllRanks,
    /// Tensorboards, for which older members have no controller.
    Tensorboards,
    /// The termination message of a replica.
    TerminationMessages,
    /// Extensions of a job's time limit.
    TimeExtensions,
    /// Several trainings in one job, and the folder of each.
    TrainingSequences,
    /// The cause of a failed start and the rank behind an event, as data beside their messages.
    TypedCauses,
    /// The owners of jobs and objects, and the usage ledger.
    Usage,
    /// The address at which an agent watches the replicas of other nodes.
    Watchers,
}

impl Feature {
    /// The level that every member needs for this feature.
    pub fn level(self) -> Level {
        match self {
            Self::Checkpoints
            | Self::ElasticScaling
            | Self::FailureHistory
            | Self::JobFinalizers
            | Self::Lighthouses
            | Self::LimitedParallelism
            | Self::Metrics
            | Self::NodeHardware
            | Self::Preflight
            | Self::ResourceEvents
            | Self::ResourceStatus
            | Self::TerminationMessages => Level::V0_2,
            Self::CheckpointReplication
            | Self::Curves
            | Self::NodeHistory
            | Self::ExtendedCheckpoints
            | Self::Archive
            | Self::Arrays
            | Self::Routes
            | Self::RunOptions
            | Self::RunTime
            | Self::Scheduling
            | Self::SchedulingRequests
            | Self::Services
            | Self::SharedGpus
            | Self::StepOutputs
            | Self::TypedCauses
            | Self::Accounts
            | Self::Usage
            | Self::Watchers => Level::V0_3,
            Self::DataRecords
            | Self::CurveSummaries
            | Self::MaintenanceWindows
            | Self::Notifications
            | Self::ObjectDependencies
            | Self::JobSteps
            | Self::People
            | Self::ModelPins
            | Self::ModelVersions
            | Self::NodeFaults
            | Self::EarlierMetrics
            | Self::EfaPorts
            | Self::Encryption
            | Self::Evictions
            | Self::ExperimentControls
            | Self::FolderMerges
            | Self::GpuModels
            | Self::IndexCancellation
            | Self::RayJobs
            | Self::RestartHistory
            | Self::SeparateAdmissions
            | Self::StoreKeys
            | Self::SuccessOfAllRanks
            | Self::Tensorboards
            | Self::TimeExtensions
            | Self::TrainingSequences => Level::V0_4,
            Self::DataSets
            | Self::CheckpointSearch
            | Self::FixedThreads
            | Self::OutputHolders
            | Self::RunRecords
            | Self::SignInTimes
            | Self::EarlierRuns
            | Self::Downloads => Level::V0_5,
            Self::AutoResume
            | Self::CudaNeeds
            | Self::DataDetails
            | Self::Findings
            | Self::Observations
            | Self::ClaimMerges
            | Self::MetricSteps
            | Self::RunNumbers
            | Self::StepTimes
            | Self::NameReuse => Level::V0_6,
            Self::EarlierClaimFiles
            | Self::SharedOutputs
            | Self::RunMarks
            | Self::AutomaticIntervals
            | Self::FailureAtFindings
            | Self::FindingsOfWeights
            | Self::FindingsOfSteps
            | Self::FiniteCheckpoints
            | Self::ParsedSettings
            | Self::InputDigests => Level::V0_7,
        }
    }

    /// The reason to refuse a command that needs this feature too early.
    pub fn refusal(self) -> Reason {
        Reason::MembersTooOld { needed: self.level().to_string(), feature: self.to_string() }
    }

    /// The warning for a job that has to run without this feature.
    pub(crate) fn warning(self) -> String {
        let consequence = match self {
            Self::ElasticScaling | Self::LimitedParallelism => {
                "needs room for all its replicas at once. Submit it again after the upgrade to run \
                 it with fewer"
                    .to_owned()
            }
            Self::Arrays => "is placed as one gang, not index by index".to_owned(),
            Self::JobSteps => "runs its initializers in each replica, at each start".to_owned(),
            Self::SharedGpus => "takes whole GPUs instead of fractions".to_owned(),
            Self::SuccessOfAllRanks => {
                "succeeds when rank 0 does, even if another rank fails later".to_owned()
            }
            _ => format!("runs without {self}"),
        };
        let level = self.level();
        format!("A member of the coordinator is older than {level}, so this job {consequence}.")
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Archive => "the retention of finished jobs",
            Self::Arrays => "arrays",
            Self::AutoResume => "auto-resume",
            Self::Checkpoints => "checkpoints",
            Self::Accounts => "separate accounts for users",
            Self::CheckpointReplication => "copies of its checkpoints on other nodes",
            Self::CheckpointSearch => "the checkpoints that are newer than a backup",
            Self::CudaNeeds => "a placement by the version of CUDA",
            Self::ClaimMerges => "merged directories of its claims",
            Self::Curves => "curves of its values",
            Self::CurveSummaries => "curves of its output and event files",
            Self::DataDetails => "the records of logs and data sets on nodes",
            Self::DataRecords => "the records of data on nodes",
            Self::DataSets => "data sets",
            Self::EarlierClaimFiles => "the files that earlier jobs have left in its claims",
            Self::EarlierMetrics => "the metrics of earlier attempts",
            Self::Downloads => "pinned downloads",
            Self::EfaPorts => "the EFA ports of nodes",
            Self::ElasticScaling => "elastic scaling",
            Self::Encryption => "encrypted Secrets",
            Self::Evictions => "the reason of an eviction",
            Self::ExperimentControls => "suspending and stopping experiments",
            Self::ExtendedCheckpoints => "pinned checkpoints",
            Self::FailureHistory => "a history of failures",
            Self::Findings => "findings and hang-after",
            Self::AutomaticIntervals => "more checkpoints after its first failure",
            Self::FailureAtFindings => "fail-on",
            Self::FindingsOfSteps => "the findings ResumeDiffers and WeightsUnchanged",
            Self::FiniteCheckpoints => "a pin on its last finite checkpoint",
            Self::InputDigests => "the digests of the inputs of runs",
            Self::ParsedSettings => "the settings that programs have parsed",
            Self::FindingsOfWeights => "the exclusion of trials whose weights are not finite",
            Self::SharedOutputs => "the complete lists of the outputs of runs",
            Self::RunMarks => "marks and notes of runs",
            Self::FixedThreads => "a fixed number of threads",
            Self::FolderMerges => "merged copies of its folder",
            Self::GpuModels => "the selection of GPU models",
            Self::IndexCancellation => "cancelled indexes",
            Self::JobFinalizers => "finalizers of jobs",
            Self::JobSteps => "JobSets, downloads by initializers, and steps after a training",
            Self::Lighthouses => "lighthouses",
            Self::LimitedParallelism => "jobs with more completions than parallelism",
            Self::MaintenanceWindows => "maintenance windows",
            Self::Metrics => "metrics",
            Self::MetricSteps => "the steps of its metrics",
            Self::Observations => "a record of what it reads and writes",
            Self::ModelPins => "pinned models",
            Self::ModelVersions => "versions of models",
            Self::NameReuse => "the name of a job that is being deleted",
            Self::NodeFaults => "the faults of nodes",
            Self::NodeHardware => "the topology and bandwidth of nodes",
            Self::NodeHistory => "a history of its nodes",
            Self::EarlierRuns => "earlier runs",
            Self::RunRecords => "a record of its code and packages",
            Self::OutputHolders => "a record of the nodes with its outputs",
            Self::Notifications => "webhooks",
            Self::ObjectDependencies => "dependencies on experiments and runs",
            Self::People => "users with groups, other names or several tokens",
            Self::Preflight => "preflight checks",
            Self::RayJobs => "RayJobs",
            Self::ResourceEvents => "events of resources",
            Self::ResourceStatus => "the status of resources",
            Self::RestartHistory => "a history of its restarts",
            Self::Routes => "the gateway",
            Self::RunNumbers => "the numbers of deleted runs",
            Self::RunOptions => "keepGoing and maxCacheAgeSeconds of pipeline runs",
            Self::RunTime => "limits of the running time",
            Self::Scheduling => "queues and preemption",
            Self::SchedulingRequests => {
                "gates, dependencies, topology, preemptibility, and Kueue's priorities and time \
                 limits"
            }
            Self::SeparateAdmissions => "a flavor for each role and index",
            Self::Services => "services",
            Self::SharedGpus => "shared GPUs",
            Self::SignInTimes => "a lifetime for the provider's groups",
            Self::StepOutputs => "outputs of steps",
            Self::StepTimes => "the times of steps",
            Self::StoreKeys => "a key for its rendezvous store",
            Self::SuccessOfAllRanks => "jobs that need all their ranks to succeed",
            Self::Tensorboards => "Tensorboards",
            Self::TerminationMessages => "termination messages",
            Self::TimeExtensions => "extended time limits",
            Self::TrainingSequences => "several trainings in one job",
            Self::TypedCauses => "typed causes",
            Self::Usage => "usage accounting",
            Self::Watchers => "the fast replacement of silent machines",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_version_reads_the_level_of_its_release() {
        for (version, level) in [
            ("0.1.0", Level::V0_1),
            ("", Level::V0_1),
            ("0.2.0", Level::V0_2),
            ("0.2.0-rc1", Level::V0_2),
            ("0.3.1", Level::V0_3),
            ("0.4.0", Level::V0_4),
            ("0.5.0", Level::V0_5),
            ("0.6.0", Level::V0_6),
            ("0.7.0", Level::V0_7),
            ("1.0.0", Level::V0_8),
        ] {
            assert_eq!(Level::of_version(version), level, "{version}");
        }
    }

    #[test]
    fn this_version_has_a_level_of_its_own() {
        let version = env!("CARGO_PKG_VERSION");
        let level = Level::of_version(version);
        assert!(version.starts_with(&format!("{level}.")), "add {version} to VERSIONS");
    }
}
