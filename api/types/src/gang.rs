//! A gang: replicas that are placed together, start together and restart together.

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::container::PodSpec;
use crate::elastic::Elastic;
use crate::ids::Rank;
use crate::metrics::MetricsSpec;
use crate::names::JobName;
use crate::policy::{RestartPolicy, RunPolicy};
use crate::resources::Resources;
use crate::scheduling::SchedulingPolicy;
use crate::steps::Steps;
use crate::template::{EnvTemplate, FileTemplate, Template};

/// The file of a RayJob's replicas that their shims replace with the program that starts Ray.
pub const RAY_LAUNCHER_PATH: &str = "/etc/muster-ray/launch.py";

/// The list of an MPI job's hosts, which only its launcher has.
pub const HOSTFILE: &str = "/etc/mpi/hostfile";

/// The variable of a JAXJob that names its coordinator.
pub const COORDINATOR_VARIABLE: &str = "COORDINATOR_ADDRESS";
/// The same for a TrainJob with a JAX runtime.
pub const JAX_COORDINATOR_VARIABLE: &str = "JAX_COORDINATOR_ADDRESS";

/// A replica type's name in its canonical case, such as `Master`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct RoleName(pub String);

impl RoleName {
    /// The name as it appears in replica names and labels.
    pub fn lower(&self) -> String {
        self.0.to_ascii_lowercase()
    }
}

/// A role's index in its gang's list of roles.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RoleIndex(pub usize);

/// Replicas of one type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleSpec {
    /// The type's name.
    pub name: RoleName,
    /// The number of replicas.
    pub replicas: u32,
    /// The restart policy for a failed replica.
    pub restart: RestartPolicy,
    pub pod: PodSpec,
    /// The variables that the job kind injects into every container.
    pub env: Vec<EnvTemplate>,
    /// The variables that the job kind injects into the main container only, after `env`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub main_env: Vec<EnvTemplate>,
    /// The files that the job kind adds to every container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<FileTemplate>,
    /// How many processes of the main container's command each replica starts, each with its own
    /// local rank. 1 unless the job uses Muster as its launcher.
    pub processes: u32,
    /// How the role's replicas are named.
    #[serde(default, skip_serializing_if = "Naming::is_default")]
    pub naming: Naming,
    /// Whether the role's programs only serve other replicas and never exit by themselves. They are
    /// stopped as soon as the job has succeeded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub serves: bool,
}

impl RoleSpec {
    /// The full name of one of the replicas.
    pub fn replica_name(&self, job: &JobName, index: u32) -> String {
        self.naming.replica_name(job, &self.name, index)
    }

    /// The thousandths of one shared GPU that each replica needs, or 0.
    pub fn gpu_share(&self) -> u16 {
        self.pod.gpu_share.unwrap_or(0)
    }

    /// Whether its replicas request GPUs, or a part of one.
    pub fn uses_gpus(&self) -> bool {
        self.gpu_share() > 0
            || self.pod.request().iter().any(|(name, amount)| amount > 0 && name.is_gpu())
    }

    /// Whether the role's only replica has the name and the uid of its job, as a bare `Pod` has.
    pub fn has_job_identity(&self) -> bool {
        self.naming == Naming::Job
    }

    /// Whether the role has a placeholder for a launcher, which its node supplies.
    pub fn needs_node_launcher(&self) -> bool {
        self.files.iter().any(|file| file.path == RAY_LAUNCHER_PATH)
    }

    /// Whether its processes tell their peers the address of the machine's name, as JAX on CPUs
    /// does, which has no setting for its interface. This follows from the injected variables, so
    /// that it also holds for the gangs that earlier versions stored.
    pub fn advertises_host_name(&self) -> bool {
        let names = [COORDINATOR_VARIABLE, JAX_COORDINATOR_VARIABLE];
        let mut injected = self.env.iter().chain(&self.main_env);
        injected.any(|variable| names.contains(&variable.name.as_str())) && !self.uses_gpus()
    }

