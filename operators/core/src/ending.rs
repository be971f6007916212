//! What happens to a job that has ended, and to its pods.

use std::sync::Arc;

use muster_kinds::RoleCounts;
use muster_model::{CleanPodPolicy, ConditionType, Timestamp};

use crate::action::{Action, Grace, Observation, Outcome};
use crate::dependents::Dependents;
use crate::gang::Gang;
use crate::ledger::{End, Ledger, Phase};
use crate::plan::{InvalidJob, Plan};
use crate::pod::{ContainerRestart, Pod};
use crate::status::{Report, end_message};

/// Fails an invalid job, unless it has pods: an edit or a stricter operator must not end a
/// training.
pub(crate) fn reject(seen: &Observation<'_>, invalid: &InvalidJob, outcome: &mut Outcome) {
    let mut ledger =
        seen.job.ledger.clone().unwrap_or_else(|| Ledger::new(seen.job.uid.clone(), seen.now));
    if !seen.pods.is_empty()
        || seen.predecessor.is_some()
        || !matches!(ledger.phase, Phase::Waiting { .. })
    {
        let message =
            format!("The job's pods are left alone until it is corrected. {}", invalid.message);
        return outcome.warn("InvalidSpec", message);
    }
    let end = End::Invalid { message: invalid.message.clone() };
    let announcement = announce(seen, &end);
    ledger.enter(Phase::Ended { end, is_clean: false }, seen.now);
    outcome.actions.extend([Action::Record(Box::new(ledger.clone())), announcement]);
    clean_up(seen, &ledger, outcome);
}

pub(crate) fn announce(seen: &Observation<'_>, end: &End) -> Action {
    let condition =
        if *end == End::Succeeded { ConditionType::Succeeded } else { ConditionType::Failed };
    Action::Announce { condition, holds: true, message: end_message(seen.job, end) }
}

/// Stops and removes what the job's end calls for, and writes its final status.
pub(crate) fn clean_up(seen: &Observation<'_>, ledger: &Ledger, outcome: &mut Outcome) {
    let Phase::Ended { end, is_clean } = &ledger.phase else { return };
    let plan = if *is_clean { None } else { seen.plan.and_then(|plan| plan.as_ref().ok()) };
    let policy = plan.map(|plan| plan.gang.run_policy.clean_pod_policy).unwrap_or_default();
    let has_succeeded = *end == End::Succeeded;

    // The status counts the pods, so it comes before their deletion.
    if !seen.job.has_final_condition() {
        let roles = plan.map(|plan| final_counts(plan, seen, ledger, end)).unwrap_or_default();
        let report = Report {
            job: seen.job,
            ledger,
            roles,
            is_suspended: false,
            obstacle: None,
            now: seen.now,
        };
        outcome.actions.extend(report.write());
    }

    // A pod in which the kubelet restarts a failed container has the log of the failure.
    let has_failed = matches!(end, End::Failed { .. });
    let is_kept = |pod: &Pod| pod.is_stopped || (has_failed && pod.is_retrying());
    let is_removed = |pod: &Pod| match policy {
        CleanPodPolicy::All => true,
        _ if is_kept(pod) => false,
        CleanPodPolicy::Running => !pod.is_over,
        // The ranks of a failed job would hold their GPUs until somebody looks.
        CleanPodPolicy::None => !pod.is_over && (pod.is_gated || !has_succeeded),
    };

    let grace = |pod: &Pod| match (plan, end) {
        (Some(plan), End::Failed { .. } | End::Invalid { .. }) => plan.short_grace(pod),
        _ => Grace::Whole,
    };
    let pods = settled_pods(seen, ledger, outcome);
    outcome.delete(pods.iter().copied().filter(|pod| is_removed(pod)), grace);
    for pod in pods.iter().filter(|pod| !pod.is_over && !is_removed(pod)) {
        if is_kept(pod) || stop_time(pod, ledger).is_some_and(|at| outcome.is_due(at, seen.now)) {
            outcome.stop(pod);
        }
    }

    if has_succeeded && !is_clean {
        warn_about_failed_container(seen, ledger, outcome);
    }

    if !is_clean && pods.len() == seen.pods.len() {
        if let Some(plan) = plan {
            let mut objects = Vec::from_iter(plan.pod_group());
            if policy != CleanPodPolicy::None {
                objects.extend(plan.services(Dependents::All));
            }
            for object in objects {
                outcome.actions.push(Action::DeleteObject { path: object.path() });
            }
        }

        let phase = Phase::Ended { end: end.clone(), is_clean: true };
        outcome.actions.push(Action::Record(Box::new(Ledger { phase, ..ledger.clone() })));
    }
}

