//! MXJob (`kubeflow.org/v1`, until v1.8 of the training operator): defaults, validation, expansion.
//!
//! The contract is that of `pkg/apis/kubeflow.org/v1/mxnet_*` and `pkg/controller.v1/mxnet` at
//! v1.8.1; where Muster differs, `docs/compatibility/training-operator.md` says how. It runs
//! MXNet's parameter servers (`MXTrain`), BytePS, and TVM's auto-tuning (`MXTune`). Replicas find
//! each other through `MX_CONFIG` and the `DMLC_*` variables.

mod config;
#[cfg(test)]
mod tests;

use muster_model::{
    FieldPath, GangSpec, Rendezvous, RestartPolicy, RoleIndex, SuccessRule, Template, Variable,
};

use crate::jobs::injection::{Injection, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::roles::{self, Plan, ReplicaSpec, RoleRules};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::findings::Findings;
use crate::pods::{DefaultPort, PodRules};
use crate::schema::{Object, Type, used};

const SCHEDULER: &str = "Scheduler";
const SERVER: &str = "Server";
const WORKER: &str = "Worker";
const TUNER: &str = "Tuner";
const TRAIN: &str = "MXTrain";
const TUNE: &str = "MXTune";
const SPECS: &str = "mxReplicaSpecs";

pub(crate) struct MxJob;

static KIND_INFO: KindInfo = KindInfo {
    kind: "MXJob",
    plural: "mxjobs",
    singular: "mxjob",
    operator_name: "mxjob-controller",
    spec: &SPEC,
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "MXJobSpec",
    fields: &[
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used("jobMode", Type::Text),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
    ],
};

static RULES: RoleRules = RoleRules {
    types: &[SCHEDULER, SERVER, WORKER, "TunerTracker", "TunerServer", TUNER],
    any_case: true,
    pod: |_| PodRules {
        main_container: Some("mxnet"),
        port: Some(DefaultPort { name: "mxjob-port", number: 9091 }),
        ..PodRules::PLAIN
    },
    restart: RestartPolicy::Never,
};

impl Kind for MxJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        findings.note(
            &FieldPath::root().field("kind"),
            "the training operator has no MXJob since v1.9, and MXNet is no longer developed",
        );

        let advice = "describe a Scheduler, Servers and Workers";
        let replica_specs = roles::read_checked(&job.spec.field(SPECS), &RULES, advice, findings);

        let mode = job.spec.field("jobMode");
        match mode.nonempty() {
            Some(TRAIN | TUNE) => {}
            Some(other) => findings.not_supported(mode.path(), other, &[TRAIN, TUNE]),
            None => findings.required(mode.path(), format!("write {TRAIN} or {TUNE}")),
        }

        let cluster = config::Cluster::of(&replica_specs);
        let root = root_of(&replica_specs);
        let counts = [SERVER, WORKER].map(|role| count_of(&replica_specs, role));
        let injection = |replica_spec: &ReplicaSpec<'_>| {
            let role = replica_spec.role.to_ascii_lowercase();
            let mut injection = Injection::new();
            let (uri, port) = root.clone();
            injection
                .set("MX_CONFIG", cluster.config_of(&role))
                .set("DMLC_PS_ROOT_PORT", port)
                .set("DMLC_PS_ROOT_URI", uri)
                .set("DMLC_NUM_SERVER", text(counts[0]))
                .set("DMLC_NUM_WORKER", text(counts[1]))
                .set("DMLC_ROLE", text(role))
                .set("DMLC_USE_KUBERNETES", text(1));
            if replica_spec.role == WORKER {
                injection.set("DMLC_WORKER_ID", Template::hole(Variable::RoleIndex));
            }
            injection
        };

        let success = success(&replica_specs, mode.text() == Some(TUNE));
        roles::assemble(
            job,
            replica_specs,
            Plan { rendezvous: Rendezvous::None, success, injection },
            findings,
        )
    }

    /// Upstream labels the Servers, oddly.
    fn is_master(&self, gang: &GangSpec, role: RoleIndex, _: u32) -> bool {
        gang.role(role).name.0 == SERVER
    }
}

fn count_of(replica_specs: &[ReplicaSpec<'_>], role: &str) -> u32 {
    replica_specs
        .iter()
        .find(|replica_spec| replica_spec.role == role)
        .map_or(0, ReplicaSpec::count)
}

/// Host and port of the first Scheduler, which is rank 0 where there is one.
fn root_of(replica_specs: &[ReplicaSpec<'_>]) -> (Template, Template) {
    match roles::index_of(replica_specs, SCHEDULER) {
        Some(_) => (Template::hole(Variable::LeaderAddress), Template::hole(Variable::FreePort)),
        None => (text(""), text(0)),
    }
}

/// The job ends with the Tuner in a tuning job, else with the Scheduler, else with the Workers.
/// Upstream never ends other jobs; here all replicas of their first type must succeed.
fn success(replica_specs: &[ReplicaSpec<'_>], tunes: bool) -> Option<SuccessRule> {
    let tuner = if tunes { roles::index_of(replica_specs, TUNER) } else { None };
    let deciding_role = tuner
        .or_else(|| roles::index_of(replica_specs, SCHEDULER))
        .or_else(|| roles::index_of(replica_specs, WORKER))
        .or_else(|| {
            replica_specs
                .iter()
                .find_map(|replica_spec| roles::index_of(replica_specs, replica_spec.role))
        });
    deciding_role.map(SuccessRule::All)
}
