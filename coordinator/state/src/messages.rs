//! The messages of job conditions and events.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::annotations::{FAIL_ON, RESTART_ARGS};
use muster_model::finding::FindingKind;
use muster_model::pins::LAST_FINITE;
use muster_model::{
    AfterStop, Cause, ConditionType, Exit, ExitStatus, GangSpec, GpuVendor, JobId, JobKey,
    JobOrigin, Millis, NodeId, NodeName, PreemptionCause, ReachedLimit, ReplicaId, RestartPolicy,
    Severity, Slot, TrainingStep, Victim,
};

use crate::draft::Draft;
use crate::health::MatchedFault;
use crate::lifecycle::StopCause;
use crate::lifecycle::{eviction_due, set_condition, step_name};
use crate::record::{Failure, Node};
use crate::run_time::{LimitSource, ending_limit};
use crate::training;

fn subject(draft: &Draft<'_>, job: JobId) -> String {
    draft.expect_job(job).key.to_string()
}

pub(crate) fn origin(draft: &Draft<'_>, job: JobId) -> JobOrigin {
    let role = draft.expect_job(job).gang.roles.first();
    role.map(|role| role.pod.options().origin()).unwrap_or_default()
}

fn condition_event(
    draft: &mut Draft<'_>,
    job: JobId,
    severity: Severity,
    condition: ConditionType,
    holds: bool,
    message: String,
) {
    let reason = condition.reason(&draft.expect_job(job).key.kind, holds);
    draft.event(job, severity, muster_model::EventReason(reason), message);
}

pub(crate) fn created(draft: &mut Draft<'_>, job: JobId) {
    let message = format!("{} was accepted.", subject(draft, job));
    set_condition(draft, job, ConditionType::Created, true, message);
}

pub(crate) fn suspended_message(draft: &Draft<'_>, job: JobId) -> String {
    format!("{} is suspended.", subject(draft, job))
}

pub(crate) fn suspended(draft: &mut Draft<'_>, job: JobId) {
    let message = suspended_message(draft, job);
    set_condition(draft, job, ConditionType::Suspended, true, message.clone());
    condition_event(draft, job, Severity::Normal, ConditionType::Suspended, true, message);
}

pub(crate) fn resumed(draft: &mut Draft<'_>, job: JobId) {
    let message = format!("{} is resumed.", subject(draft, job));
    set_condition(draft, job, ConditionType::Suspended, false, message.clone());
    condition_event(draft, job, Severity::Normal, ConditionType::Suspended, false, message);
}

pub(crate) fn placed(draft: &mut Draft<'_>, job: JobId, places: &[Slot]) {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for slot in places {
        *counts.entry(slot.node).or_default() += 1;
    }

    let shown: Vec<String> = counts
        .iter()
        .take(8)
        .filter_map(|(id, count)| Some(format!("{} ({count})", draft.node(*id)?.name)))
        .collect();

    let more = match counts.len() {
        0..=8 => String::new(),
        total => format!(" and {} more", total - 8),
    };
    let message = match places {
        [slot] => {
            let name = draft.node(slot.node).map(|node| node.name.to_string()).unwrap_or_default();
            format!("Placed 1 replica on {name}.")
        }
        _ => format!("Placed {} replicas on {}{more}.", places.len(), shown.join(", ")),
    };
    draft.event(job, Severity::Normal, "Scheduled".into(), message);

    let spread = nodes_of_spread_replicas(&draft.expect_job(job).gang, places);
    let replicas = spread.len();
    let count = BTreeSet::from_iter(spread).len();
    if count < replicas {
        let nodes = if count == 1 { "1 node" } else { &*format!("{count} nodes") };
        let message =
            format!("{replicas} replicas share {nodes}, because no other node can run them now.");
        draft.event(job, Severity::Warning, "SharedNode".into(), message);
    }

    if counts.len() > 1
        && let Some(message) = mixed_gpu_models(draft, job, places)
    {
        draft.event(job, Severity::Warning, "MixedGpuModels".into(), message);
    }
}

/// Returns the node of each replica that should have one to itself.
fn nodes_of_spread_replicas(gang: &GangSpec, places: &[Slot]) -> Vec<NodeId> {
    // The optional replicas of an elastic gang belong to its last role.
    let roles = gang.ranks().map(|(_, role, _)| gang.role(role));
    let roles = roles.chain(gang.roles.last().into_iter().cycle());
    let spread = places.iter().zip(roles).filter(|(_, role)| role.pod.options().spread());
    spread.map(|(slot, _)| slot.node).collect()
}

