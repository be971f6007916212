//! PyTorchJob (`kubeflow.org/v1`): defaults, validation, expansion.
//!
//! The contract is that of the v1 training operator (`pkg/webhooks/pytorch`,
//! `pkg/controller.v1/pytorch`); where Muster differs, `docs/compatibility/training-operator.md`
//! says how. Ranks: the Master first, then the Workers; without a Master, Worker 0 is rank 0.

mod elastic;
mod env;
mod launch;
mod on_kubernetes;
mod rendezvous;
#[cfg(test)]
mod tests;

use muster_apimachinery::Subresource;
use muster_model::annotations::Scope;
use muster_model::{
    EnvSource, GangSpec, JobOrigin, Rendezvous, RestartPolicy, RoleIndex, SuccessRule,
};

pub(crate) use self::elastic::{WORKERS, check_scale, scales};
use self::env::EnvPlan;
use crate::jobs::injection::Injection;
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::launcher;
use crate::jobs::roles::{self, Plan, ReplicaSpec, RoleRules};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::findings::Findings;
use crate::platform::Platform;
use crate::pods::{DefaultPort, PodRules};
use crate::schema::{Object, Type, used};

const MASTER: &str = "Master";
const WORKER: &str = "Worker";
const PORT: DefaultPort = DefaultPort { name: "pytorchjob-port", number: 23_456 };
const SPECS: &str = "pytorchReplicaSpecs";

pub(crate) struct PyTorchJob;

static KIND_INFO: KindInfo = KindInfo {
    kind: "PyTorchJob",
    plural: "pytorchjobs",
    singular: "pytorchjob",
    operator_name: "pytorchjob-controller",
    selector_in_status: true,
    spec: &SPEC,
    scopes: &[Scope::Job, Scope::PyTorchJob],
    subresources: &[Subresource::SCALE, Subresource::STATUS],
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "PyTorchJobSpec",
    fields: &[
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
        used("nprocPerNode", Type::Text),
        used("elasticPolicy", Type::Object(&elastic::SCHEMA)),
    ],
};

static RULES: RoleRules = RoleRules {
    types: &[MASTER, WORKER],
    any_case: false,
    pod: |_| PodRules { main_container: Some("pytorch"), port: Some(PORT), ..PodRules::PLAIN },
    restart: RestartPolicy::OnFailure,
};

impl Kind for PyTorchJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let specs = job.spec.field(SPECS);
        let replica_specs = roles::read(&specs, &RULES, findings);
        roles::check_not_empty(&specs, "describe a Master, Workers, or both", findings);
        check_counts(&replica_specs, findings);

        let elastic = elastic::read(&job.spec, &replica_specs, findings);
        let nproc = launch::read_nproc(&job.spec, elastic.as_ref(), findings);
        let launch = launch::decide(job, &nproc, &replica_specs, findings);
        let total = roles::total(&replica_specs);
        launch::warn_about_missing_processes(job, &nproc, launch, total, findings);
        launcher::warn_about_single_node(&replica_specs, findings);

        let has_store = match findings.platform() {
            Platform::Muster => true,
            Platform::Kubernetes { has_sidecar } => {
                has_sidecar && on_kubernetes::can_use_store(launch, &replica_specs)
            }
        };
        let mut gpus = replica_specs.iter().map(gpus).max().unwrap_or(0);
        if gpus == 0 && findings.is_on_kubernetes() {
            gpus = replica_specs.iter().map(on_kubernetes::max_devices).max().unwrap_or(0);
        }

        let plan = EnvPlan {
            has_store,
            total,
            launch,
            gpus,
            nproc: &nproc,
            overrides_nproc: inspect(&replica_specs).any(|found| found.own_processes),
            elastic: elastic.as_ref(),
            backoff_limit: job.policies.run.backoff_limit,
            needs_node_count: !findings.is_on_kubernetes()
                && launcher::gang_needs_node_count(&replica_specs),
            has_lighthouse: replica_specs
                .iter()
                .any(|replica_spec| matches!(replica_spec.pod.options().lighthouse(), Ok(Some(_)))),
        };

        let rendezvous = rendezvous::plan(job, &plan, &replica_specs, findings);
        let mut env = env::variables(&plan, rendezvous);
        if findings.is_on_kubernetes() {
            on_kubernetes::let_manifest_win(&mut env, &replica_specs, elastic.is_some());
        } else {
            env::remove_unwanted(&mut env, &job.metadata);
        }

        let is_one_worker_enough =
            elastic.is_some() && follows_elastic_rule(launch, &replica_specs);
        let success = success(&replica_specs, is_one_worker_enough);
        let elastic = elastic
            .as_ref()
            .and_then(|policy| policy.sizes(&replica_specs, env::size_dependent_variables(&plan)));
        let processes = launch.processes();
        let injection = Injection { env, processes, ..Injection::new() };
        let plan = Plan {
            rendezvous: Rendezvous::TorchStore,
            success,
            injection: |_: &_| injection.clone(),
        };

        Some(GangSpec { elastic, ..roles::assemble(job, replica_specs, plan, findings)? })
    }

    fn is_master(&self, gang: &GangSpec, role: RoleIndex, index: u32) -> bool {
        let has_master = gang.roles.iter().any(|role| role.name.0 == MASTER);
        gang.role(role).name.0 == MASTER || (!has_master && index == 0)
    }
}

