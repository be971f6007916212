//! Renders a job as the Workload that Kueue would have created for it.

use std::collections::BTreeMap;

use muster_kinds::queues::API_VERSION;
use muster_kinds::rfc3339;
use muster_model::queues::{DEFAULT_QUEUE, FlavorName};
use muster_model::{JobId, JobPhase, Rank, ResourceName, RoleSpec, Wait, condition_json};
use muster_state::{Gang, Job, JobStatus, State};
use serde_json::{Value, json};

use super::status::quantity;
use crate::objects::{owner_references, with_version};
use crate::pending::{PendingReasons, pending_message};

/// Renders the Workload of a job. A job that another controller manages has none.
pub fn workload_object(state: &State, waits: &PendingReasons, id: JobId) -> Option<Value> {
    let job = state.job(id).filter(|job| !job.external)?;
    let gang = state.gang(id)?;
    let status = state.status(id)?;
    let policy = &job.gang.scheduling;
    let pending = if state.is_pending(id) { waits.get(id) } else { None };
    let admitted_queue = gang.admission.as_ref().and_then(|admission| admission.queue.as_ref());
    let queue = admitted_queue.or(pending.as_ref().and_then(|pending| pending.queue.as_ref()));
    let priority = pending.as_ref().map(|pending| pending.priority);
    let priority = priority.or(gang.admission.as_ref().map(|admission| admission.priority));
    let mut spec = json!({
        "active": status.phase != JobPhase::Suspended,
        "priority": priority.unwrap_or(0),
        "podSets": job.gang.roles.iter().map(pod_set).collect::<Vec<_>>(),
    });
    if let Some(name) = policy.queue.as_deref().or(queue.map(|_| DEFAULT_QUEUE)) {
        spec["queueName"] = name.into();
    }

    if let Some(name) = &policy.workload_priority_class {
        spec["priorityClassRef"] =
            json!({"group": "kueue.x-k8s.io", "kind": "WorkloadPriorityClass", "name": name});
    } else if let Some(name) = &policy.priority_class {
        spec["priorityClassRef"] =
            json!({"group": "scheduling.k8s.io", "kind": "PriorityClass", "name": name});
    }

    if let Some(limit) = policy.execution_limit {
        spec["maximumExecutionTimeSeconds"] = (limit.0 / 1000).into();
    }

    let wait = match &pending {
        Some(pending) => (pending.cause.name(), pending_message(state, job, pending)),
        None if status.phase == JobPhase::Suspended => ("Suspended", "the job is suspended".into()),
        None => ("PendingEvaluation", Wait::NotTriedYet.to_string()),
    };

    let suffix: String = job.uid.0.chars().take(5).collect();
    let workload = json!({
        "apiVersion": API_VERSION,
        "kind": "Workload",
        "metadata": {
            "name": format!("{}-{}-{suffix}", job.key.kind.0.to_lowercase(), job.key.name),
            "namespace": job.key.namespace,
            "uid": format!("{}-workload", job.uid),
            "creationTimestamp": rfc3339(job.created),
            "labels": {"kueue.x-k8s.io/job-uid": job.uid},
            "ownerReferences": owner_references(job),
        },
        "spec": spec,
        "status": workload_status(job, gang, status, wait),
    });

    Some(with_version(workload, Some(state.job_version(id))))
}

/// `wait` is the reason and the message for a job that is not admitted.
fn workload_status(job: &Job, gang: &Gang, status: &JobStatus, wait: (&str, String)) -> Value {
    let mut rendered = json!({});
    let mut conditions = Vec::new();
    let has_finished = status.phase.is_final();
    if gang.phase.is_placed() || (has_finished && gang.placed_at.is_some()) {
        let at = gang.placed_at.or(status.started).unwrap_or(job.created);
        for name in ["QuotaReserved", "Admitted"] {
            conditions.push(condition_json(name, true, name, "the job is placed", at));
        }
        if let Some(admission) = gang.admission.as_ref().filter(|found| found.queue.is_some()) {
            let mut first_rank = Rank(0);
            let assignments = job.gang.roles.iter().map(|role| {
                let flavors = admission.flavors_of(first_rank);
                first_rank.0 += role.replicas;
                assignment(role, flavors)
            });
            rendered["admission"] = json!({
                "clusterQueue": admission.queue,
                "podSetAssignments": assignments.collect::<Vec<_>>(),
            });
        }
    } else if !has_finished {
        conditions.push(condition_json("QuotaReserved", false, wait.0, &wait.1, gang.since));
    }

    if let Some(preemption) = gang.preemption.as_ref().filter(|found| found.ranks.is_empty()) {
        let cause = format!("{:?}", preemption.cause);
        let message = "the job gave up its place";
        conditions.push(condition_json("Evicted", true, "Preempted", message, preemption.at));
        conditions.push(condition_json("Preempted", true, &cause, message, preemption.at));
    }

    if has_finished {
        let reason = if status.phase == JobPhase::Succeeded { "Succeeded" } else { "Failed" };
        let at = status.completed.unwrap_or(gang.since);
        conditions.push(condition_json("Finished", true, reason, "the job has ended", at));
    }

    if let Some(run_time) = status.run_time.filter(|run_time| run_time.earlier.0 > 0) {
        rendered["accumulatedPastExecutionTimeSeconds"] = (run_time.earlier.0 / 1000).into();
    }
    rendered["conditions"] = conditions.into();
    rendered
}

/// A pod set whose template has only what the queue counts: the requests of the whole pod.
fn pod_set(role: &RoleSpec) -> Value {
    let main = role.pod.main_container();
    let resources = json!({"requests": requests(role, 1)});
    let container = json!({"name": main.name, "image": main.image, "resources": resources});
    json!({
        "name": role.name.lower(),
        "count": role.replicas,
        "template": {"spec": {"containers": [container]}},
    })
}

fn assignment(role: &RoleSpec, flavors: &BTreeMap<ResourceName, FlavorName>) -> Value {
    let usage = requests(role, role.replicas);
    let flavors = flavors.iter().filter(|(resource, _)| usage.contains_key(resource));
    json!({
        "name": role.name.lower(),
        "count": role.replicas,
        "flavors": flavors.collect::<BTreeMap<_, _>>(),
        "resourceUsage": usage,
    })
}

fn requests(role: &RoleSpec, replicas: u32) -> BTreeMap<ResourceName, String> {
    let request = role.pod.request();
    let whole = request.iter().map(|(name, amount)| (name.clone(), u128::from(amount) * 1000));
    let shared =
        (role.gpu_share() > 0).then(|| (ResourceName::nvidia_gpu(), role.gpu_share().into()));
    let shown = |(name, thousandths): (ResourceName, u128)| {
        let text = quantity(&name, thousandths * u128::from(replicas));
        (name, text)
    };
    whole.chain(shared).map(shown).collect()
}
