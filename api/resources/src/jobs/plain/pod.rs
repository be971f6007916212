//! A bare Pod (`v1`), run as a job with one replica of the same name.
//!
//! Restart policies follow `k8s.io/api/core/v1`, except that a pod that succeeds is not restarted;
//! see `docs/compatibility/kubernetes.md`.

mod columns;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_apimachinery::{Subresource, Verb};
use muster_model::annotations::{Scope, canonical};
use muster_model::{
    ConditionStatus, ConditionType, GangSpec, JobKey, Millis, Naming, Rendezvous, RestartPolicy,
    RoleIndex, RunPolicy, SchedulingPolicy, SuccessRule,
};
use serde_json::{Map, Value, json};

use crate::jobs::injection::Injection;
use crate::jobs::kind::{Job, Kind};
use crate::jobs::kind_info::KindInfo;
use crate::jobs::plain::defaults;
use crate::jobs::replica::Replica;
use crate::jobs::roles::{self, Plan, ReplicaSpec};
use crate::jobs::run_policy::Policies;
use crate::jobs::status::{JobView, insert_times};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::{self, PodRules};
use crate::schema::core::BARE_POD;
use crate::source::Source;

pub(crate) struct BarePod;

static KIND_INFO: KindInfo = KindInfo {
    api_version: "v1",
    kind: "Pod",
    plural: "pods",
    singular: "pod",
    short_names: &["po"],
    spec: &BARE_POD,
    source: Source::Pods,
    scopes: &[Scope::Job, Scope::PodTemplate, Scope::Replica],
    suspend_path: None,
    mutable: &["spec.activeDeadlineSeconds"],
    mutable_suspended: &[],
    columns: columns::COLUMNS,
    subresources: SUBRESOURCES,
    ..KindInfo::TRAINING
};

static SUBRESOURCES: &[Subresource] = &[
    Subresource {
        name: "attach",
        kind: Some(("", "v1", "PodAttachOptions")),
        verbs: &[Verb::Create, Verb::Get],
    },
    Subresource {
        name: "eviction",
        kind: Some(("policy", "v1", "Eviction")),
        verbs: &[Verb::Create],
    },
    Subresource {
        name: "exec",
        kind: Some(("", "v1", "PodExecOptions")),
        verbs: &[Verb::Create, Verb::Get],
    },
    Subresource { name: "log", kind: None, verbs: &[Verb::Get] },
    Subresource {
        name: "portforward",
        kind: Some(("", "v1", "PodPortForwardOptions")),
        verbs: &[Verb::Create, Verb::Get],
    },
    Subresource::STATUS,
];

impl Kind for BarePod {
    fn kind_info(&self) -> &'static KindInfo {
        &KIND_INFO
    }

    fn policies(&self, spec: &JsonCursor<'_>, findings: &mut Findings) -> Policies {
        let field = spec.field("activeDeadlineSeconds");
        let seconds = field.int();
        if let Some(given) = seconds.filter(|seconds| *seconds < 1) {
            findings.invalid(field.path(), given, "must be at least 1");
        }
        let active_deadline =
            seconds.and_then(|seconds| u64::try_from(seconds).ok()).map(Millis::from_secs);
        Policies {
            run: RunPolicy { active_deadline, ..RunPolicy::default() },
            scheduling: SchedulingPolicy::default(),
            managed_by_other: false,
        }
    }

    fn expand(&self, job: &Job<'_>, findings: &mut Findings) -> Option<GangSpec> {
        // The template needs no metadata: the pod's own has already been validated.
        let template = json!({"spec": job.spec.value()?});
        let template = JsonCursor::root(&template);
        let policy = job.spec.field("restartPolicy");
        let restart = match policy.nonempty() {
            None | Some("Always") => RestartPolicy::Always,
            Some("OnFailure") => RestartPolicy::OnFailure,
            Some("Never") => RestartPolicy::Never,
            Some(other) => {
                findings.not_supported(policy.path(), other, &["Always", "OnFailure", "Never"]);
                RestartPolicy::Never
            }
        };
        let mut pod = pods::read(&template, PodRules::PLAIN, findings);
        pod.labels = job.metadata.field("labels").text_map();
        pod.annotations = canonical(job.metadata.field("annotations").text_map());
        pods::mounts::add(&job.metadata.field("annotations"), &mut pod, findings);
        let replica_spec =
            ReplicaSpec { role: "Pod", node: template, declared_count: Some(1), restart, pod };
        let plan = Plan {
            rendezvous: Rendezvous::None,
            success: Some(SuccessRule::All(RoleIndex(0))),
            injection: |_: &_| Injection { naming: Naming::Job, ..Injection::new() },
        };
        roles::assemble(job, vec![replica_spec], plan, findings)
    }

    fn is_master(&self, _: &GangSpec, _: RoleIndex, _: u32) -> bool {
        true
    }

    fn label(&self, _: &JobKey, _: Replica<'_>, _: &mut BTreeMap<String, String>) {}

    fn show(&self, job: &JobView<'_>, spec: &mut Map<String, Value>) -> Map<String, Value> {
        defaults::pod(spec);
        defaults::default(spec, "enableServiceLinks", true);
        status(job)
    }
}

/// Builds the `PodStatus`.
fn status(job: &JobView<'_>) -> Map<String, Value> {
    let holds = |kind| job.conditions.holds(kind);
    let phase = match () {
        () if holds(ConditionType::Succeeded) => "Succeeded",
        () if holds(ConditionType::Failed) => "Failed",
        () if job.is_queued => "Pending",
        () if holds(ConditionType::Running) || holds(ConditionType::Restarting) => "Running",
        () => "Pending",
    };
    let mut status = Map::new();
    status.insert("phase".into(), phase.into());
    let failed = job
        .conditions
        .iter()
        .find(|condition| condition.kind == ConditionType::Failed && condition.status);
    if let Some(failed) = failed {
        status.insert("message".into(), failed.message.as_str().into());
    }
    insert_times(&mut status, [("startTime", job.started)]);
    if let Some(ready) = job.ready {
        let conditions = ["ContainersReady", "Ready"]
            .map(|kind| json!({"type": kind, "status": ConditionStatus::from(ready)}));
        status.insert("conditions".into(), conditions.to_vec().into());
    }
    status
}
