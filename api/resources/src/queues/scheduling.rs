//! Translates what a manifest asks of the scheduler, in the dialects of Kubernetes, Kueue, Volcano
//! and KAI.
//!
//! A label or annotation of the job takes precedence over one of its pod templates.

pub(crate) mod group;
mod keys;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_model::annotations::{AFTER, PREEMPTIBLE, canonical};
use muster_model::{
    Dependency, GangSpec, MetaField, Millis, ObjectMeta, RoleSpec, SchedulingPolicy,
    TopologyRequest,
};
use serde_json::Value;

pub(crate) use self::keys::check;
use self::keys::{Meaning, Settings};
pub use self::keys::{
    PREFERRED_TOPOLOGY_ANNOTATION, PRIORITY_CLASS_LABEL, QUEUE_LABEL, REQUIRED_TOPOLOGY_ANNOTATION,
};
use crate::jobs::kind::Job;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// The most jobs that one job may depend on.
const MAX_DEPENDENCIES: usize = 1000;

/// Returns the scheduling policy of a job. `pod_specs` are the `spec` fields of its pod templates.
pub(crate) fn policy(
    job: &Job<'_>,
    roles: &[RoleSpec],
    pod_specs: &[JsonCursor<'_>],
    findings: &mut Findings,
) -> SchedulingPolicy {
    let labels = job.metadata.field("labels").text_map();
    let annotations = canonical(job.metadata.field("annotations").text_map());
    let own = Settings { labels: &labels, annotations: &annotations };
    let values = |meaning: Meaning| {
        let all = std::iter::once(own).chain(roles.iter().map(Settings::of));
        all.flat_map(|settings| settings.values(meaning)).collect::<Vec<&str>>()
    };
    let fields = &job.policies.scheduling;
    let queues = values(Meaning::Queue).into_iter().chain(fields.queue.as_deref());
    let group_class = job.group.field("priorityClassName").nonempty();
    let classes = values(Meaning::PriorityClass)
        .into_iter()
        .chain(fields.priority_class.as_deref())
        .chain(group_class)
        .chain(pod_specs.iter().filter_map(|spec| spec.field("priorityClassName").nonempty()));

    let workload_classes = values(Meaning::WorkloadPriorityClass).into_iter();
    let execution_limit = values(Meaning::ExecutionLimit).into_iter().find_map(keys::seconds);
    let mut policy = SchedulingPolicy {
        queue: first(queues, "queues", job, findings),
        priority_class: first(classes, "priority classes", job, findings),
        workload_priority_class: first(workload_classes, "priority classes", job, findings),
        preemptible: values(Meaning::Preemptible).into_iter().find_map(keys::is_preemptible)
            == Some(true),
        gates: gates(pod_specs, findings),
        dependencies: dependencies(job, findings),
        execution_limit: execution_limit.map(Millis::from_secs),
        topology: own.topology().or_else(|| group::topology(&job.group)),
        ..SchedulingPolicy::default()
    };
    add_role_topologies(&mut policy, job, roles, findings);
    policy
}

/// Returns the first name, and warns if another one differs.
fn first<'n>(
    mut names: impl Iterator<Item = &'n str>,
    what: &str,
    job: &Job<'_>,
    findings: &mut Findings,
) -> Option<String> {
    let first = names.next()?;
    if let Some(other) = names.find(|name| *name != first) {
        let warning = format!(
            "the job names the {what} {first} and {other}; {first} applies to all its replicas"
        );
        findings.note(job.spec.path(), warning);
    }
    Some(first.to_owned())
}

