//! Kubernetes' own gang fields, which a Job has in `spec.scheduling` and a PodGroup in `spec`.

use std::collections::BTreeMap;

use muster_model::{GangSpec, TopologyRequest, is_label_key};
use serde_json::Value;

use super::find_field;
use crate::jobs::kind::Kind;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::schema::Type::{Any, Int32, List, Object as Obj, Text};
use crate::schema::{Field, Object, descriptive, ignored, unsupported, used};

/// The `spec` of each PodGroup of a namespace, by name.
pub type PodGroups = BTreeMap<String, Value>;

const POLICY: Field = used(
    "schedulingPolicy",
    Obj(&Object {
        name: "PodGroupSchedulingPolicy",
        fields: &[
            used("basic", Any),
            used(
                "gang",
                Obj(&Object { name: "GangSchedulingPolicy", fields: &[used("minCount", Int32)] }),
            ),
        ],
    }),
);

const CONSTRAINTS: Field = used(
    "schedulingConstraints",
    Obj(&Object {
        name: "PodGroupSchedulingConstraints",
        fields: &[used(
            "topology",
            List(&Obj(&Object { name: "TopologyConstraint", fields: &[used("key", Text)] })),
        )],
    }),
);

const DISRUPTION: Field = used(
    "disruptionMode",
    Obj(&Object { name: "DisruptionMode", fields: &[used("all", Any), used("single", Any)] }),
);

const CLAIMS: Field = unsupported("resourceClaims", Any, "ask for devices under resources.limits");

pub(crate) static JOB_SCHEDULING: Object = Object {
    name: "JobSchedulingConfiguration",
    fields: &[POLICY, CONSTRAINTS, DISRUPTION, CLAIMS],
};

pub(crate) static POD_GROUP_SPEC: Object = Object {
    name: "PodGroupSpec",
    fields: &[
        POLICY,
        CONSTRAINTS,
        DISRUPTION,
        CLAIMS,
        used("priorityClassName", Text),
        ignored("parentCompositePodGroupName", Text),
        ignored("preemptionPolicy", Text),
        ignored("priority", Int32),
        descriptive("podGroupTemplateRef", Any),
        descriptive("workloadRef", Any),
    ],
};

/// Checks the values of the gang fields.
pub(crate) fn check(group: &JsonCursor<'_>, findings: &mut Findings) {
    for (name, choices) in
        [("schedulingPolicy", ["basic", "gang"]), ("disruptionMode", ["all", "single"])]
    {
        let union = group.field(name);
        if choices.iter().all(|choice| union.field(choice).is_set()) {
            findings
                .forbidden(union.path(), format!("set either {} or {}", choices[0], choices[1]));
        }
    }
    let count = min_count(group);
    if let Some(given) = count.int().filter(|given| *given < 1) {
        findings.invalid(count.path(), given, "must be at least 1");
    }
    for (index, constraint) in
        group.field("schedulingConstraints").field("topology").items().enumerate()
    {
        let key = constraint.field("key");
        if index > 0 {
            findings.forbidden(constraint.path(), "a group has at most one topology constraint");
        } else if !key.text().is_some_and(is_label_key) {
            findings.invalid(
                key.path(),
                key.text().unwrap_or_default(),
                "name a label of the nodes",
            );
        }
    }
}

/// Returns a job's gang fields: its own, or else those of the PodGroup that its pods name.
pub(crate) fn find<'m>(
    kind: &dyn Kind,
    spec: &JsonCursor<'m>,
    groups: &'m PodGroups,
    findings: &mut Findings,
) -> JsonCursor<'m> {
    let own = spec.field("scheduling");
    let value = if kind.kind_info().spec.has("scheduling") { own.value() } else { None };
    let own = JsonCursor::new(value, own.path().clone());
    check(&own, findings);
    let Some(reference) = find_field(spec, "schedulingGroup") else { return own };
    let name = reference.field("podGroupName").text().unwrap_or_default();
    if own.is_set() {
        findings.note(reference.path(), "has no effect, because the job has spec.scheduling");
        return own;
    }
    if !groups.contains_key(name) {
        let warning = format!(
            "there is no PodGroup {name:?}, so the job runs without it; create the PodGroup first"
        );
        findings.note(reference.path(), warning);
    }
    JsonCursor::new(groups.get(name), reference.path().clone())
}

fn min_count<'m>(group: &JsonCursor<'m>) -> JsonCursor<'m> {
    group.field("schedulingPolicy").field("gang").field("minCount")
}

pub(super) fn topology(group: &JsonCursor<'_>) -> Option<TopologyRequest> {
    let constraint = group.field("schedulingConstraints").field("topology").items().next()?;
    Some(TopologyRequest::Required(constraint.field("key").nonempty()?.to_owned()))
}

/// Whether the pods may start one by one, or `None` if the group does not say.
pub(crate) fn is_independent(group: &JsonCursor<'_>) -> Option<bool> {
    let policy = group.field("schedulingPolicy");
    if policy.field("basic").is_set() || min_count(group).int() == Some(1) {
        return Some(true);
    }
    policy.field("gang").is_set().then_some(false)
}

/// Warns about what a group asks for and its job does not get.
pub(crate) fn warn_about_differences(
    group: &JsonCursor<'_>,
    gang: &GangSpec,
    findings: &mut Findings,
) {
    let is_array = gang.scheduling.array.is_some();
    let size = i64::from(gang.places(0));
    let count = min_count(group);
    let policy = group.field("schedulingPolicy");
    let mode = group.field("disruptionMode");
    if count.int().is_some_and(|count| count > size) {
        let warning = format!(
            "the job starts with its own {size} pods and does not wait for others; put the pods of \
             a gang into one job"
        );
        findings.note(count.path(), warning);
    } else if !is_array
        && size > 1
        && (policy.field("basic").is_set() || count.int().is_some_and(|count| count < size))
    {
        findings.note(policy.path(), format!("all {size} pods of this job are placed at once"));
    }
    if is_array && mode.field("all").is_set() {
        findings.note(mode.path(), "the indexes of an array are preempted one by one");
    } else if !is_array && size > 1 && mode.field("single").is_set() {
        findings.note(mode.path(), "a gang is preempted as a whole");
    }
}