    /// All templates of the role.
    fn templates(&self) -> impl Iterator<Item = &Template> {
        let env = self.env.iter().chain(&self.main_env).map(|variable| &variable.value);
        env.chain(self.files.iter().map(|file| &file.content))
    }
}

/// How the replicas of a role are named: as upstream names the pods of the kind, without random
/// suffixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub enum Naming {
    /// `<job>-<role>-<index>`, as the v1 training operators do.
    #[default]
    RoleAndIndex,
    /// `<job>-<role>`: the launcher of an MPIJob.
    Role,
    /// `<job>-<role>-0-<index>`: the only replica of a JobSet's replicated job.
    ReplicatedJob,
    /// `<job>-<index>`: a `batch/v1` Job.
    Index,
    /// `<job>`: a bare Pod.
    Job,
}

impl Naming {
    /// The full name of one of the replicas of a role.
    pub fn replica_name(self, job: &JobName, role: &RoleName, index: u32) -> String {
        let role = role.lower();
        match self {
            Self::RoleAndIndex => format!("{job}-{role}-{index}"),
            Self::Role => format!("{job}-{role}"),
            Self::ReplicatedJob => format!("{job}-{role}-0-{index}"),
            Self::Index => format!("{job}-{index}"),
            Self::Job => job.to_string(),
        }
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A role, and how its replicas are named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleNaming {
    pub role: RoleName,
    /// How the role's replicas are named.
    pub naming: Naming,
}

/// In gangs of up to this size, replicas can resolve each other's names. This requires sending all
/// addresses to every replica, which is too much data for larger gangs.
const MAX_SIZE_WITH_PEER_NAMES: u32 = 512;

/// How the ranks of a gang find each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rendezvous {
    /// Muster provides no rendezvous.
    None,
    /// A c10d store next to rank 0, new for every generation.
    TorchStore,
}

/// The condition under which a job has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuccessRule {
    /// Every replica of the role has succeeded. Other roles are ignored.
    All(RoleIndex),
    /// Any replica of the role has succeeded.
    Any(RoleIndex),
    /// The first replica of the role has succeeded.
    First(RoleIndex),
    /// Every replica of every role has succeeded.
    AllRanks,
}

impl SuccessRule {
    /// Returns the role whose replicas determine the job's success, or the first role if all do.
    pub fn role(self) -> RoleIndex {
        match self {
            Self::All(role) | Self::Any(role) | Self::First(role) => role,
            Self::AllRanks => RoleIndex(0),
        }
    }
}

/// Everything that Muster needs to run a job, independent of its kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GangSpec {
    /// The roles, in the order of their ranks.
    pub roles: Vec<RoleSpec>,
    /// How ranks find each other.
    pub rendezvous: Rendezvous,
    /// The condition under which the job has succeeded. The same role determines when it is
    /// running.
    pub success: SuccessRule,
    /// Restarts, deadlines and cleanup.
    pub run_policy: RunPolicy,
    /// Queue and priority.
    pub scheduling: SchedulingPolicy,
    /// Limited parallelism: the number of independent replicas that run at the same time. When one
    /// succeeds, the next takes its slot. Only gangs with a single role can have it.
    #[serde(rename = "at_a_time", default, skip_serializing_if = "Option::is_none")]
    pub parallelism: Option<u32>,
    /// The metrics to collect, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsSpec>,
    /// The allowed sizes, if the gang is elastic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub elastic: Option<Elastic>,
    /// The gangs that run before and after this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<Box<Steps>>,
}

impl GangSpec {
    /// Whether the job is itself the pod of its only replica, so that no separate pod is shown
    /// beside it.
    pub fn is_own_replica(&self) -> bool {
        self.roles.iter().any(RoleSpec::has_job_identity)
    }

    /// Whether its replicas start and end one by one.
    pub fn has_independent_replicas(&self) -> bool {
        self.parallelism.is_some() || self.scheduling.array.is_some()
    }

