//! The sentences of conditions and events. Everything a person reads about a job's life is worded here.

use std::collections::BTreeMap;

use muster_model::{
    Cause, ConditionType, Exit, ExitStatus, JobId, JobOrigin, Millis, NodeId, NodeName, ReplicaId,
    RestartPolicy, Severity,
};

use crate::draft::Draft;
use crate::lifecycle::{eviction_due, set_condition};
use crate::record::{Failure, Node};
use crate::training;

fn subject(draft: &Draft<'_>, job: JobId) -> String {
    draft.the_job(job).key.to_string()
}

fn origin(draft: &Draft<'_>, job: JobId) -> JobOrigin {
    let role = draft.the_job(job).gang.roles.first();
    role.map(|role| role.pod.options().origin()).unwrap_or_default()
}

fn tell(
    draft: &mut Draft<'_>,
    job: JobId,
    severity: Severity,
    condition: ConditionType,
    holds: bool,
    message: String,
) {
    let reason = condition.reason(&draft.the_job(job).key.kind, holds);
    draft.event(job, severity, muster_model::EventReason(reason), message);
}

pub(crate) fn created(draft: &mut Draft<'_>, job: JobId) {
    let message = format!("{} was accepted.", subject(draft, job));
    set_condition(draft, job, ConditionType::Created, true, message);
}

pub(crate) fn is_suspended(draft: &Draft<'_>, job: JobId) -> String {
    format!("{} is suspended.", subject(draft, job))
}

pub(crate) fn suspended(draft: &mut Draft<'_>, job: JobId) {
    let message = is_suspended(draft, job);
    set_condition(draft, job, ConditionType::Suspended, true, message.clone());
    tell(draft, job, Severity::Normal, ConditionType::Suspended, true, message);
}

pub(crate) fn resumed(draft: &mut Draft<'_>, job: JobId) {
    let message = format!("{} is resumed.", subject(draft, job));
    set_condition(draft, job, ConditionType::Suspended, false, message.clone());
    tell(draft, job, Severity::Normal, ConditionType::Suspended, false, message);
}

pub(crate) fn placed(draft: &mut Draft<'_>, job: JobId, places: &[NodeId]) {
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for node in places {
        *counts.entry(*node).or_default() += 1;
    }
    let shown: Vec<String> = counts
        .iter()
        .take(8)
        .filter_map(|(id, count)| Some(format!("{} ({count})", draft.node(*id)?.name)))
        .collect();
    let more = match counts.len() {
        0..=8 => String::new(),
        all => format!(" and {} more", all - 8),
    };
    let message = match places {
        [node] => {
            let name = draft.node(*node).map(|node| node.name.to_string()).unwrap_or_default();
            format!("Placed 1 replica on {name}.")
        }
        _ => format!("Placed {} replicas on {}{more}.", places.len(), shown.join(", ")),
    };
    draft.event(job, Severity::Normal, "Scheduled".into(), message);
    let replicas = places.len();
    if draft.the_job(job).gang.roles.iter().any(|role| role.pod.options().spread())
        && counts.len() < replicas
    {
        let nodes = if counts.len() == 1 { "1 node" } else { &*format!("{} nodes", counts.len()) };
        let message =
            format!("{replicas} replicas share {nodes}, because no other node takes them now.");
        draft.event(job, Severity::Warning, "SharedNode".into(), message);
    }
}

pub(crate) fn running(draft: &Draft<'_>, job: JobId) -> String {
    format!("{} is running.", subject(draft, job))
}

pub(crate) fn succeeded(draft: &mut Draft<'_>, job: JobId) -> String {
    let message = format!("{} succeeded.", subject(draft, job));
    tell(draft, job, Severity::Normal, ConditionType::Succeeded, true, message.clone());
    message
}

pub(crate) fn failed(draft: &mut Draft<'_>, job: JobId, message: &str) {
    tell(draft, job, Severity::Warning, ConditionType::Failed, true, message.to_owned());
}

