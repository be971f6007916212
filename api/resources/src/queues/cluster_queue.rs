//! ClusterQueue (`kueue.x-k8s.io`): a pool of quota, and the policies of the jobs that wait for it.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::annotations::Scope;
use muster_model::queues::{self, Fungibility, Preemption, PreemptionPolicy, StopPolicy};
use muster_model::{LabelRule, Rule};
use serde_json::Value;

use super::{Version, choice, limits, member};
use crate::metadata;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods;
use crate::resource::{Access, Definition, Properties};
use crate::schema;
use crate::schema::Type::{Any, Int32, List, Object as Obj, Text};
use crate::schema::{Object, ignored_with_advice, used};

const NO_CHECKS_ADVICE: &str = "a job starts as soon as it has quota and nodes";

static SPEC: Object = Object {
    name: "ClusterQueueSpec",
    fields: &[
        used("resourceGroups", member::GROUPS),
        used("cohortName", Text),
        used("cohort", Text),
        used("queueingStrategy", Text),
        used("namespaceSelector", Obj(&schema::LABEL_SELECTOR)),
        used("flavorFungibility", Obj(&FUNGIBILITY)),
        used("preemption", Obj(&PREEMPTION)),
        used("stopPolicy", Text),
        used("fairSharing", Obj(&member::FAIR_SHARING)),
        ignored_with_advice("admissionChecks", List(&Text), NO_CHECKS_ADVICE),
        ignored_with_advice("admissionChecksStrategy", Any, NO_CHECKS_ADVICE),
        ignored_with_advice(
            "admissionScope",
            Any,
            "among equal priorities, the user with the least recent usage always goes first",
        ),
        ignored_with_advice("concurrentAdmissionPolicy", Any, "a running job keeps its flavor"),
    ],
};

static FUNGIBILITY: Object = Object {
    name: "FlavorFungibility",
    fields: &[used("whenCanBorrow", Text), used("whenCanPreempt", Text), used("preference", Text)],
};

static PREEMPTION: Object = Object {
    name: "ClusterQueuePreemption",
    fields: &[
        used("withinClusterQueue", Text),
        used("reclaimWithinCohort", Text),
        used("borrowWithinCohort", Obj(&BORROW_WITHIN_COHORT)),
    ],
};

static BORROW_WITHIN_COHORT: Object = Object {
    name: "BorrowWithinCohort",
    fields: &[used("policy", Text), used("maxPriorityThreshold", Int32)],
};

pub(crate) struct ClusterQueue(pub(crate) Version);

impl Definition for ClusterQueue {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "ClusterQueue",
                plural: "clusterqueues",
                singular: "clusterqueue",
                short_names: &["cq"],
                subresources: &[Subresource::STATUS],
                ..self.0.info()
            },
            access: Access::Limiting,
            columns: const {
                &[
                    Column::NAME,
                    Column::text("Cohort", |queue, _| cohort_of(queue).unwrap_or_default().into()),
                    Column::text("Strategy", |queue, _| {
                        queue["spec"]["queueingStrategy"]
                            .as_str()
                            .unwrap_or("BestEffortFIFO")
                            .into()
                    })
                    .wide(),
                    PENDING_WORKLOADS,
                    ADMITTED_WORKLOADS.wide(),
                ]
            },
            spec: Some(&SPEC),
            annotation_scopes: &[Scope::ClusterQueue],
            ..Properties::DEFAULT
        }
    }

    fn check(&self, queue: &JsonCursor<'_>, findings: &mut Findings) {
        read(queue, findings);
    }
}

pub(super) const PENDING_WORKLOADS: Column =
    Column::integer("Pending Workloads", |queue, _| queue["status"]["pendingWorkloads"].clone());
pub(super) const ADMITTED_WORKLOADS: Column =
    Column::integer("Admitted Workloads", |queue, _| queue["status"]["admittedWorkloads"].clone());

/// The cohort of a ClusterQueue of either version.
pub(super) fn cohort_of(queue: &Value) -> Option<&str> {
    let name = |field: &str| queue["spec"][field].as_str().filter(|name| !name.is_empty());
    name("cohortName").or_else(|| name("cohort"))
}

