//! JAXJob (`kubeflow.org/v1`): defaults, validation, expansion.
//!
//! The contract is that of the v1 training operator (`pkg/webhooks/jax`, `pkg/controller.v1/jax`);
//! where Muster differs, `docs/compatibility/training-operator.md` says how. Worker 0 is the
//! coordinator of `jax.distributed`.

#[cfg(test)]
mod tests;

use muster_model::{
    COORDINATOR_VARIABLE, GangSpec, Rendezvous, RestartPolicy, RoleIndex, SuccessRule, Template,
    Variable,
};

use crate::jobs::injection::{Injection, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::roles::{self, Plan, RoleRules};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::findings::Findings;
use crate::pods::{DefaultPort, PodRules};
use crate::schema::{Object, Type, used};

const WORKER: &str = "Worker";
const SPECS: &str = "jaxReplicaSpecs";

pub(crate) struct JaxJob;

static KIND_INFO: KindInfo = KindInfo {
    kind: "JAXJob",
    plural: "jaxjobs",
    singular: "jaxjob",
    operator_name: "jaxjob-controller",
    selector_in_status: true,
    spec: &SPEC,
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "JAXJobSpec",
    fields: &[
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
    ],
};

static RULES: RoleRules = RoleRules {
    types: &[WORKER],
    any_case: false,
    pod: |_| PodRules {
        main_container: Some("jax"),
        port: Some(DefaultPort { name: "jaxjob-port", number: 6666 }),
        ..PodRules::PLAIN
    },
    restart: RestartPolicy::Never,
};

impl Kind for JaxJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let advice = "describe the Workers";
        let replica_specs = roles::read_checked(&job.spec.field(SPECS), &RULES, advice, findings);
        let mut injection = Injection::new();
        injection
            .set("PYTHONUNBUFFERED", text(1))
            // Programs append `:port`, so an IPv6 address needs brackets.
            .set(COORDINATOR_VARIABLE, Template::hole(Variable::LeaderHost))
            .set("COORDINATOR_PORT", Template::hole(Variable::FreePort))
            .set("NUM_PROCESSES", text(roles::total(&replica_specs)))
            .set("PROCESS_ID", Template::hole(Variable::Rank));
        let plan = Plan {
            rendezvous: Rendezvous::None,
            success: roles::index_of(&replica_specs, WORKER).map(SuccessRule::All),
            injection: |_: &_| injection.clone(),
        };
        roles::assemble(job, replica_specs, plan, findings)
    }

    fn is_master(&self, _: &GangSpec, _: RoleIndex, index: u32) -> bool {
        index == 0
    }
}