pub(crate) fn rank_failed(draft: &mut Draft<'_>, id: ReplicaId, exit: &Exit) {
    let name = draft.the_job(id.job).gang.rank_name(id.rank);
    let generation = draft.the_gang(id.job).generation;
    let message = format!("{name} ended in generation {generation}: {}.", exit.status);
    draft.event(id.job, Severity::Warning, "ReplicaFailed".into(), message);
}

/// `cut_off`: see [`Node::cut_off`].
pub(crate) fn node_unreachable(
    draft: &mut Draft<'_>,
    job: JobId,
    node: &NodeName,
    cut_off: Option<Millis>,
) {
    let message = match cut_off {
        None => format!(
            "Node {node} cannot be reached. Its ranks may still run, so the gang is not started elsewhere; if the node \
             will not come back, remove it with `muster nodes remove {node}`."
        ),
        Some(cut_off) => format!(
            "Node {node} cannot be reached. Its ranks may still run, so the gang is not started elsewhere before its \
             agent must have stopped them, {} s after it last heard of a leader; if the node will not come back, \
             `muster nodes remove {node}` is quicker.",
            cut_off.0.div_ceil(1000)
        ),
    };
    draft.event(job, Severity::Warning, "NodeUnreachable".into(), message);
}

/// What ran on an unreachable node has surely stopped.
pub(crate) fn given_up(draft: &mut Draft<'_>, job: JobId, node: &NodeName) {
    let message = format!(
        "Node {node} was cut off for so long that its agent has stopped the ranks there; they count as lost."
    );
    draft.event(job, Severity::Warning, "NodeCutOff".into(), message);
}

/// Why a gang must leave: the taints that it does not tolerate any longer.
pub(crate) fn taint_not_tolerated(draft: &Draft<'_>, job: JobId) -> String {
    let gang = draft.the_gang(job);
    let spec = &draft.the_job(job).gang;
    let over = draft.replica_ids(job).into_iter().find_map(|id| {
        let replica = draft.replica(id)?;
        let (rules, node) = (spec.role(replica.role).pod.node_rules(), draft.node(replica.node)?);
        let mark = node.taints.iter().find(|mark| {
            let only = Node { taints: vec![(*mark).clone()], ..node.clone() };
            eviction_due(gang, [(&rules, &only)]).is_some_and(|at| at <= draft.now)
        })?;
        Some(format!("node {} has the taint {}", node.name, mark.taint))
    });
    over.unwrap_or_else(|| "a node of it is tainted".into())
}

/// The gang leaves its nodes.
pub(crate) fn evicted(draft: &mut Draft<'_>, job: JobId, why: &str) -> String {
    let message = format!(
        "Evicted: {why}. The whole gang stops and waits for another place; this is no failure and counts as none."
    );
    draft.event(job, Severity::Warning, "Evicted".into(), message.clone());
    message
}

/// The rank that ends first need not be the one that failed first.
pub(crate) fn blamed_fault<'d>(
    draft: &'d Draft<'_>,
    job: JobId,
    failure: &Failure,
) -> Option<&'d training::FirstFault> {
    let is_own = failure.status.cause() == Cause::Program
        && !matches!(failure.status, ExitStatus::Unhealthy { .. });
    training::first_fault(draft, job).filter(|_| is_own)
}

pub(crate) fn blamed(draft: &Draft<'_>, job: JobId, failure: &Failure) -> String {
    let name = draft.the_job(job).gang.rank_name(failure.rank);
    let others = match failure.count {
        0 | 1 => String::new(),
        2 => " (and another rank failed)".into(),
        more => format!(" (and {} other ranks failed)", more - 1),
    };
    if let Some(first) = blamed_fault(draft, job, failure) {
        let when = first.fault.step.map(|step| format!(" after step {step}")).unwrap_or_default();
        return format!("{} failed{when} with {}{others}", first.place, first.fault.what);
    }
    match &failure.status {
        status @ (ExitStatus::StartFailed { .. }
        | ExitStatus::InitFailed { .. }
        | ExitStatus::Unhealthy { .. }) => {
            format!("{name} {status}{others}")
        }
        status => match &failure.message {
            Some(message) => format!("{name} ended with {status}{others}: {message}"),
            None => format!("{name} ended with {status}{others}"),
        },
    }
}

