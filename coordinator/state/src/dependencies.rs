//! Dependencies between jobs, and scheduling gates.
//!
//! A job's status holds the state of each of its dependencies, and is updated when the other job
//! appears, ends or goes away. A dependency that is met therefore stays met when the other job
//! expires or is replaced.

pub(crate) mod objects;

use std::collections::{BTreeMap, BTreeSet};

use muster_model::annotations::AFTER;
use muster_model::{
    Dependency, DependencyState, FieldError, FieldPath, GangPhase, JobId, JobKey, JobKind, JobName,
    JobPhase, Namespace, Problem, Reason, RequiredOutcome, UnmetDependency, Wait,
};

use crate::draft::Draft;
use crate::record::{Job, JobStatus};
use crate::state::State;

impl State {
    /// The scheduling gates or the other job that keep a waiting job from being scheduled.
    pub(crate) fn blocker(&self, id: JobId) -> Option<Wait> {
        let job = self.job(id)?;
        let status = self.status(id)?;
        let gates = &job.gang.scheduling.gates;
        if !gates.is_empty() {
            return Some(Wait::Gated { gates: gates.clone() });
        }
        if let Some(predecessor) = self.stopping_predecessor(job) {
            let name = predecessor.key.name.clone();
            let dependency = Dependency { kind: None, name, outcome: RequiredOutcome::Any };
            let state = DependencyState::Unfinished;
            return Some(Wait::Dependency(UnmetDependency { dependency, state }));
        }
        // A dependency that needs the user's attention comes first.
        let unmet =
            unmet(job, status).min_by_key(|(_, state)| *state == DependencyState::Unfinished);
        let (dependency, state) = unmet?;
        Some(Wait::Dependency(UnmetDependency { dependency: dependency.clone(), state }))
    }

    /// The stored jobs of any kind with this name.
    pub fn jobs_named(&self, namespace: &Namespace, name: &JobName) -> Vec<JobId> {
        let mut ids = Vec::new();
        let mut key = JobKey {
            namespace: namespace.clone(),
            kind: JobKind(String::new()),
            name: name.without_run(),
        };
        loop {
            let next = self.indexes().job_by_key.range::<_, JobKey>(key.clone()..).next();
            let Some((next, _)) = next.filter(|(next, _)| next.namespace == *namespace) else {
                return ids;
            };
            key.kind = next.kind.clone();
            ids.extend(self.job_id(&JobKey { name: name.clone(), ..key.clone() }));
            // Appending a NUL skips the remaining jobs of the kind.
            key.kind.0.push('\0');
        }
    }
}

fn unmet<'j>(
    job: &'j Job,
    status: &'j JobStatus,
) -> impl Iterator<Item = (&'j Dependency, DependencyState)> {
    let states = job.gang.scheduling.dependencies.iter().zip(status.dependencies.iter().copied());
    states.filter(|(dependency, state)| !dependency.is_met_by(*state))
}

/// Returns the newest job that a dependency of `dependent` can refer to.
fn resolve(draft: &Draft<'_>, dependent: &Job, dependency: &Dependency) -> Option<JobId> {
    let namespace = &dependent.key.namespace;
    let stored = draft.base.jobs_named(namespace, &dependency.name);
    let jobs = stored.into_iter().chain(draft.created_jobs()).filter_map(|id| draft.job(id));
    let jobs = jobs.filter(|job| job.key.namespace == *namespace && dependency.refers_to(&job.key));
    // A job may share its name with the job of another kind that it depends on.
    jobs.max_by_key(|job| (job.id != dependent.id, job.id)).map(|job| job.id)
}

/// A job has ended only once its ranks have stopped, because they may still be saving what the next
/// job reads.
fn state_of(draft: &Draft<'_>, id: JobId) -> DependencyState {
    if draft.expect_gang(id).phase != GangPhase::Released {
        return DependencyState::Unfinished;
    }
    match draft.expect_status(id).phase {
        JobPhase::Succeeded => DependencyState::Succeeded,
        JobPhase::Failed => DependencyState::Failed,
        _ if draft.expect_job(id).deleting.is_some() => DependencyState::Deleted,
        _ => DependencyState::Unfinished,
    }
}