/// Returns how many GPUs a replica requests.
fn gpus(replica_spec: &ReplicaSpec<'_>) -> u64 {
    let request = replica_spec.pod.request();
    let whole = request.iter().filter(|(name, _)| name.0.ends_with("/gpu"));
    whole.map(|(_, amount)| amount).sum::<u64>().max(replica_spec.pod.gpu_share.is_some().into())
}

/// The Master's count must be an explicit 1, because upstream validates before it fills
/// in defaults.
fn check_counts(replica_specs: &[ReplicaSpec<'_>], findings: &mut Findings) {
    for replica_spec in replica_specs {
        match (replica_spec.role, replica_spec.declared_count) {
            (MASTER, _) => roles::check_single(replica_spec, findings),
            (_, Some(count)) if count < 1 => {
                findings
                    .forbidden(replica_spec.node.field("replicas").path(), "must be at least 1");
            }
            _ => {}
        }
    }
}

/// Whether an elastic job succeeds with any Worker, as it does upstream. That rule can hide a
/// failed Worker, so it does not apply to jobs that Muster launches or composes. They do not need
/// it: a gang restarts to change its size, so no Worker leaves a generation that goes on.
fn follows_elastic_rule(launch: launch::Launch, replica_specs: &[ReplicaSpec<'_>]) -> bool {
    let is_composed = replica_specs
        .iter()
        .any(|replica_spec| replica_spec.pod.options().origin() == JobOrigin::CommandLine);
    !is_composed && !matches!(launch, launch::Launch::Agent { .. })
}

/// The job ends with its Master. Without a Master, all Workers must succeed, unless one is enough.
fn success(replica_specs: &[ReplicaSpec<'_>], is_one_worker_enough: bool) -> Option<SuccessRule> {
    match (roles::index_of(replica_specs, MASTER), roles::index_of(replica_specs, WORKER)) {
        (Some(master), _) => Some(SuccessRule::All(master)),
        (None, Some(worker)) if is_one_worker_enough => Some(SuccessRule::Any(worker)),
        (None, worker) => worker.map(SuccessRule::All),
    }
}

/// Inspects the command and environment of each role's main container for launchers and rendezvous
/// settings. Callers combine the results, because all ranks must agree.
fn inspect(replica_specs: &[ReplicaSpec<'_>]) -> impl Iterator<Item = launcher::Inspection> {
    replica_specs
        .iter()
        .filter_map(|replica_spec| replica_spec.pod.containers.get(replica_spec.pod.main))
        .map(|main| {
            let mut found = launcher::inspect(&[&main.command[..], &main.args[..]].concat());
            found.own_rendezvous |= main.env.iter().any(|variable| {
                let value = match &variable.source {
                    EnvSource::Value(text) => Some(text.as_str()),
                    EnvSource::Field(_) | EnvSource::Capacity { .. } | EnvSource::Key { .. } => {
                        None
                    }
                };
                launcher::chooses_rendezvous(&variable.name, value)
            });
            found
        })
}
