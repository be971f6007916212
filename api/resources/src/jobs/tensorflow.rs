//! TFJob (`kubeflow.org/v1`): defaults, validation, expansion.
//!
//! The contract is that of the v1 training operator (`pkg/webhooks/tensorflow`,
//! `pkg/controller.v1/tensorflow`); where Muster differs, `docs/compatibility/training-operator.md`
//! says how. Ranks: the Chief (or Master) first, then the Workers, the parameter servers, the
//! Evaluators. TensorFlow's servers find each other through `TF_CONFIG`, in which every replica has
//! a port of its own.

mod config;
#[cfg(test)]
mod tests;

use muster_model::{GangSpec, Problem, Rendezvous, RestartPolicy, RoleIndex, SuccessRule};

use crate::jobs::injection::Injection;
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::roles::{self, Plan, ReplicaSpec, RoleRules};
use crate::jobs::run_policy::{self, Policies};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::{DefaultPort, PodRules};
use crate::schema::{Object, Type, used};

const CHIEF: &str = "Chief";
const MASTER: &str = "Master";
const WORKER: &str = "Worker";
const PS: &str = "PS";
const EVALUATOR: &str = "Evaluator";
/// The only success policy that has a name.
const ALL_WORKERS: &str = "AllWorkers";
const SPECS: &str = "tfReplicaSpecs";

pub(crate) struct TfJob;

static KIND_INFO: KindInfo = KindInfo {
    kind: "TFJob",
    plural: "tfjobs",
    singular: "tfjob",
    operator_name: "tfjob-controller",
    spec: &SPEC,
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "TFJobSpec",
    fields: &[
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
        used("successPolicy", Type::Text),
        used("enableDynamicWorker", Type::Flag),
        // Manifests that predate `runPolicy` have its fields here.
        used("activeDeadlineSeconds", Type::Int64),
        used("backoffLimit", Type::Int32),
        used("cleanPodPolicy", Type::Text),
        used("ttlSecondsAfterFinished", Type::Int32),
    ],
};

static RULES: RoleRules = RoleRules {
    types: &[CHIEF, MASTER, WORKER, PS, EVALUATOR],
    any_case: true,
    pod: |_| PodRules {
        main_container: Some("tensorflow"),
        port: Some(DefaultPort { name: "tfjob-port", number: 2222 }),
        ..PodRules::PLAIN
    },
    restart: RestartPolicy::Never,
};

impl Kind for TfJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        run_policy::read_with_legacy_fields(spec, findings)
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let advice = "describe Workers, with or without a Chief and PS";
        let mut replica_specs =
            roles::read_checked(&job.spec.field(SPECS), &RULES, advice, findings);
        check_chiefs(&replica_specs, findings);
        let dynamic = job.spec.field("enableDynamicWorker").flag();
        if dynamic {
            restart_failed_workers(&mut replica_specs);
        }

        let config = config::Cluster::of(&replica_specs, dynamic);
        let injection = |replica_spec: &ReplicaSpec<'_>| {
            let mut injection = Injection { serves: replica_spec.role == PS, ..Injection::new() };
            if let Some(value) = config.config_of(replica_spec.role) {
                injection.set_in_main("TF_CONFIG", value);
            }
            injection
        };

        let success = success(&job.spec.field("successPolicy"), &replica_specs, findings);
        roles::assemble(
            job,
            replica_specs,
            Plan { rendezvous: Rendezvous::None, success, injection },
            findings,
        )
    }

    fn is_master(&self, gang: &GangSpec, role: RoleIndex, index: u32) -> bool {
        let is_chief = |name: &str| name == CHIEF || name == MASTER;
        let has_chief = gang.roles.iter().any(|role| is_chief(&role.name.0));
        let name = gang.role(role).name.0.as_str();
        is_chief(name) || (!has_chief && name == WORKER && index == 0)
    }
}

fn check_chiefs(replica_specs: &[ReplicaSpec<'_>], findings: &mut Findings) {
    let mut chiefs =
        replica_specs.iter().filter(|replica_spec| [CHIEF, MASTER].contains(&replica_spec.role));
    if let (Some(_), Some(second)) = (chiefs.next(), chiefs.next()) {
        let advice = "must not have more than 1 Chief or Master role";
        findings.error(second.node.path(), Problem::Forbidden, advice);
    }
}

/// Upstream continues without a permanently failed Worker. A gang needs all of its ranks, so the
/// failure restarts the gang instead of ending the job.
fn restart_failed_workers(replica_specs: &mut [ReplicaSpec<'_>]) {
    for replica_spec in replica_specs.iter_mut().filter(|replica_spec| replica_spec.role == WORKER)
    {
        if replica_spec.restart == RestartPolicy::Never {
            replica_spec.restart = RestartPolicy::OnFailure;
        }
    }
}

/// The job ends with its Chief. Without a Chief it ends with Worker 0, or with all Workers if the
/// success policy says so. Without Workers, it ends with all replicas of the first role.
fn success(
    policy: &JsonCursor<'_>,
    replica_specs: &[ReplicaSpec<'_>],
    findings: &mut Findings,
) -> Option<SuccessRule> {
    let named = policy.text().unwrap_or_default();
    if !["", ALL_WORKERS].contains(&named) {
        findings.not_supported(policy.path(), named, &[ALL_WORKERS]);
    }
    let chief =
        roles::index_of(replica_specs, CHIEF).or_else(|| roles::index_of(replica_specs, MASTER));
    if let Some(chief) = chief {
        return Some(SuccessRule::All(chief));
    }
    match roles::index_of(replica_specs, WORKER) {
        Some(worker) if named == ALL_WORKERS => Some(SuccessRule::All(worker)),
        Some(worker) => Some(SuccessRule::First(worker)),
        None => {
            let first_role = replica_specs.iter().find(|replica_spec| replica_spec.count() > 0)?;
            findings.note(
                first_role.node.path(),
                format!("without a Chief and without Workers, the job has succeeded when all {} replicas have", first_role.role),
            );
            roles::index_of(replica_specs, first_role.role).map(SuccessRule::All)
        }
    }
}
