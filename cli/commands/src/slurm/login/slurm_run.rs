//! A run of a Slurm job that a new run names, although another coordinator gets the new one.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_client::api;
use muster_model::DependencyState;
use muster_model::run_summary::{RunPhase, RunSummary};
use muster_slurm::JobState;

use super::jobs::{Allocations, Found, ask_slurm};
use super::names::Name;
use super::route::{Access, Route, is_superseded};
use crate::args::Global;
use crate::exit::Failure;
use crate::output::print_message;

/// The folder in a job's directory that has a folder of copies for each run.
pub(super) const COPIES_FOLDER: &str = "copies";
/// How often the summaries are read during a wait.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often Slurm's controller is asked during a wait.
const QUEUE_INTERVAL: Duration = Duration::from_secs(60);

/// A run that the summaries of its Slurm job have led to.
#[derive(Debug)]
pub(crate) struct SlurmRun {
    found: Found,
    /// Whether no Slurm job has a later run of its name.
    is_newest: bool,
}

impl Allocations {
    /// Finds the run of a name, unless that belongs to the default directory. The runs of this
    /// process's own Slurm job come first.
    pub(crate) async fn slurm_run(
        &self,
        global: &Global,
        text: &str,
    ) -> Result<Option<SlurmRun>, Failure> {
        let namespace = &global.namespace;
        let name = Name::parse(text);
        let newest = self.newest(namespace, Some(&name))?;
        let named = match name.job {
            Some((key, number)) => Some(self.in_job(namespace, &name.name, key, number)?),
            None => self.in_own_job(namespace, text)?,
        };
        let found = match (named, &newest) {
            (Some(found), _) => found,
            (None, Some(found)) if !is_superseded(global, Some(&name), found).await? => {
                print_message(format!("using {}", found.label()));
                found.clone()
            }
            (None, _) => return Ok(None),
        };
        let is_newest = newest.is_some_and(|it| it.run.summary.uid == found.run.summary.uid);
        Ok(Some(SlurmRun { found, is_newest }))
    }
}

impl SlurmRun {
    /// Returns its name outside of its Slurm job.
    pub(crate) fn label(&self) -> String {
        self.found.label()
    }

    pub(crate) fn summary(&self) -> &RunSummary {
        &self.found.run.summary
    }

    /// Whether no later run of its name may have replaced its files.
    pub(crate) fn is_newest(&self) -> bool {
        self.is_newest
    }

    /// Returns its job, as the coordinator at [`Self::open`] knows it.
    pub(crate) fn job(&self) -> api::Ref {
        let Found { run, inner_name, .. } = &self.found;
        let kind = run.summary.kind.clone();
        let namespace = run.namespace.clone();
        api::Ref { kind, namespace, name: inner_name.clone(), ..api::Ref::default() }
    }

    /// Returns the route to its coordinator, or to a new reader.
    pub(crate) fn open(&self, global: &Global) -> Result<Route, Failure> {
        Route::to_run(global, &self.found, Access::Read)
    }

    /// Returns the folder for copies of its files, which is deleted with the run.
    pub(crate) fn copies_folder(&self) -> PathBuf {
        self.found.job.directory.path.join(COPIES_FOLDER).join(&self.summary().uid)
    }

    /// Waits until the run has a result, or its Slurm job has ended for good. A run that was
    /// stopped before its end counts as deleted.
    pub(crate) async fn wait(&self) -> Result<DependencyState, Failure> {
        let directory = &self.found.job.directory;
        let mut has_job_ended = false;
        let mut asked: Option<(Instant, RunPhase)> = None;
        loop {
            let Some(summaries) = directory.summaries()? else {
                return Ok(DependencyState::Deleted);
            };
            let run = summaries.runs.iter().find(|run| run.summary.uid == self.summary().uid);
            let phase = match run.map(|run| run.summary.phase) {
                Some(RunPhase::Succeeded) => return Ok(DependencyState::Succeeded),
                Some(RunPhase::Failed) => return Ok(DependencyState::Failed),
                Some(phase) if !has_job_ended => phase,
                _ => return Ok(DependencyState::Deleted),
            };

            if asked.is_some_and(|(at, last)| last == phase && at.elapsed() < QUEUE_INTERVAL) {
                tokio::time::sleep(POLL_INTERVAL).await;
                continue;
            }
            has_job_ended = match ask_slurm() {
                Some(queue) => queue.state(directory.key.job) == JobState::Ended,
                None => summaries.is_stale(),
            };
            if asked.is_none() && !has_job_ended {
                print_message(format!("waiting for {} to end before submitting", self.label()));
            }
            asked = Some((Instant::now(), phase));
        }
    }
}