/// Describes the GPU models of a gang that has several without having asked for them.
fn mixed_gpu_models(draft: &Draft<'_>, job: JobId, places: &[Slot]) -> Option<String> {
    let gang = &draft.expect_job(job).gang;
    // The indexes of an array do not wait for each other.
    if gang.scheduling.array.is_some() {
        return None;
    }

    let mut models = BTreeSet::new();
    let mut rest = places;
    for (index, role) in gang.roles.iter().enumerate() {
        // The optional replicas of an elastic gang belong to its last role.
        let is_last = index + 1 == gang.roles.len();
        let count = if is_last { rest.len() } else { rest.len().min(role.replicas as usize) };
        let (slots, others) = rest.split_at(count);
        rest = others;
        if !role.uses_gpus() {
            continue;
        }

        let selector = role.pod.node_rules().selector;
        for node in slots.iter().filter_map(|slot| draft.node(slot.node)) {
            let label = GpuVendor::of(&node.capacity).model_label();
            if !selector.contains_key(label) {
                models.extend(node.label(label).map(String::as_str));
            }
        }
    }

    (models.len() > 1).then(|| {
        format!(
            "The replicas have different GPU models ({}), and the slowest sets the pace. To wait \
             for one model, name it with `muster run --gpu-model` or in a nodeSelector.",
            Vec::from_iter(models).join(", ")
        )
    })
}

pub(crate) fn running(draft: &Draft<'_>, job: JobId) -> String {
    format!("{} is running.", subject(draft, job))
}

pub(crate) fn succeeded(draft: &mut Draft<'_>, job: JobId) -> String {
    let message = format!("{} succeeded.", subject(draft, job));
    condition_event(draft, job, Severity::Normal, ConditionType::Succeeded, true, message.clone());
    message
}

pub(crate) fn failed(draft: &mut Draft<'_>, job: JobId, message: &str) {
    condition_event(draft, job, Severity::Warning, ConditionType::Failed, true, message.to_owned());
}

pub(crate) fn rank_failed(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit) {
    let name = draft.expect_job(id.job).gang.rank_name(id.rank);
    let generation = draft.expect_gang(id.job).generation;
    let message = format!("{name} ended in generation {generation}: {}.", exit.status);
    draft.event(id.job, Severity::Warning, "ReplicaFailed".into(), message);
}

/// Names a replica whose failure does not change its job's success.
pub(crate) fn rank_failed_despite_success(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit) {
    let name = draft.expect_job(id.job).gang.rank_name(id.rank);
    let message = format!(
        "{name} ended with a failure: {}. The job's success does not depend on this replica, but \
         its output may be incomplete.",
        exit.status
    );
    draft.event(id.job, Severity::Warning, "ReplicaFailed".into(), message);
}

/// Names the replicas that a job's success stops before they have finished.
pub(crate) fn stopped_despite_success(
    draft: &mut Draft<'_>,
    job: JobId,
    names: &[String],
    cause: StopCause,
) {
    const MAX_NAMES: usize = 5;
    let mut listed = names[..names.len().min(MAX_NAMES)].join(", ");
    if names.len() > MAX_NAMES {
        listed += &format!(" and {} more", names.len() - MAX_NAMES);
    }
    let (severity, reason) = match cause {
        StopCause::Policy => (Severity::Normal, "as the job's policy asks".to_owned()),
        StopCause::Idle => {
            let minutes = crate::IDLE_LIMIT.0 / 60_000;
            (Severity::Warning, format!("after {minutes} minutes without a sign of work"))
        }
        StopCause::Interrupted => (Severity::Warning, "because the gang had to stop".to_owned()),
    };
    let message = format!(
        "Stopped {listed} {reason}. The job has succeeded, but the output of a stopped replica may \
         be incomplete."
    );
    draft.event(job, severity, "ReplicaStopped".into(), message);
}

/// Records that a node of the job is unreachable. For `cut_off`, see [`Node::cut_off`].
pub(crate) fn node_unreachable(
    draft: &mut Draft<'_>,
    job: JobId,
    node: &NodeName,
    cut_off: Option<Millis>,
) {
    let message = match cut_off {
        None => format!(
            "Node {node} cannot be reached. Its ranks may still run, so the gang is not started \
             elsewhere; if the node will not come back, remove it with `muster nodes remove \
             {node}`."
        ),
        Some(cut_off) => format!(
            "Node {node} cannot be reached. Its ranks may still run, so the gang is not started \
             elsewhere before they must have stopped, at most {} s after the node last heard of a \
             leader; if the node will not come back, `muster nodes remove {node}` is quicker.",
            cut_off.0.div_ceil(1000)
        ),
    };
    draft.event(job, Severity::Warning, "NodeUnreachable".into(), message);
}

