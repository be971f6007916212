//! Groups the jobs of a runtime into gangs that run one after the other.

use muster_model::{FieldPath, JobName, RoleIndex};
use serde_json::Value;

use super::blueprint::{Blueprint, LAUNCHER, NODE, Policy, Step};
use super::environment::Sizes;
use super::{Prepared, assemble, read_step};
use crate::jobs::kind::Job;
use crate::jobs::roles;
use crate::jobs::steps::{StepGang, Steps, Until, Workflow};
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;

/// The longest host name.
const MAX_NAME_LEN: usize = 63;

const AS_ONE_GANG: &str = "all jobs run as one gang, and initializers in each of its pods";

/// Reads the order and the policies of a runtime's jobs.
pub(super) fn steps(blueprint: &Blueprint, findings: &mut Findings) -> Option<Steps> {
    let path = FieldPath::root().field("runtime").field("template").field("spec");
    let mut steps = Steps::read(&JsonCursor::new(Some(&blueprint.job_set), path), findings)?;
    for (step, written) in steps.steps.iter_mut().zip(&blueprint.steps) {
        if !written.ancestor.is_empty() {
            step.jobs = 1;
        }
    }
    Some(steps)
}

/// Returns the workflow of a valid job, or `None` if the job is a single gang.
pub(super) fn build(
    job: &Job<'_>,
    prepared: &Prepared,
    findings: &mut Findings,
) -> Option<Workflow> {
    let blueprint = &prepared.blueprint;
    let trainer = blueprint.trainer()?;
    let mut steps = steps(blueprint, findings)?;
    if !findings.is_on_kubernetes() && blueprint.success_role.is_none() {
        // On a Muster cluster, jobs that only accompany the training need not end.
        let all = 0..steps.steps.len();
        steps.success.targets =
            all.filter(|step| *step == trainer || steps.comes_after(*step, trainer)).collect();
    }

    let training = training_steps(blueprint, &steps, trainer);
    let others: Vec<usize> = (0..steps.steps.len())
        .filter(|step| blueprint.steps[*step].pods > 0 && !training.contains(step))
        .collect();
    if others.is_empty() {
        return None;
    }

    // As one gang, a job that waits for the end of the training would repeat it.
    let awaits_training = |step: &usize| {
        steps.steps[*step].depends_on.iter().any(|known| known.until == Until::Complete)
            && training.iter().any(|own| steps.comes_after(*step, *own))
    };
    let can_be_one_gang = !others.iter().any(awaits_training);
    let path = job.spec.field("runtimeRef").path().clone();
    if let Some(obstacle) = obstacle(job, blueprint, &steps, &training) {
        if can_be_one_gang {
            findings.note(&path, format!("{AS_ONE_GANG}: {obstacle}"));
        } else {
            findings.forbidden(&path, obstacle);
        }
        return None;
    }

    if findings.is_on_kubernetes()
        && let Some(problem) = unshared_volume(blueprint, trainer)
    {
        if can_be_one_gang {
            findings.note(&path, format!("{AS_ONE_GANG}: {problem}"));
            return None;
        }
        findings.note(&path, problem);
    }

    let mut groups: Vec<Vec<usize>> = others.iter().map(|step| vec![*step]).collect();
    let main = others.partition_point(|step| *step < trainer);
    groups.insert(main, training);

    // Expanding the job as one gang has reported the same warnings.
    let mut repeated = Findings::on(findings.platform());
    let gangs = gangs(job, prepared, &steps, groups, &mut repeated);
    if repeated.errors() > 0 {
        findings.absorb(repeated, |path| path);
    }
    Some(Workflow { steps, gangs: gangs?, main, run_policy: job.policies.run.clone() })
}

/// Returns the steps of the trainer's gang, the trainer first: MPI's launcher and nodes, and the
/// jobs that start with the trainer and whose end nothing waits for.
fn training_steps(blueprint: &Blueprint, steps: &Steps, trainer: usize) -> Vec<usize> {
    let is_mpi = matches!(blueprint.policy, Policy::Mpi { .. });
    let mut members = vec![trainer];
    for (index, step) in steps.steps.iter().enumerate() {
        let mut dependencies = steps.steps.iter().flat_map(|other| &other.depends_on);
        let is_companion = step.depends_on == steps.steps[trainer].depends_on
            && !steps.success.targets.contains(&index)
            && dependencies.all(|dependency| dependency.step != index);
        let is_mpi_role = is_mpi && [LAUNCHER, NODE].contains(&step.name.as_str());
        if index != trainer && blueprint.steps[index].pods > 0 && (is_mpi_role || is_companion) {
            members.push(index);
        }
    }
    members
}