/// Whether the job and the program of this pod have succeeded, and another container still runs.
pub(crate) fn is_finishing(pod: &Pod, ledger: &Ledger) -> bool {
    matches!(ledger.phase, Phase::Ended { end: End::Succeeded, .. })
        && !pod.is_over
        && has_finished_program(pod, ledger)
}

/// Whether the program has exited with 0 in a pod that nobody has asked to stop.
fn has_finished_program(pod: &Pod, ledger: &Ledger) -> bool {
    let mut programs = ledger.run.main_containers.iter();
    !pod.is_stopped && !pod.is_terminating() && programs.any(|it| pod.has_exited_with_zero(it))
}

/// Returns the pods that have no time left to finish their work. An uploader cannot be told from a
/// proxy, so a container that is cut off is reported.
fn settled_pods<'a>(
    seen: &Observation<'a>,
    ledger: &Ledger,
    outcome: &mut Outcome,
) -> Vec<&'a Arc<Pod>> {
    let mut pods = Vec::new();
    for pod in seen.pods {
        let has_time_left = is_finishing(pod, ledger)
            && stop_time(pod, ledger).is_some_and(|at| !outcome.is_due(at, seen.now));
        if !has_time_left {
            pods.push(pod);
        }
    }

    if let Some(pod) = pods.iter().find(|pod| is_finishing(pod, ledger)) {
        let message = format!(
            "Pod {} is stopped, because a container still runs {} after its program has ended. If \
             it had work left, such as an upload, raise terminationGracePeriodSeconds.",
            pod.name, pod.grace
        );
        outcome.warn("ContainerStopped", message);
    }
    pods
}

/// Reports the first container that has failed for good beside a program that has succeeded.
fn warn_about_failed_container(seen: &Observation<'_>, ledger: &Ledger, outcome: &mut Outcome) {
    for pod in seen.pods.iter().filter(|pod| has_finished_program(pod, ledger)) {
        let mut failures = pod.exits.iter().filter(|exit| !exit.status.is_success());
        if let Some(exit) = failures.find(|exit| exit.restart == ContainerRestart::Never) {
            return outcome.warn("ContainerFailed", pod.describe_failure(exit));
        }
    }
}

/// When to stop a pod that outlives its program, for example because of a proxy. Until then, its
/// other containers may finish their work.
fn stop_time(pod: &Pod, ledger: &Ledger) -> Option<Timestamp> {
    let mut times = Vec::new();
    for exit in &pod.exits {
        if exit.is_init || !ledger.run.main_containers.contains(&exit.container) {
            continue;
        }
        if !exit.is_previous {
            times.push(pod.time_of(exit).max(ledger.since));
        } else if pod.time_of(exit) > ledger.since {
            // The kubelet restarts a program that has nobody to work with.
            times.push(ledger.since);
        }
    }
    times.into_iter().min().map(|ended| ended.plus(pod.grace))
}

/// Deletes the job when its time to live is over.
pub(crate) fn expire(seen: &Observation<'_>, outcome: &mut Outcome) {
    let job = seen.job;
    if let Some(ledger) = &job.ledger
        && seen.pods.iter().any(|pod| is_finishing(pod, ledger))
    {
        return;
    }

    if let (Some(completed), Some(time_to_live)) = (job.status.completed, job.time_to_live())
        && outcome.is_due(completed.plus(time_to_live), seen.now)
    {
        outcome.actions.push(Action::DeleteJob);
    }
}

fn final_counts(
    plan: &Plan,
    seen: &Observation<'_>,
    ledger: &Ledger,
    end: &End,
) -> Vec<RoleCounts> {
    let mut roles = Gang::new(plan, ledger, seen.pods).role_counts(seen.job);
    if *end == End::Succeeded {
        let deciding = &mut roles[plan.gang.success.role().0];
        deciding.succeeded = deciding.succeeded.max(1);
        return roles;
    }
    for counts in &mut roles {
        counts.active = 0;
    }
    if let End::Failed { rank: Some(rank), .. } = end {
        let blamed = &mut roles[plan.role_of(*rank).0];
        blamed.failed = blamed.failed.max(1);
    }
    roles
}
