//! Orders the gangs of a workflow for a Muster cluster, where a job runs one gang at a time.
//!
//! Gangs that must run at the same time are merged: those that wait for each other to be `Ready`,
//! and those without an order between them.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::steps::{Step, StepRules};
use muster_model::{
    FieldPath, GangSpec, PodSpec, RestartPolicy, RoleIndex, RoleSpec, SchedulingPolicy,
    SuccessRule, VolumeSource,
};

use crate::jobs::steps::{Until, Workflow};
use crate::parse::cursor::items;
use crate::parse::findings::Findings;

/// How often a download is repeated if the manifest sets no limit, which is the default of
/// upstream's Jobs. A wrong address looks like an outage, and those are otherwise retried for ever.
const DOWNLOAD_RESTARTS: u32 = 6;

/// What a workflow was made from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A training runtime. Its initializers take turns, so that a failure repeats only one.
    Runtime,
    JobSet,
}

/// A dependency between two gangs of a workflow.
#[derive(Debug, Clone, Copy)]
struct Edge {
    earlier: usize,
    later: usize,
    until: Until,
}

/// Returns the gang of a TrainJob, which is `flat` unless its jobs can run as separate steps.
pub(crate) fn of_train_job(
    flat: GangSpec,
    workflow: &Workflow,
    findings: &mut Findings,
) -> Option<GangSpec> {
    let path = FieldPath::root().field("spec").field("runtimeRef");
    let mut gang = chain(workflow, Origin::Runtime, &path, findings)?;
    if gang.gangs().count() == 1 {
        return Some(flat);
    }

    order_containers(&mut gang, workflow, &path, findings);

    let obstacle = gang.gangs().take(gang.step()).flat_map(|step| &step.roles).find_map(|role| {
        let place = local_place(&role.pod, &gang)?;
        Some(format!("{} may pass files in {place}", role.name))
    });
    let Some(obstacle) = obstacle else { return Some(gang) };

    let warning = format!(
        "{obstacle}, so the initializers run in every node at each start; to run them once, use \
         only a claim, such as one of volumeClaimPolicies"
    );
    findings.note(&path, warning);
    if !gang.has_next_step() {
        return Some(flat);
    }
    gang.flatten_steps();
    Some(gang)
}

/// A pod ends with its main container. So in a job whose end others wait for, all containers but
/// the last become init containers, which have to succeed. Other jobs get a warning.
fn order_containers(
    gang: &mut GangSpec,
    workflow: &Workflow,
    path: &FieldPath,
    findings: &mut Findings,
) {
    let edges = edges(workflow);
    for (index, member) in workflow.gangs.iter().enumerate() {
        let is_awaited = index != workflow.main
            && edges.iter().any(|edge| edge.earlier == index && edge.until == Until::Complete);
        for (RoleSpec { name, .. }, template) in member.gang.roles.iter().zip(&member.templates) {
            // Only the template tells containers from native sidecars, which need not finish.
            let count = items(&template["spec"]["containers"]).len();
            let Some(role) = gang.all_roles_mut().find(|role| role.name == *name) else { continue };
            let pod = &mut role.pod;
            if count < 2 || count > pod.containers.len() {
                continue;
            }

            let warning = if is_awaited {
                pod.init_containers.extend(pod.containers.drain(..count - 1));
                pod.main = 0;
                format!(
                    "the containers of {name} run one after the other, and each must end; move \
                     helpers such as proxies to initContainers with restartPolicy: Always"
                )
            } else {
                format!(
                    "the pods of {name} end with their container {}; the others are then stopped, \
                     and their results are ignored, so move work that must finish into it",
                    pod.main_container().name
                )
            };
            findings.note(path, warning);
        }
    }
}

/// Describes a place in which an initializer may leave files for the training, and which only its
/// own pod or machine sees.
fn local_place(initializer: &PodSpec, training: &GangSpec) -> Option<String> {
    let volumes = || training.roles.iter().flat_map(|role| &role.pod.volumes);
    for volume in initializer.volumes.iter().filter(|it| initializer.may_write_to(&it.name)) {
        match &volume.source {
            VolumeSource::EmptyDir { .. } if volumes().any(|it| it.name == volume.name) => {
                return Some(format!("the emptyDir {}", volume.name));
            }
            VolumeSource::HostPath { .. } => return Some(format!("the hostPath {}", volume.name)),
            _ => {}
        }
    }

    let writes_claim = initializer.claims().keys().any(|claim| initializer.may_write_claim(claim));
    let uses_folder = initializer.options().folder().is_some() && !writes_claim;
    uses_folder.then(|| "the job's folder".to_owned())
}

