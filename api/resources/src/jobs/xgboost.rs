//! XGBoostJob (`kubeflow.org/v1`), which also runs LightGBM: defaults, validation, expansion.
//!
//! The contract is that of the v1 training operator (`pkg/webhooks/xgboost`,
//! `pkg/controller.v1/xgboost`); where Muster differs, `docs/compatibility/training-operator.md`
//! says how. Ranks: the Master first, then the Workers. The program of the Master opens XGBoost's
//! tracker at `MASTER_ADDR:MASTER_PORT`.

#[cfg(test)]
mod tests;

use muster_model::{
    GangSpec, Part, PeerPart, Rendezvous, RestartPolicy, RoleIndex, SuccessRule, Template, Variable,
};

use crate::jobs::injection::{Injection, own_peer, peers, text};
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::roles::{self, Plan, ReplicaSpec, RoleRules};
use crate::jobs::schema::{REPLICA_SPEC, RUN_POLICY};
use crate::parse::findings::Findings;
use crate::pods::{DefaultPort, PodRules};
use crate::schema::{Object, Type, used};

const MASTER: &str = "Master";
const WORKER: &str = "Worker";
const PORT: DefaultPort = DefaultPort { name: "xgboostjob-port", number: 9999 };
const SPECS: &str = "xgbReplicaSpecs";

pub(crate) struct XgBoostJob;

static KIND_INFO: KindInfo = KindInfo {
    kind: "XGBoostJob",
    plural: "xgboostjobs",
    singular: "xgboostjob",
    operator_name: "xgboostjob-controller",
    spec: &SPEC,
    ..KindInfo::TRAINING
};

static SPEC: Object = Object {
    name: "XGBoostJobSpec",
    fields: &[
        used("runPolicy", Type::Object(&RUN_POLICY)),
        used(SPECS, Type::Map(&Type::Object(&REPLICA_SPEC))),
    ],
};

static RULES: RoleRules = RoleRules {
    types: &[MASTER, WORKER],
    any_case: false,
    pod: |_| PodRules { main_container: Some("xgboost"), port: Some(PORT), ..PodRules::PLAIN },
    restart: RestartPolicy::Never,
};

impl Kind for XgBoostJob {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        let specs = job.spec.field(SPECS);
        let replica_specs = roles::read(&specs, &RULES, findings);
        roles::check_counts(&specs, &replica_specs, findings);
        match replica_specs.iter().find(|replica_spec| replica_spec.role == MASTER) {
            Some(master) => roles::check_single(master, findings),
            // A null Master was already reported.
            None if specs.value().is_some_and(|map| map.get(MASTER).is_some()) => {}
            None => findings.required(specs.field(MASTER).path(), "must be present"),
        }
        let injection = environment(&replica_specs);
        let success = roles::index_of(&replica_specs, MASTER).map(SuccessRule::All);
        let plan =
            Plan { rendezvous: Rendezvous::None, success, injection: |_: &_| injection.clone() };
        roles::assemble(job, replica_specs, plan, findings)
    }

    fn is_master(&self, gang: &GangSpec, role: RoleIndex, _: u32) -> bool {
        gang.role(role).name.0 == MASTER
    }
}

/// The variables, the same for all replicas.
fn environment(replica_specs: &[ReplicaSpec<'_>]) -> Injection {
    let mut injection = Injection::new();
    let total = roles::total(replica_specs);
    injection
        .set("PYTHONUNBUFFERED", text(1))
        .set("MASTER_ADDR", Template::hole(Variable::LeaderAddress))
        .set("MASTER_PORT", Template::hole(Variable::FreePort))
        .set("WORLD_SIZE", text(total))
        .set("RANK", Template::hole(Variable::Rank));
    let (Some(master), Some(worker)) =
        (roles::index_of(replica_specs, MASTER), roles::index_of(replica_specs, WORKER))
    else {
        return injection;
    };
    let worker_spec = replica_specs.iter().find(|replica_spec| replica_spec.role == WORKER);
    let worker_port = worker_spec.map_or(PORT.number, |worker| worker.declared_port(PORT));
    let endpoint = [PeerPart::Host, PeerPart::Text(":".to_owned()), PeerPart::Port];
    let comma = Part::Text(",".to_owned());
    let endpoints = vec![peers(master, &endpoint, ","), comma, peers(worker, &endpoint, ",")];
    injection
        .set("WORKER_PORT", text(worker_port))
        .set("WORKER_ADDRS", Template(vec![peers(worker, &[PeerPart::Address], ",")]))
        // Workers on one node cannot share a port. LightGBM takes these endpoints as its
        // `machines`.
        .set("MUSTER_ENDPOINTS", Template(endpoints))
        .set("MUSTER_ENDPOINT", Template(vec![own_peer(&endpoint)]));
    injection
}
