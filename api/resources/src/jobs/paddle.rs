//! PaddleJob (`kubeflow.org/v1`): defaults, validation, expansion.
//!
//! The contract is that of the v1 training operator (`pkg/webhooks/paddlepaddle`,
//! `pkg/controller.v1/paddlepaddle`); where Muster differs,
//! `docs/compatibility/training-operator.md` says how. With a Master, which is a parameter server,
//! the Workers are its trainers; without one they train collectively. Paddle's launcher numbers the
//! replicas itself, so no rank variable is set.

#[cfg(test)]
mod tests;

use muster_model::{
    GangSpec, Rendezvous, RestartPolicy, RoleIndex, SuccessRule, Template, Variable,
};

use crate::jobs::injection::{Injection, leader_endpoint, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::roles::{self, Plan, ReplicaSpec, RoleRules};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::findings::Findings;
use crate::pods::{DefaultPort, PodRules};
use crate::schema::{Object, Type, ignored_with_advice, used};

const MASTER: &str = "Master";
const WORKER: &str = "Worker";
const SPECS: &str = "paddleReplicaSpecs";

pub(crate) struct PaddleJob;

static KIND_INFO: KindInfo = KindInfo {
    kind: "PaddleJob",
    plural: "paddlejobs",
    singular: "paddlejob",
    operator_name: "paddlejob-controller",
    selector_in_status: true,
    spec: &SPEC,
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "PaddleJobSpec",
    fields: &[
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
        used("elasticPolicy", Type::Object(&ELASTIC_POLICY)),
    ],
};

const FIXED_SIZE_ADVICE: &str = "the number of replicas does not change while the job runs";

/// Upstream ignores all of these fields.
static ELASTIC_POLICY: Object = Object {
    name: "PaddleElasticPolicy",
    fields: &[
        ignored_with_advice("minReplicas", Type::Int32, FIXED_SIZE_ADVICE),
        ignored_with_advice("maxReplicas", Type::Int32, FIXED_SIZE_ADVICE),
        ignored_with_advice("maxRestarts", Type::Int32, "use runPolicy.backoffLimit"),
        ignored_with_advice("metrics", Type::List(&Type::Any), FIXED_SIZE_ADVICE),
    ],
};

static RULES: RoleRules = RoleRules {
    types: &[MASTER, WORKER],
    any_case: false,
    pod: |_| PodRules {
        main_container: Some("paddle"),
        port: Some(DefaultPort { name: "master", number: 36_543 }),
        ..PodRules::PLAIN
    },
    restart: RestartPolicy::OnFailure,
};

impl Kind for PaddleJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let advice = "describe Workers, with or without a Master";
        let replica_specs = roles::read_checked(&job.spec.field(SPECS), &RULES, advice, findings);

        let master = roles::index_of(&replica_specs, MASTER);
        let worker = roles::index_of(&replica_specs, WORKER);
        let total = roles::total(&replica_specs);
        let injection = |replica_spec: &ReplicaSpec<'_>| {
            let mut injection = Injection::new();
            injection
                .set("PYTHONUNBUFFERED", text(1))
                .set("PADDLE_JOB_ID", text(job.name))
                .set("PADDLE_NNODES", text(total))
                .set("POD_IP_DUMMY", Template::hole(Variable::NodeAddress))
                // Without it Paddle's launcher takes the address of the host name, which is
                // 127.0.1.1 on many machines.
                .set("POD_IP", Template::hole(Variable::NodeAddress))
                .set("PADDLE_MASTER", leader_endpoint());

            match (master, replica_spec.role) {
                (Some(_), MASTER) => injection.set("PADDLE_SERVER_NUM", text(1)),
                (Some(_), _) => injection.set("PADDLE_TRAINER_NUM", text(1)),
                (None, _) => &mut injection,
            };

            injection
        };

        let success = master.or(worker).map(SuccessRule::All);
        roles::assemble(
            job,
            replica_specs,
            Plan { rendezvous: Rendezvous::None, success, injection },
            findings,
        )
    }

    fn is_master(&self, gang: &GangSpec, role: RoleIndex, _: u32) -> bool {
        gang.role(role).name.0 == MASTER
    }
}