/// A failure that no restart follows.
pub(crate) fn failure_is_final(draft: &Draft<'_>, job: JobId) -> String {
    let Some(failure) = &draft.the_gang(job).failure else {
        return format!("{} has failed.", subject(draft, job));
    };
    let spec = &draft.the_job(job).gang;
    let policy = spec.place(failure.rank).map(|(role, _)| spec.role(role).restart);
    let why = match (origin(draft, job), policy) {
        _ if failure.status.is_permanent() => "it is not tried again".to_owned(),
        (origin, Some(RestartPolicy::ExitCode)) => origin
            .choose(
                "restartPolicy ExitCode takes exit codes 1 to 127 as permanent",
                "--max-restarts would start it again",
            )
            .to_owned(),
        (JobOrigin::CommandLine, Some(RestartPolicy::Never)) => "--max-restarts is 0".to_owned(),
        (_, policy) => format!("restartPolicy is {}", policy.map_or("", |policy| policy.as_str())),
    };
    format!("{}; {why}.", blamed(draft, job, failure))
}

pub(crate) fn limit_reached(
    draft: &Draft<'_>,
    job: JobId,
    failure: &Failure,
    limit: u32,
) -> String {
    let blamed = blamed(draft, job, failure);
    let origin = origin(draft, job);
    let setting = origin.choose("backoffLimit", "--max-restarts");
    match limit {
        0 => {
            let why =
                origin.choose("no restarts are allowed (backoffLimit: 0)", "--max-restarts is 0");
            format!("{blamed}; {why}.")
        }
        1 => format!("{blamed}; the gang was restarted once, as often as {setting} allows."),
        _ => {
            format!("{blamed}; the gang was restarted {limit} times, as often as {setting} allows.")
        }
    }
}

pub(crate) fn fails_in_a_row(
    draft: &Draft<'_>,
    job: JobId,
    failure: &Failure,
    streak: u32,
) -> String {
    format!(
        "{}; the program has failed {streak} times in a row. Set {} to allow more.",
        blamed(draft, job, failure),
        origin(draft, job).choose("runPolicy.backoffLimit", "--max-restarts")
    )
}

pub(crate) fn fails_at_start(draft: &Draft<'_>, job: JobId, failure: &Failure) -> String {
    format!(
        "{}; it is not started again, because the start before failed the same way.",
        blamed(draft, job, failure)
    )
}

pub(crate) fn fails_alike(draft: &Draft<'_>, job: JobId, failure: &Failure) -> String {
    format!(
        "{}; the same happened at the same step before the restart, so another one would not help.",
        blamed(draft, job, failure)
    )
}

pub(crate) fn restarting(
    draft: &mut Draft<'_>,
    job: JobId,
    failure: &Failure,
    delay: Millis,
) -> String {
    let next = draft.the_gang(job).generation.next();
    let when = if delay.0 == 0 { "now".to_owned() } else { format!("in {delay}") };
    let message = format!(
        "{}; the whole gang starts again as generation {next} {when}.",
        blamed(draft, job, failure)
    );
    tell(draft, job, Severity::Warning, ConditionType::Restarting, true, message.clone());
    message
}

pub(crate) fn deadline_passed(draft: &Draft<'_>, job: JobId) -> String {
    let span = draft.the_job(job).gang.run_policy.active_deadline.unwrap_or_default();
    let setting = origin(draft, job).choose("activeDeadlineSeconds", "--time");
    format!("{} was active for longer than {setting} ({span}).", subject(draft, job))
}