    /// Whether the nodes supply the launcher of one of its roles.
    pub fn needs_node_launcher(&self) -> bool {
        self.roles.iter().any(RoleSpec::needs_node_launcher)
    }

    /// Whether its replicas authenticate to its store, or to each other's launchers.
    pub fn needs_key(&self) -> bool {
        self.rendezvous == Rendezvous::TorchStore || self.needs_node_launcher()
    }

    /// Returns how many slots the gang needs after `succeeded` of its replicas have succeeded.
    pub fn places(&self, succeeded: u32) -> u32 {
        let remaining = self.size().saturating_sub(succeeded);
        self.parallelism.map_or(remaining, |limit| limit.min(remaining))
    }

    /// Returns the total number of replicas.
    pub fn size(&self) -> u32 {
        self.roles.iter().map(|role| role.replicas).sum()
    }

    /// A role by its index.
    ///
    /// # Panics
    /// If the gang has no such role.
    pub fn role(&self, index: RoleIndex) -> &RoleSpec {
        &self.roles[index.0]
    }

    /// Returns the role of a rank and its index within the role, or `None` if the gang has no such
    /// rank.
    pub fn place(&self, rank: Rank) -> Option<(RoleIndex, u32)> {
        let mut rest = rank.0;
        for (index, role) in self.roles.iter().enumerate() {
            if rest < role.replicas {
                return Some((RoleIndex(index), rest));
            }
            rest -= role.replicas;
        }
        None
    }

    /// All ranks with their roles and indices within them, in order.
    pub fn ranks(&self) -> impl Iterator<Item = (Rank, RoleIndex, u32)> + '_ {
        let role_and_index =
            self.roles.iter().enumerate().flat_map(|(role, spec)| {
                (0..spec.replicas).map(move |index| (RoleIndex(role), index))
            });
        role_and_index.zip(0..).map(|((role, index), rank)| (Rank(rank), role, index))
    }

    /// Whether every replica receives the addresses of all others when a generation starts: to
    /// resolve their names, or because a template lists them.
    pub fn sends_peer_addresses(&self) -> bool {
        self.size() <= MAX_SIZE_WITH_PEER_NAMES || self.mentions_peers()
    }

    /// Whether any template of the gang lists peers.
    pub fn mentions_peers(&self) -> bool {
        self.roles.iter().flat_map(RoleSpec::templates).any(Template::mentions_peers)
    }

    /// Whether every replica of a role must reserve a port for the generation, because a template
    /// of the gang uses it.
    pub fn reserves_ports(&self, role: RoleIndex) -> bool {
        self.roles.iter().enumerate().any(|(index, spec)| {
            spec.templates().any(|template| template.mentions_port_of(role, RoleIndex(index)))
        })
    }

    /// How the replicas of each role are named.
    pub fn naming(&self) -> Vec<RoleNaming> {
        let naming = |role: &RoleSpec| RoleNaming { role: role.name.clone(), naming: role.naming };
        self.roles.iter().map(naming).collect()
    }

    /// Returns the full name of a replica, or `None` if the gang has no such rank.
    pub fn replica_name(&self, job: &JobName, rank: Rank) -> Option<String> {
        let (role, index) = self.place(rank)?;
        Some(self.role(role).replica_name(job, index))
    }

    /// The resources of the whole gang.
    pub fn request(&self) -> Resources {
        let mut sum = Resources::new();
        for role in &self.roles {
            let request = role.pod.request();
            sum.add(
                &request
                    .iter()
                    .map(|(name, amount)| {
                        (name.clone(), amount.saturating_mul(u64::from(role.replicas)))
                    })
                    .collect(),
            );
        }
        sum
    }

    /// A rank's short name in logs and tables, such as `master-0`.
    pub fn rank_name(&self, rank: Rank) -> String {
        match self.place(rank) {
            Some((role, index)) => format!("{}-{index}", self.role(role).name.lower()),
            None => format!("rank-{rank}"),
        }
    }
}
