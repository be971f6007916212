//! Earlier runs: jobs that have given their name to a later one.
//!
//! Such a job keeps its id and its uid, and with them its logs, curves, checkpoints and outputs. It
//! is stored under a name like `train@2`, has ended for good, and counts in no quota. See
//! `docs/development/adr/0080-earlier-runs.md`.
//!
//! A deleted job whose ranks are still stopping gives up its name in the same way, but only when a
//! new job needs it: clients wait for the name to disappear to learn that the ranks have stopped.

use std::path::{Component, Path, PathBuf};

use muster_model::annotations::JobOptions;
use muster_model::{GangPhase, JobId, JobKey, JobName, JobPhase, Reason, RunNumber};
use serde_json::Value;

use crate::command::Accepted;
use crate::data::DataKey;
use crate::decide::delete_all;
use crate::draft::Draft;
use crate::level::Feature;
use crate::owners::Owned;
use crate::record::Job;
use crate::state::State;
use crate::{dependencies, lifecycle};

/// Why a path of an earlier run is not read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0} had this path in a shared directory, where later runs may have replaced its files; read \
     them there, or use checkpoint://{0}. A run keeps only the files in its own copy of the folder \
     (`--workspace private`)"
)]
pub struct SharedDirectory(JobName);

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

    /// Checks that a path outside a private workspace cannot have been written by a later run.
    ///
    /// # Errors
    /// If an earlier run has shared the path with them. Its `/tmp` is its own, and so is its
    /// checkpoint folder, whose name has the start of its uid.
    pub fn check_shared_path(&self, path: &str) -> Result<(), SharedDirectory> {
        if self.key.is_earlier_run() && !self.always_owns(path) {
            return Err(SharedDirectory(self.key.name.clone()));
        }
        Ok(())
    }

    fn always_owns(&self, path: &str) -> bool {
        let short_uid = self.uid.0.split('-').next().unwrap_or_default();
        path == "/tmp" || path.starts_with("/tmp/") || path.contains(short_uid)
    }

    /// The name that the jobs of one program of `muster run` share, if it runs in place.
    fn program_in_place(&self) -> Option<String> {
        let manifest: Value = serde_json::from_str(&self.manifest).ok()?;
        let program = JobOptions::of(&manifest).run?;
        (!self.has_private_workspace()).then(|| program.to_owned())
    }
}

/// Returns the path in a job's folder for one in its working directory.
fn in_folder(job: &Job, path: &str) -> PathBuf {
    let container = job.gang.main_gang().roles[0].pod.main_container();
    let start = container.working_dir.as_deref().filter(|start| !start.starts_with('/'));
    let mut inside = PathBuf::new();
    for part in Path::new(start.unwrap_or_default()).join(path).components() {
        match part {
            Component::CurDir => {}
            Component::ParentDir if inside.pop() => {}
            _ => inside.push(part),
        }
    }
    inside
}

impl State {
    /// Checks that a path in a job's workspace cannot have been written by a later run.
    ///
    /// # Errors
    /// If an earlier run has shared its whole workspace with them, or this path of it.
    pub fn check_own_path(&self, job: &Job, path: &str) -> Result<(), SharedDirectory> {
        let inside = in_folder(job, path);
        let is_linked = self.links_out(job.id).iter().any(|link| inside.starts_with(link));
        if job.has_private_workspace() && !is_linked { Ok(()) } else { job.check_shared_path(path) }
    }

    /// Checks a path of a current job that was asked for by `name`. The job's plain name stands for
    /// its folder as it is now, and that of its run for its own files.
    ///
    /// # Errors
    /// If the same program has run in that folder beside the run, or after it.
    pub fn check_path_of_run(
        &self,
        job: &Job,
        name: &str,
        path: &str,
    ) -> Result<(), SharedDirectory> {
        if RunNumber::split(name).1.is_none() || job.always_owns(path) {
            return Ok(());
        }
        let Some(program) = job.program_in_place() else { return Ok(()) };

        for (id, other) in self.tables().jobs.iter() {
            let ended = self.status(*id).and_then(|status| status.completed);
            if *id != job.id
                && other.key.namespace == job.key.namespace
                && other.submit_dir == job.submit_dir
                && ended.is_none_or(|ended| ended > job.created)
                && other.program_in_place().as_ref() == Some(&program)
            {
                return Err(SharedDirectory(job.key.name.with_run(job.run_number())));
            }
        }
        Ok(())
    }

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

    /// The number of earlier runs in all namespaces.
    pub fn earlier_run_count(&self) -> usize {
        self.indexes().usage.values().map(|usage| usage.earlier_runs).sum()
    }

    /// Whether a job can stay when it is replaced. Owners and other controllers know their jobs by
    /// name, and wait for their deletion.
    pub fn can_keep_run(&self, job: &Job) -> bool {
        self.meta().level.supports(Feature::EarlierRuns)
            && !job.held
            && !job.external
            && self.owners_of(&Owned::Job(job.id)).is_empty()
    }

    /// Whether a job is being deleted, and a new one may take its name before it is gone.
    pub fn can_yield_name(&self, job: &Job) -> bool {
        job.deleting.is_some()
            && self.meta().level.supports(Feature::NameReuse)
            && self.can_keep_run(job)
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
        let runs = self.indexes().earlier_runs.get(&(key.namespace.clone(), key.name.clone()))?;
        runs.get_max().map(|(last, _)| RunNumber(last.0 + 1))
    }
}

/// Turns a job that has stopped into an earlier run. To everything that knows the job by its name,
/// this is a deletion.
pub(crate) fn keep(draft: &mut Draft<'_>, id: JobId) -> Result<Accepted, Reason> {
    draft.require(Feature::EarlierRuns)?;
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
        lifecycle::abandon(draft, id);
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
    if let Ok(mut manifest) = serde_json::from_str::<Value>(&job.manifest) {
        manifest["metadata"]["name"] = job.key.name.as_str().into();
        job.manifest = manifest.to_string();
    }
    draft.set_job(job.id, Some(job));
}
