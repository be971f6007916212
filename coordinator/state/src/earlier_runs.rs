//! Earlier runs: jobs that have given their name to a later one.
//!
//! Such a job keeps its id and its uid, and with them its logs, curves, checkpoints and outputs. It
//! is stored under a name like `train@2`, has ended for good, and counts in no quota. See
//! `docs/development/adr/0080-earlier-runs.md`.
//!
//! A deleted job whose ranks are still stopping gives up its name in the same way, but only when a
//! new job needs it: clients wait for the name to disappear to learn that the ranks have stopped.

use muster_model::{
    GangPhase, JobId, JobKey, JobName, JobPhase, MetaField, Namespace, ObjectMeta, Reason,
    RunNumber,
};

use crate::command::Accepted;
use crate::data::DataKey;
use crate::decide::delete_all;
use crate::draft::Draft;
use crate::owners::Owned;
use crate::record::Job;
use crate::state::State;
use crate::{dependencies, lifecycle};

impl DataKey {
    /// The name of the sum of the logs, or of the folders without outputs, of earlier runs.
    pub const EARLIER_RUNS: &str = "earlier-runs";
}

impl Job {
    /// The job's number among those of its name.
    pub fn run_number(&self) -> RunNumber {
        self.run.unwrap_or(RunNumber::FIRST)
    }

    /// Whether the job has this name, or is the run that it selects.
    pub fn is_named(&self, name: &str) -> bool {
        let own = self.key.name.as_str();
        own == name || RunNumber::split(name) == (own, Some(self.run_number()))
    }
}

impl State {
    /// Returns the key of a job, without unpacking it from the archive.
    pub fn job_key(&self, id: JobId) -> Option<&JobKey> {
        let tables = self.tables();
        let recent = tables.jobs.get(&id).map(|job| &job.key);
        recent.or_else(|| tables.archive.get(&id).map(|job| &job.key))
    }

    /// Whether the job exists, and a later run has taken its name.
    pub fn is_earlier_run(&self, id: JobId) -> bool {
        self.job_key(id).is_some_and(JobKey::is_earlier_run)
    }

    /// Returns the number of the last earlier run of a name.
    pub fn last_earlier_run(&self, namespace: &Namespace, name: &JobName) -> Option<RunNumber> {
        let runs = self.indexes().earlier_runs.get(&(namespace.clone(), name.clone()))?;
        runs.get_max().map(|(last, _)| *last)
    }

    /// The number of earlier runs in all namespaces.
    pub fn earlier_run_count(&self) -> usize {
        self.indexes().usage.values().map(|usage| usage.earlier_runs).sum()
    }

    /// Whether a job can stay when it is replaced. Owners and other controllers know their jobs by
    /// name, and wait for their deletion.
    pub fn can_keep_run(&self, job: &Job) -> bool {
        !job.held && !job.external && self.owners_of(&Owned::Job(job.id)).is_empty()
    }

    /// Whether a job is being deleted, and a new one may take its name before it is gone.
    pub fn can_yield_name(&self, job: &Job) -> bool {
        job.deleting.is_some() && self.can_keep_run(job)
    }

    /// Returns the deleted job whose name `job` has taken, while its ranks stop. The two may use
    /// the same files and ports.
    pub(crate) fn stopping_predecessor(&self, job: &Job) -> Option<&Job> {
        let name = (job.key.namespace.clone(), job.key.name.clone());
        let runs = self.indexes().earlier_runs.get(&name)?;
        let mut runs = runs.iter().filter_map(|(_, id)| self.tables().jobs.get(id));
        runs.find(|run| run.key.kind == job.key.kind && run.deleting.is_some())
    }

    /// Returns the job that still has the plain name, if it is the run that `key` selects.
    pub(crate) fn current_run(&self, key: &JobKey) -> Option<JobId> {
        let number = key.name.run()?;
        let id = self.job_id(&JobKey { name: key.name.without_run(), ..key.clone() })?;
        (self.job(id)?.run_number() == number).then_some(id)
    }

    /// Returns the number of a new job, or `None` if its name has no earlier runs.
    fn next_run(&self, key: &JobKey) -> Option<RunNumber> {
        self.last_earlier_run(&key.namespace, &key.name).map(|last| RunNumber(last.0 + 1))
    }
}

/// Turns a job that has stopped into an earlier run. To everything that knows the job by its name,
/// this is a deletion.
pub(crate) fn keep(draft: &mut Draft<'_>, id: JobId) -> Result<Accepted, Reason> {
    let stale = |reason| Reason::StalePlan { reason };
    let job = draft.job(id).ok_or_else(|| stale(format!("job {id} is gone")))?.clone();
    if job.key.is_earlier_run() {
        return Ok(Accepted::Done);
    }
    if job.deleting.is_some() {
        return Err(Reason::BeingDeleted { job: job.key });
    }
    if draft.expect_gang(id).phase != GangPhase::Released {
        return Err(stale(format!("{} has not stopped, so it is not replaced", job.key)));
    }
    if !draft.base.can_keep_run(&job) {
        return Err(stale(format!("{} has an owner or a finalizer, so it is not kept", job.key)));
    }

    draft.set_job(id, Some(Job { deleting: Some(draft.now), ..job.clone() }));
    dependencies::notify_dependents(draft, id);
    release_name(draft, job);

    if draft.expect_status(id).phase == JobPhase::Suspended {
        lifecycle::end_quietly(
            draft,
            id,
            "The run was interrupted, and a later one has replaced it.",
        );
    }
    Ok(Accepted::Done)
}

/// Frees the name for a new job, and returns the number of that job, or `None` for the first run.
///
/// # Errors
/// If another job has the name and cannot give it up.
pub(crate) fn claim_name(draft: &mut Draft<'_>, key: &JobKey) -> Result<Option<RunNumber>, Reason> {
    let after_deleted = draft.last_deleted_run(key).map(|last| RunNumber(last.0 + 1));
    let next = draft.base.next_run(key).max(after_deleted);
    let Some(id) = draft.job_id(key) else { return Ok(next) };
    let old = draft.expect_job(id).clone();
    let after_old = next.max(Some(RunNumber(old.run_number().0 + 1)));
    // The same command has made it an earlier run.
    if old.key.is_earlier_run() {
        return Ok(after_old);
    }
    if old.deleting.is_none() {
        return Err(Reason::AlreadyExists { job: old.key });
    }
    if !draft.base.can_yield_name(&old) {
        return Err(Reason::BeingDeleted { job: old.key });
    }
    release_name(draft, old);
    Ok(after_old)
}

/// Stores a job under the name of its run, and deletes the objects that only it owns.
fn release_name(draft: &mut Draft<'_>, mut job: Job) {
    // These include the Secret with the variables of `muster run --secret`.
    let base = draft.base;
    let dependents = base.owned(&job.uid).chain(base.owned_by_replicas(&job.uid));
    let dependents: Vec<Owned> = dependents.filter(|it| base.owners_of(it).len() == 1).collect();
    delete_all(draft, &dependents);

    job.key.name = job.key.name.with_run(job.run_number());
    // An unreadable manifest stays as it is. Such a job is shown with the name in its key.
    if let Ok(mut manifest) = job.manifest() {
        manifest.set_meta(MetaField::Name, job.key.name.as_str());
        job.manifest = manifest.to_string();
    }
    draft.set_job(job.id, Some(job));
}