/// Records that an unreachable node's agent has stopped the job's replicas there.
pub(crate) fn node_fenced(draft: &mut Draft<'_>, job: JobId, node: &NodeName) {
    let message = format!(
        "Node {node} was cut off for so long that its agent has stopped the ranks there; they \
         count as lost."
    );
    draft.event(job, Severity::Warning, "NodeCutOff".into(), message);
}

/// Describes the taint that a gang no longer tolerates.
pub(crate) fn taint_not_tolerated(draft: &Draft<'_>, job: JobId) -> String {
    let gang = draft.expect_gang(job);
    let spec = &draft.expect_job(job).gang;
    let description = draft.replica_ids(job).into_iter().find_map(|id| {
        let replica = draft
            .replica(id)
            .filter(|replica| replica.index.is_none() || replica.holds_resources)?;
        let rules = gang.node_rules(spec.role(replica.role));
        let node = draft.node(replica.node)?;
        let node_taint = node.taints.iter().find(|node_taint| {
            let with_one_taint = Node { taints: vec![(*node_taint).clone()], ..node.clone() };
            eviction_due(gang, [(&rules, &with_one_taint)]).is_some_and(|at| at <= draft.now)
        })?;
        Some(format!("node {} has the taint {}", node.name, node_taint.taint))
    });
    description.unwrap_or_else(|| "one of its nodes is tainted".into())
}

/// Records an eviction and returns its message.
pub(crate) fn evicted(draft: &mut Draft<'_>, job: JobId, reason: &str, next: AfterStop) -> String {
    let then = match next {
        AfterStop::Resize => "keeps its other nodes, which have its checkpoints",
        _ => "waits to be scheduled again",
    };
    let message = format!(
        "Evicted: {reason}. The whole gang stops and {then}; this does not count as a failure."
    );
    draft.event(job, Severity::Warning, "Evicted".into(), message.clone());
    message
}

/// Records that a gang waits for nodes that it may not use at present.
pub(crate) fn awaits_holders(draft: &mut Draft<'_>, job: JobId, nodes: &[NodeName]) {
    let nodes: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
    let JobKey { namespace, name, .. } = &draft.expect_job(job).key;
    let message = format!(
        "The gang waits until it may use {} again, because it cannot resume without the \
         checkpoints there. To start from the beginning on other nodes instead, run `muster \
         checkpoints rm -n {namespace} {name} --all`.",
        nodes.join(", ")
    );
    draft.event(job, Severity::Warning, "WaitingForCheckpoints".into(), message);
}

/// Says why a job is preempted. The preemptor is named only within its own namespace.
pub(crate) fn preemption_reason(draft: &Draft<'_>, victim: &Victim, preemptor: JobId) -> String {
    let key = &draft.expect_job(preemptor).key;
    let other = if key.namespace == draft.expect_job(victim.job).key.namespace {
        key.to_string()
    } else {
        "a job of another namespace".to_owned()
    };
    match victim.cause {
        PreemptionCause::Priority => format!("{other} has a higher priority"),
        PreemptionCause::Reclaim => format!("{other} needs the quota that this job has borrowed"),
        PreemptionCause::FairShare => format!("{other} is further below its fair share"),
        PreemptionCause::Opportunistic => {
            format!("{other} needs the resources that this job used while they were idle")
        }
        PreemptionCause::Consolidation => {
            format!("{other} fits only if this job moves to other nodes")
        }
    }
}

/// Records a preemption and returns its message. `new_size` is the size of a gang that shrinks.
pub(crate) fn preempted(
    draft: &mut Draft<'_>,
    job: JobId,
    reason: &str,
    new_size: Option<u32>,
) -> String {
    let size = draft.expect_job(job).gang.size();
    let consequence = match new_size {
        Some(new_size) => format!("The gang restarts to change its size from {size} to {new_size}"),
        None => "The gang stops, keeps its place in line, and resumes when there is room".into(),
    };
    let message = format!("Preempted: {reason}. {consequence}; this does not count as a failure.");
    draft.event(job, Severity::Warning, "Preempted".into(), message.clone());
    message
}