/// Updates the states of a job's dependencies. `known` has the states so far.
fn refresh(draft: &mut Draft<'_>, id: JobId, known: &BTreeMap<Dependency, DependencyState>) {
    let job = draft.expect_job(id);
    let states = job.gang.scheduling.dependencies.iter().map(|dependency| {
        let known = known.get(dependency).copied().unwrap_or(DependencyState::Missing);
        if dependency.is_met_by(known) {
            return known;
        }
        match objects::key_of(&job.key.namespace, dependency) {
            Some(key) => objects::state_of(draft.object(&key), known),
            None => resolve(draft, job, dependency).map_or(known, |other| state_of(draft, other)),
        }
    });
    let status = JobStatus { dependencies: states.collect(), ..draft.expect_status(id).clone() };
    draft.set_status(id, Some(status));
}

fn known_states(
    dependencies: &[Dependency],
    status: &JobStatus,
) -> BTreeMap<Dependency, DependencyState> {
    dependencies.iter().cloned().zip(status.dependencies.iter().copied()).collect()
}

/// Returns the jobs that have a dependency with the name of `job`.
fn dependents(draft: &Draft<'_>, job: JobId) -> BTreeSet<JobId> {
    let key = &draft.expect_job(job).key;
    let stored = draft.base.indexes().dependents.get(&(key.namespace.clone(), key.name.clone()));
    let is_dependent = |other: &Job| {
        other.key.namespace == key.namespace
            && other.gang.scheduling.dependencies.iter().any(|dependency| dependency.refers_to(key))
    };
    let ids = stored.into_iter().flatten().copied().chain(draft.changed_jobs());
    let ids = ids.filter(|id| !draft.base.is_earlier_run(*id));
    ids.filter(|id| draft.job(*id).is_some_and(is_dependent)).collect()
}

/// Tells the dependents of a job that it was created, released or reopened.
pub(crate) fn notify_dependents(draft: &mut Draft<'_>, job: JobId) {
    for id in dependents(draft, job) {
        let dependencies = &draft.expect_job(id).gang.scheduling.dependencies;
        let known = known_states(dependencies, draft.expect_status(id));
        refresh(draft, id, &known);
    }
}

/// Looks up the dependencies of a job that was created or updated. `old` are those that it had
/// before.
///
/// # Errors
/// The job would wait for itself.
pub(crate) fn declare(draft: &mut Draft<'_>, id: JobId, old: &[Dependency]) -> Result<(), Reason> {
    if draft.expect_job(id).gang.scheduling.dependencies == old {
        return Ok(());
    }

    let known = known_states(old, draft.expect_status(id));
    refresh(draft, id, &known);
    let Some(cycle) = find_cycle(draft, id) else { return Ok(()) };
    let names: Vec<&str> = cycle.iter().map(|id| draft.expect_job(*id).key.name.as_str()).collect();
    let advice = format!(
        "the job would wait for itself ({}); remove one of these dependencies",
        names.join(" after ")
    );
    let path = FieldPath::root().field("metadata").field("annotations").field(AFTER);
    let key = &draft.expect_job(id).key;
    let errors = vec![FieldError::new(path, Problem::Forbidden, advice)];
    Err(Reason::Invalid { object: format!("{} {}", key.kind, key.name), errors })
}

/// Returns a path of unmet dependencies that leads from a job back to it.
fn find_cycle(draft: &Draft<'_>, start: JobId) -> Option<Vec<JobId>> {
    // Without this shortcut, each job of a long chain would visit all earlier ones.
    if dependents(draft, start).is_empty() {
        return None;
    }
    let mut reached_from = BTreeMap::new();
    let mut unvisited = vec![start];
    while let Some(id) = unvisited.pop() {
        let job = draft.expect_job(id);
        let unmet = unmet(job, draft.expect_status(id));
        for next in unmet.filter_map(|(dependency, _)| resolve(draft, job, dependency)) {
            if next == start {
                let back = std::iter::successors(Some(id), |id| reached_from.get(id).copied());
                let mut cycle: Vec<JobId> = std::iter::once(start).chain(back).collect();
                cycle.reverse();
                return Some(cycle);
            }
            reached_from.entry(next).or_insert_with(|| {
                unvisited.push(next);
                id
            });
        }
    }
    None
}