/// Joins the gangs of a workflow into one job with steps. `path` is the field for messages.
pub(crate) fn chain(
    workflow: &Workflow,
    origin: Origin,
    path: &FieldPath,
    findings: &mut Findings,
) -> Option<GangSpec> {
    let edges = edges(workflow);
    let levels = match levels(workflow, origin, &edges) {
        Ok(levels) => levels,
        Err(gang) => {
            let advice = format!(
                "{} would have to keep running from one step into the next, which is not \
                 supported; let the jobs that wait for it to be Ready start together",
                workflow.steps.steps[workflow.gangs[gang].steps[0]].name
            );
            findings.forbidden(path, advice);
            return None;
        }
    };

    let mut groups: BTreeMap<(usize, Option<usize>), Vec<usize>> = BTreeMap::new();
    for (gang, level) in levels.iter().copied().enumerate() {
        let is_tied = edges
            .iter()
            .any(|edge| edge.until == Until::Ready && [edge.earlier, edge.later].contains(&gang));
        let takes_turns = origin == Origin::Runtime && level < levels[workflow.main] && !is_tied;
        groups.entry((level, takes_turns.then_some(gang))).or_default().push(gang);
    }
    let mut groups: Vec<Vec<usize>> = groups.into_values().collect();

    let main = match origin {
        Origin::Runtime => groups.iter().position(|group| group.contains(&workflow.main))?,
        Origin::JobSet => largest(workflow, &groups)?,
    };
    if origin == Origin::Runtime {
        // Templates refer to the roles of the training by their indexes.
        groups[main].sort_by_key(|gang| *gang != workflow.main);
    }

    let mut steps = Vec::new();
    for (position, group) in groups.iter().enumerate() {
        steps.push(merge(workflow, origin, group, position + 1 == groups.len()));
    }
    Some(GangSpec::from_steps(steps, main, workflow.run_policy.clone(), scheduling(workflow)))
}

fn edges(workflow: &Workflow) -> Vec<Edge> {
    let gang_of = |step| workflow.gangs.iter().position(|gang| gang.steps.contains(&step));
    let mut edges = Vec::new();
    for (later, gang) in workflow.gangs.iter().enumerate() {
        let mut pending = gang.steps.clone();
        let mut visited = BTreeSet::new();
        while let Some(step) = pending.pop() {
            if !visited.insert(step) {
                continue;
            }
            for dependency in &workflow.steps.steps[step].depends_on {
                match gang_of(dependency.step) {
                    // A job without pods passes its dependencies on.
                    None => pending.push(dependency.step),
                    Some(earlier) if earlier == later => {}
                    Some(earlier) => edges.push(Edge { earlier, later, until: dependency.until }),
                }
            }
        }
    }
    edges
}

/// Numbers the gangs so that those with the same number run at the same time. Returns a gang that
/// prevents this as the error.
fn levels(workflow: &Workflow, origin: Origin, edges: &[Edge]) -> Result<Vec<usize>, usize> {
    let count = workflow.gangs.len();
    let is_awaited =
        |gang| edges.iter().any(|edge| edge.earlier == gang && edge.until == Until::Complete);
    let mut levels = vec![0; count];
    loop {
        let before = levels.clone();
        for Edge { earlier, later, until } in edges.iter().copied() {
            let gap = usize::from(until == Until::Complete);
            levels[later] = levels[later].max(levels[earlier] + gap);
            if until == Until::Ready && !is_awaited(earlier) {
                levels[earlier] = levels[later];
                if levels[earlier] >= count {
                    return Err(earlier);
                }
            }
        }

        // A gang that nothing waits for accompanies the training, or else the last step.
        let latest = match origin {
            Origin::Runtime => levels[workflow.main],
            Origin::JobSet => levels.iter().copied().max().unwrap_or(0),
        };
        for (gang, level) in levels.iter_mut().enumerate() {
            if edges.iter().all(|edge| edge.earlier != gang) {
                *level = latest.max(*level);
            }
        }

        if levels == before {
            return Ok(levels);
        }
        // Gangs of several jobs may wait for each other although the jobs do not.
        if let Some(gang) = levels.iter().position(|level| *level > 2 * count) {
            return Err(gang);
        }
    }
}