/// Says why the jobs cannot run as separate gangs.
fn obstacle(
    job: &Job<'_>,
    blueprint: &Blueprint,
    steps: &Steps,
    training: &[usize],
) -> Option<String> {
    let job_name = JobName::new(job.name).ok()?;
    for (index, step) in blueprint.steps.iter().enumerate() {
        if training.contains(&index) {
            continue;
        }

        let is_between = training.iter().any(|own| steps.comes_after(index, *own))
            && training.iter().any(|own| steps.comes_after(*own, index));
        if is_between {
            return Some(format!(
                "the job {} is ordered between MPI's nodes and launcher, which start together; \
                 let it run before both",
                step.name
            ));
        }

        let pod = format!("{job_name}-{}-0-{}", step.name, step.pods.saturating_sub(1).max(0));
        if pod.len() > MAX_NAME_LEN {
            return Some(format!(
                "the pod name {pod} has more than {MAX_NAME_LEN} characters; shorten the name of \
                 the TrainJob by {}",
                pod.len() - MAX_NAME_LEN
            ));
        }
    }
    None
}

/// Describes an initializer whose only way to pass files to the trainer is an `emptyDir`. That
/// works only in an init container.
fn unshared_volume(blueprint: &Blueprint, trainer: usize) -> Option<String> {
    fn volumes(step: &Step) -> &[Value] {
        items(&step.job["template"]["spec"]["volumes"])
    }
    let is_scratch =
        |volume: &Value| volume["emptyDir"].is_object() && volume["emptyDir"]["medium"] != "Memory";
    let is_read_only = |volume: &Value| {
        ["configMap", "secret", "projected", "downwardAPI"].iter().any(|it| volume[*it].is_object())
    };

    let trainer = &blueprint.steps[trainer];
    for step in blueprint.steps.iter().filter(|step| trainer.after.contains(&step.name)) {
        let has_too =
            |volume: &&Value| volumes(trainer).iter().any(|it| it["name"] == volume["name"]);
        let common: Vec<&Value> = volumes(step).iter().filter(has_too).collect();
        let can_share = volumes(step)
            .iter()
            .any(|volume| !volume["emptyDir"].is_object() && !is_read_only(volume));
        if let Some(volume) = common.into_iter().find(|volume| is_scratch(volume))
            && !can_share
        {
            return Some(format!(
                "{} passes files in the emptyDir {}, which other pods do not see; use a claim, \
                 such as one of volumeClaimPolicies",
                step.name,
                volume["name"].as_str().unwrap_or_default()
            ));
        }
    }
    None
}

/// Expands each group of steps into a gang.
fn gangs(
    job: &Job<'_>,
    prepared: &Prepared,
    steps: &Steps,
    groups: Vec<Vec<usize>>,
    findings: &mut Findings,
) -> Option<Vec<StepGang>> {
    let blueprint = &prepared.blueprint;
    let read = |group: &[usize], findings: &mut Findings| -> Vec<_> {
        group.iter().map(|step| read_step(blueprint, &blueprint.steps[*step], findings)).collect()
    };
    let training = groups.iter().find(|group| Some(group[0]) == blueprint.trainer())?;
    let training = read(training, findings);
    let sizes =
        Sizes::of(&job.spec.field("trainer"), &training, blueprint, prepared.nodes, findings);

    let mut gangs = Vec::new();
    for group in groups {
        let replica_specs = read(&group, findings);
        let launcher = match blueprint.policy {
            Policy::Mpi { .. } => roles::index_of(&replica_specs, LAUNCHER),
            _ => None,
        };
        let deciding = launcher.unwrap_or(RoleIndex(0));
        let mut gang = assemble(job, blueprint, &sizes, replica_specs, Some(deciding), findings)?;

        let deadlines = group.iter().filter_map(|step| steps.steps[*step].deadline);
        gang.run_policy.active_deadline = deadlines.min();
        gang.run_policy.backoff_limit = steps.steps[group[0]].restart_limit;

        let template = |step: &usize| blueprint.steps[*step].job["template"].clone();
        gangs.push(StepGang {
            templates: group.iter().map(template).collect(),
            steps: group,
            gang,
        });
    }
    Some(gangs)
}