/// Records that a job preempts others.
pub(crate) fn preempting(draft: &mut Draft<'_>, job: JobId, victims: usize) {
    let others = if victims == 1 { "1 job".to_owned() } else { format!("{victims} jobs") };
    let message = format!("Preempting {others}. The freed room is held for this job.");
    draft.event(job, Severity::Normal, "Preempting".into(), message);
}

/// Returns the first error that the program reported, if the program caused the failure. The rank
/// that exits first is not always the one that failed first.
pub(crate) fn blamed_fault<'d>(
    draft: &'d Draft<'_>,
    job: JobId,
    failure: &Failure,
) -> Option<&'d training::FirstFault> {
    let is_own = failure.status.cause() == Cause::Program
        && !matches!(failure.status, ExitStatus::Unhealthy { .. } | ExitStatus::Evicted { .. });
    if is_own { training::first_fault(draft, job) } else { None }
}

pub(crate) fn node_fault(fault: &MatchedFault) -> String {
    format!("node {} has a fault ({})", fault.node, fault.message)
}

pub(crate) fn describe_failure(draft: &Draft<'_>, job: JobId, failure: &Failure) -> String {
    let mut description = describe_exit(draft, job, failure);
    // A restart by `hang-after` already says why.
    if !matches!(failure.status, ExitStatus::Unhealthy { .. })
        && let Some((kind, _)) = crate::findings::unresolved_hang(draft, job)
    {
        description = format!("{} (finding {kind}), and then {description}", kind.headline());
    }
    match &draft.expect_gang(job).health.fault {
        Some(fault) => format!("{}, and {description}", node_fault(fault)),
        None => description,
    }
}

fn describe_exit(draft: &Draft<'_>, job: JobId, failure: &Failure) -> String {
    let spec = &draft.expect_job(job).gang;
    let name = if spec.is_service() { "its program".into() } else { spec.rank_name(failure.rank) };
    let others = match failure.count {
        0 | 1 => String::new(),
        2 => " (and another rank failed)".into(),
        more => format!(" (and {} other ranks failed)", more - 1),
    };
    if let Some(first) = blamed_fault(draft, job, failure) {
        let when = first.fault.step.map(|step| format!(" after step {step}")).unwrap_or_default();
        return format!("{} failed{when} with {}{others}", first.place, first.fault.description);
    }
    match &failure.status {
        status @ (ExitStatus::StartFailed { .. }
        | ExitStatus::InitFailed { .. }
        | ExitStatus::Unhealthy { .. }
        | ExitStatus::Evicted { .. }) => {
            format!("{name} {status}{others}")
        }
        status => {
            let verb = match status {
                ExitStatus::OutOfMemory => "ran",
                ExitStatus::Lost | ExitStatus::NeverStarted => "was",
                _ => "ended with",
            };
            match &failure.message {
                Some(message) => format!("{name} {verb} {status}{others}: {message}"),
                None => format!("{name} {verb} {status}{others}"),
            }
        }
    }
}

/// Describes a failure that is not followed by a restart.
pub(crate) fn failure_is_final(draft: &Draft<'_>, job: JobId) -> String {
    let Some(failure) = &draft.expect_gang(job).failure else {
        return format!("{} has failed.", subject(draft, job));
    };
    let spec = &draft.expect_job(job).gang;
    let policy = spec.place(failure.rank).map(|(role, _)| spec.role(role).restart);
    let reason = match (origin(draft, job), policy) {
        _ if failure.status.is_permanent() => "it is not tried again".to_owned(),
        (origin, Some(RestartPolicy::ExitCode)) => origin
            .choose(
                "restartPolicy ExitCode takes exit codes 1 to 127 as permanent",
                "it is not restarted without --max-restarts",
            )
            .to_owned(),
        (JobOrigin::CommandLine, Some(RestartPolicy::Never)) => "--max-restarts is 0".to_owned(),
        (_, policy) => format!("restartPolicy is {}", policy.map_or("", |policy| policy.as_str())),
    };
    format!("{}; {reason}.", describe_failure(draft, job, failure))
}

pub(crate) fn limit_reached(
    draft: &Draft<'_>,
    job: JobId,
    failure: &Failure,
    limit: ReachedLimit,
) -> String {
    let limit = limit.describe(origin(draft, job), &draft.expect_job(job).key.kind.0);
    format!("{}; {limit}.", describe_failure(draft, job, failure))
}