/// Returns the position of the group that most likely trains: the one with the most replicas that
/// use GPUs, or else with the most replicas.
fn largest(workflow: &Workflow, groups: &[Vec<usize>]) -> Option<usize> {
    let replicas = |group: &[usize], counts: fn(&RoleSpec) -> bool| -> u32 {
        let roles = group.iter().flat_map(|gang| &workflow.gangs[*gang].gang.roles);
        roles.filter(|role| counts(role)).map(|role| role.replicas).sum()
    };
    let size = |group| (replicas(group, RoleSpec::uses_gpus), replicas(group, |_| true));
    (0..groups.len()).max_by_key(|position| size(&groups[*position]))
}

/// Merges gangs into one step.
fn merge(workflow: &Workflow, origin: Origin, group: &[usize], is_last: bool) -> Step {
    let policy = &workflow.steps.success;
    let is_awaited = |step: usize| {
        let mut dependencies = workflow.steps.steps.iter().flat_map(|other| &other.depends_on);
        dependencies.any(|known| known.step == step && known.until == Until::Complete)
            || (policy.needs_all || is_last) && policy.targets.contains(&step)
    };
    let is_training = |gang: usize| origin == Origin::Runtime && gang == workflow.main;

    let mut merged = GangSpec { roles: Vec::new(), ..workflow.gangs[group[0]].gang.clone() };
    let policies = || group.iter().map(|gang| &workflow.gangs[*gang].gang.run_policy);
    let has_restarts = policies().any(|policy| policy.backoff_limit != Some(0));
    let mut awaited = Vec::new();
    for index in group.iter().copied() {
        let member = &workflow.gangs[index];
        for (position, (role, step)) in member.gang.roles.iter().zip(&member.steps).enumerate() {
            let decides = if is_training(index) {
                member.gang.success.role() == RoleIndex(position)
            } else {
                is_awaited(*step)
            };
            if decides {
                awaited.push(RoleIndex(merged.roles.len()));
            }

            // A job without restarts, as under the rule FailJobSet, gets none from the others.
            let mut role = role.clone();
            let is_fatal = member.gang.run_policy.backoff_limit == Some(0);
            if origin == Origin::JobSet && is_fatal && has_restarts {
                role.restart = RestartPolicy::Never;
            }
            merged.roles.push(role);
        }
    }
    if awaited.is_empty() {
        awaited.extend((0..merged.roles.len()).map(RoleIndex));
    }

    merged.success = SuccessRule::All(awaited[0]);
    if !is_training(group[0]) {
        // A restart is of the whole gang, so it gets the most restarts that any member allows.
        let limits: Option<Vec<u32>> = policies().map(|policy| policy.backoff_limit).collect();
        merged.run_policy.backoff_limit = limits.and_then(|limits| limits.into_iter().max());
    }
    if merged.roles.iter().any(|role| role.pod.models().next().is_some()) {
        merged.run_policy.backoff_limit.get_or_insert(DOWNLOAD_RESTARTS);
    }
    if origin == Origin::Runtime && awaited.len() == 1 {
        awaited.clear();
    }

    let time_limit = policies().filter_map(|policy| policy.active_deadline).min();
    Step::new(merged, StepRules { awaited, needs_one: is_last && !policy.needs_all, time_limit })
}

/// Returns the one scheduling policy of all steps. That of the main gang takes precedence.
fn scheduling(workflow: &Workflow) -> SchedulingPolicy {
    let mut policy = workflow.gangs[workflow.main].gang.scheduling.clone();
    for other in workflow.gangs.iter().map(|gang| gang.gang.scheduling.clone()) {
        policy.queue = policy.queue.or(other.queue);
        policy.priority_class = policy.priority_class.or(other.priority_class);
        policy.workload_priority_class =
            policy.workload_priority_class.or(other.workload_priority_class);
        policy.role_topology.extend(other.role_topology);
        policy.gates.extend(other.gates);
    }
    policy.gates.sort_unstable();
    policy.gates.dedup();
    policy
}