pub(super) fn read(queue: &JsonCursor<'_>, findings: &mut Findings) -> queues::ClusterQueue {
    let spec = queue.field("spec");
    let mut cohort = spec.field("cohortName");
    let older = spec.field("cohort");
    match (cohort.nonempty(), older.nonempty()) {
        (Some(name), Some(other)) if name != other => {
            findings.invalid(older.path(), other, "is the old name of cohortName; set only one");
        }
        (None, Some(_)) => cohort = older,
        _ => {}
    }

    let member = member::read(&spec, &cohort, findings);
    let preemption = preemption(&spec.field("preemption"), findings);
    let fair_sharing = spec.field("fairSharing");
    if member.weight.is_some() && member.parent.is_none() {
        findings.note(fair_sharing.path(), "has no effect without a cohortName");
    }

    if member.weight.is_some() && preemption.while_borrowing_up_to.is_some() {
        let path = spec.path().field("preemption").field("borrowWithinCohort");
        findings.note(&path, "has no effect with fairSharing, where the shares decide");
    }

    let strategies = [("BestEffortFIFO", false), ("StrictFIFO", true)];
    queues::ClusterQueue {
        member,
        namespace_selector: selector(&spec.field("namespaceSelector"), findings),
        is_strict_fifo: choice(&spec.field("queueingStrategy"), &strategies, findings),
        preemption,
        fungibility: fungibility(&spec.field("flavorFungibility"), findings),
        stop: stop_policy(&spec, findings),
        limits: limits::of_queue(queue, findings),
    }
}

pub(super) fn stop_policy(spec: &JsonCursor<'_>, findings: &mut Findings) -> StopPolicy {
    let policies = [
        ("None", StopPolicy::None),
        ("Hold", StopPolicy::Hold),
        ("HoldAndDrain", StopPolicy::HoldAndDrain),
    ];
    choice(&spec.field("stopPolicy"), &policies, findings)
}

fn selector(selector: &JsonCursor<'_>, findings: &mut Findings) -> Option<Vec<LabelRule>> {
    if !selector.is_set() {
        let warning =
            "without it the queue admits no job; `namespaceSelector: {}` admits all namespaces";
        findings.note(selector.path(), warning);
        return None;
    }
    let labels = selector.field("matchLabels");
    metadata::check_labels(&labels, findings);
    let equals = |(key, value)| LabelRule { key, rule: Rule::In(vec![value]) };
    let expressions = pods::nodes::term(selector, findings).labels;
    Some(labels.text_map().into_iter().map(equals).chain(expressions).collect())
}

fn preemption(preemption: &JsonCursor<'_>, findings: &mut Findings) -> Preemption {
    let never = ("Never", PreemptionPolicy::Never);
    let lower = ("LowerPriority", PreemptionPolicy::LowerPriority);
    let newer = ("LowerOrNewerEqualPriority", PreemptionPolicy::LowerOrNewerEqualPriority);
    let any = ("Any", PreemptionPolicy::Any);
    let within_queue =
        choice(&preemption.field("withinClusterQueue"), &[never, lower, newer], findings);
    let reclaim = choice(&preemption.field("reclaimWithinCohort"), &[never, lower, any], findings);
    let borrowing = preemption.field("borrowWithinCohort");
    let policy = borrowing.field("policy");
    let threshold = borrowing.field("maxPriorityThreshold");
    let preempts_while_borrowing = choice(&policy, &[never, lower], findings) == lower.1;
    if preempts_while_borrowing && reclaim == PreemptionPolicy::Never {
        findings.invalid(policy.path(), lower.0, "needs a reclaimWithinCohort other than Never");
    }
    if threshold.is_set() && !preempts_while_borrowing {
        findings.note(threshold.path(), "has no effect unless the policy is LowerPriority");
    }
    let threshold = threshold.int().and_then(|value| i32::try_from(value).ok()).unwrap_or(i32::MAX);
    Preemption {
        within_queue,
        reclaim,
        while_borrowing_up_to: preempts_while_borrowing.then_some(threshold),
    }
}

fn fungibility(fungibility: &JsonCursor<'_>, findings: &mut Findings) -> Fungibility {
    let when_borrowing = [("MayStopSearch", false), ("TryNextFlavor", true), ("Borrow", false)];
    let when_preempting = [("TryNextFlavor", false), ("MayStopSearch", true), ("Preempt", true)];
    let preferences = [("BorrowingOverPreemption", false), ("PreemptionOverBorrowing", true)];
    let preference = fungibility.field("preference");
    let read = Fungibility {
        avoids_borrowing: choice(&fungibility.field("whenCanBorrow"), &when_borrowing, findings),
        preempts_early: choice(&fungibility.field("whenCanPreempt"), &when_preempting, findings),
        prefers_preemption: choice(&preference, &preferences, findings),
    };
    if preference.is_set() && (!read.avoids_borrowing || read.preempts_early) {
        let advice = "needs whenCanBorrow and whenCanPreempt to be TryNextFlavor";
        findings.forbidden(preference.path(), advice);
    }
    read
}