pub(crate) fn repeated_fault(draft: &Draft<'_>, job: JobId, failure: &Failure) -> String {
    format!(
        "{}; the same error occurred at the same step before the restart, so another one would not \
         help.",
        describe_failure(draft, job, failure)
    )
}

pub(crate) fn no_progress(draft: &Draft<'_>, job: JobId, failure: &Failure, runs: u32) -> String {
    format!(
        "{}; the gang has failed {runs} times in a row without progress that Muster can see. Set \
         {} to allow more.",
        describe_failure(draft, job, failure),
        origin(draft, job).choose("backoffLimit", "--max-restarts")
    )
}

pub(crate) fn restarting(
    draft: &mut Draft<'_>,
    job: JobId,
    failure: &Failure,
    delay: Millis,
) -> String {
    let next = draft.expect_gang(job).generation.next();
    let when = if delay.0 == 0 { "now".to_owned() } else { format!("in {delay}") };
    let who = if draft.expect_job(job).gang.is_service() { "it" } else { "the whole gang" };
    let mut message = format!(
        "{}; {who} starts again as generation {next} {when}.",
        describe_failure(draft, job, failure)
    );
    let record = draft.expect_job(job);
    if draft.base.may_start_over(record) && !record.inherits_checkpoints() {
        message += " Muster knows no checkpoint, so the program may start from the beginning";
        if !record.auto_resumes() {
            let setting = origin(draft, job).choose(RESTART_ARGS, "--restart-args");
            message += &format!("; if it needs arguments to resume, set {setting}");
        }
        message.push('.');
    }
    condition_event(
        draft,
        job,
        Severity::Warning,
        ConditionType::Restarting,
        true,
        message.clone(),
    );
    message
}

pub(crate) fn ended_by_early_signal(
    draft: &Draft<'_>,
    job: JobId,
    signal: muster_model::EarlySignal,
) -> String {
    let (setting, _) = time_limit(draft, job);
    format!(
        "{} was ended by SIG{}, which announces the end of {setting}; to run until then, the \
         program has to handle that signal and not exit.",
        subject(draft, job),
        signal.name
    )
}

pub(crate) fn deadline_passed(draft: &Draft<'_>, job: JobId) -> String {
    let (setting, length) = time_limit(draft, job);
    let spec = &draft.expect_job(job).gang;
    let step = spec.steps.as_ref().map(|_| format!(", in step {}", step_name(spec)));
    let step = step.unwrap_or_default();
    format!("{} was active for longer than {setting} ({length}){step}.", subject(draft, job))
}

pub(crate) fn failed_at_finding(draft: &Draft<'_>, job: JobId, kind: FindingKind) -> String {
    let setting = origin(draft, job).choose(FAIL_ON, "--fail-on");
    let headline = kind.headline();
    format!("{} has the finding {kind}, which {setting} names: {headline}.", subject(draft, job))
}

/// Says how to continue from the last checkpoint with finite weights.
pub(crate) fn last_finite_advice(draft: &Draft<'_>, job: JobId, step: TrainingStep) -> String {
    let name = &draft.expect_job(job).key.name;
    let command = match origin(draft, job) {
        JobOrigin::Manifest => format!(
            "remove the later ones with `muster checkpoints rm {name} STEP...`, and use `muster \
             run --resume FILE`"
        ),
        JobOrigin::CommandLine => {
            format!("repeat the command with `muster run --resume {name}:{LAST_FINITE}`")
        }
    };
    let rate = if draft.expect_job(job).auto_resumes() {
        ""
    } else {
        "A restored optimizer keeps its learning rate. "
    };
    format!(
        "The checkpoint of step {step} has finite weights, and is pinned. {rate}To go back once \
         the job has stopped, {command}."
    )
}

/// Returns the name and the length of the time limit that ends a job.
fn time_limit(draft: &Draft<'_>, job: JobId) -> (&'static str, Millis) {
    let limit =
        ending_limit(draft.expect_job(job), draft.expect_status(job), draft.expect_gang(job));
    let setting = match limit.map(|limit| limit.source) {
        Some(LimitSource::Queue) => "the time limit of its queue",
        Some(LimitSource::Extension) => "its extended time limit",
        Some(LimitSource::ExecutionLimit) => "kueue.x-k8s.io/max-exec-time-seconds",
        _ => origin(draft, job).choose("activeDeadlineSeconds", "--time"),
    };
    (setting, limit.map_or(Millis(0), |limit| limit.length))
}