fn gates(pod_specs: &[JsonCursor<'_>], findings: &mut Findings) -> Vec<String> {
    let mut gates = Vec::new();
    for gate in pod_specs.iter().flat_map(|spec| spec.field("schedulingGates").items()) {
        match gate.field("name").nonempty() {
            Some(name) => gates.push(name.to_owned()),
            None => findings.unusable(gate.field("name").path(), "", "give the gate a name"),
        }
    }
    gates.sort_unstable();
    gates.dedup();
    gates
}

/// A mistake here is an error, because the job would otherwise start too early.
fn dependencies(job: &Job<'_>, findings: &mut Findings) -> Vec<Dependency> {
    let annotation = job.metadata.field("annotations").field(AFTER);
    let items = annotation.text().unwrap_or_default().split(',');
    let mut dependencies = Vec::new();
    for item in items.map(str::trim).filter(|item| !item.is_empty()) {
        match item.parse::<Dependency>() {
            Ok(dependency) => {
                dependencies.push(with_known_kind(dependency, job, &annotation, findings))
            }
            Err(_) => findings.invalid(
                annotation.path(),
                item,
                "write the name of a job, optionally after `success:`, `failure:` or `any:`",
            ),
        }
    }
    if dependencies.len() > MAX_DEPENDENCIES {
        let advice = format!("a job may depend on at most {MAX_DEPENDENCIES} others");
        findings.forbidden(annotation.path(), advice);
    }
    dependencies
}

/// Replaces a plural or a short name with the kind.
fn with_known_kind(
    dependency: Dependency,
    job: &Job<'_>,
    annotation: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Dependency {
    let Some(written) = dependency.kind.as_deref() else { return dependency };
    let kind = (job.dependency_kind)(written);
    if kind.is_none() {
        let advice = "is not a kind of job, an experiment or a pipeline run";
        findings.invalid(annotation.path(), written, advice);
    }
    Dependency { kind: kind.map(str::to_ascii_lowercase), ..dependency }
}

/// Adds the requests of the pod templates. Roles share a domain if all of them are in one of
/// Kueue's pod set groups.
fn add_role_topologies(
    policy: &mut SchedulingPolicy,
    job: &Job<'_>,
    roles: &[RoleSpec],
    findings: &mut Findings,
) {
    let group_of = |role| Settings::of(role).values(Meaning::PodSetGroup).next();
    let requests: BTreeMap<_, TopologyRequest> = roles
        .iter()
        .filter_map(|role| Some((role.name.clone(), Settings::of(role).topology()?)))
        .collect();
    let Some(first) = roles.first() else { return };
    let request = requests.get(&first.name);
    let is_one_group = policy.topology.is_none()
        && group_of(first).is_some()
        && roles
            .iter()
            .all(|role| group_of(role) == group_of(first) && requests.get(&role.name) == request);

    if is_one_group {
        policy.topology = request.cloned();
        return;
    }

    if roles.iter().any(|role| group_of(role).is_some()) {
        findings.note(
            job.spec.path(),
            "podset-group-name has an effect only if all roles are in one group and request the \
             same topology",
        );
    }

    policy.role_topology = requests;
}

/// Whether two versions of a job differ in a label or an annotation that concerns the scheduler.
pub(crate) fn metadata_differs(old: &Value, new: &Value) -> bool {
    [MetaField::Labels, MetaField::Annotations]
        .into_iter()
        .any(|map| entries(old, map) != entries(new, map))
}

fn entries(manifest: &Value, map: MetaField) -> BTreeMap<&String, &Value> {
    let entries = manifest.meta(map).as_object().into_iter().flatten();
    entries.filter(|(key, _)| keys::concerns_scheduler(key)).collect()
}

/// Gives a job the queue, priority and preemptibility of the experiment or pipeline run that
/// creates it, unless the job or one of its pod templates has its own.
pub fn inherit_scheduling(owner: &Value, job: &mut Value) {
    for (map, key) in [
        (MetaField::Labels, QUEUE_LABEL),
        (MetaField::Labels, PRIORITY_CLASS_LABEL),
        (MetaField::Annotations, PREEMPTIBLE),
    ] {
        let value = &owner.meta(map)[key];
        if value.is_string() && find_field(&JsonCursor::root(job), key).is_none() {
            job.meta_mut(map)[key] = value.clone();
        }
    }
}

/// Returns the first field with this name, at any depth.
fn find_field<'m>(node: &JsonCursor<'m>, name: &str) -> Option<JsonCursor<'m>> {
    let mut children = node.entries().map(|(_, child)| child).chain(node.items());
    Some(node.field(name))
        .filter(JsonCursor::is_set)
        .or_else(|| children.find_map(|child| find_field(&child, name)))
}

/// Whether a gang asks for something that only replicas which are placed together can have.
pub(crate) fn needs_joint_placement(gang: &GangSpec) -> bool {
    gang.scheduling.topology.is_some()
        || !gang.scheduling.role_topology.is_empty()
        || gang.roles.iter().any(|role| role.pod.options().preflight())
}
