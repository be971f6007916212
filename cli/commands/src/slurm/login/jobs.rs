//! The directories of the user's Slurm jobs, and the runs in them.

use std::io;
use std::path::{Path, PathBuf};

use muster_client::api;
use muster_slurm::{Allocation, JobDirectory, JobKey, JobRun, JobState, Queue, Summaries};

use super::names::Name;
use crate::args::Global;
use crate::connect::default_data_dir;
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::login::Login;
use crate::output::print_message;
use crate::runs::Run;
use crate::target::reference_to;

/// How many summaries are read at a time. Each takes round trips to the file server of the home.
const READING_THREADS: usize = 8;

/// The folder with the directories of all Slurm jobs.
#[derive(Debug)]
pub(crate) struct Allocations {
    root: PathBuf,
}

/// A Slurm job in which a coordinator has started.
#[derive(Debug, Clone)]
pub(super) struct SlurmJob {
    pub(super) directory: JobDirectory,
    pub(super) summaries: Summaries,
}

/// A run in a Slurm job.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) job: SlurmJob,
    pub(super) run: JobRun,
    /// The name by which the job's coordinator knows it.
    pub(super) inner_name: String,
}

impl Found {
    fn of_run(job: &SlurmJob, run: &JobRun) -> Self {
        let summary = &run.summary;
        let id = if summary.is_replaced { summary.id() } else { None };
        let inner_name = id.unwrap_or_else(|| summary.name.clone());
        Self { job: job.clone(), run: run.clone(), inner_name }
    }

    /// Returns its name outside of the job.
    pub(super) fn label(&self) -> String {
        self.job.directory.run_name(&self.run.summary.name, self.run.number())
    }
}

/// Returns the user's jobs for a command that can do without them.
pub(super) fn ask_slurm() -> Option<Queue> {
    let warn = |error: &_| {
        print_message(format!("warning: runs may have ended in the last minutes: {error}"));
    };
    Queue::of_user().inspect_err(warn).ok()
}

impl SlurmJob {
    /// Whether it runs according to Slurm, or else to the age of its summaries.
    pub(super) fn is_running(&self, queue: Option<&Queue>) -> bool {
        match queue {
            Some(queue) => queue.state(self.directory.key.job) == JobState::Running,
            None => !self.summaries.is_stale(),
        }
    }

    fn runs<'j>(&'j self, namespace: &'j str) -> impl Iterator<Item = &'j JobRun> {
        self.summaries.runs.iter().filter(move |run| run.namespace == namespace)
    }
}

impl Allocations {
    /// Returns `None` if no run has been in a Slurm job, or the user has chosen a coordinator.
    pub(crate) fn find(global: &Global) -> Option<Self> {
        if global.data_dir.is_some() || global.server.is_some() || muster_slurm::is_ignored() {
            return None;
        }
        // The command itself reports a missing home or an unreadable login.
        let root = JobDirectory::root(&default_data_dir().ok()?);
        (root.is_dir() && matches!(Login::load(), Ok(None))).then_some(Self { root })
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directory and the coordinator of the job in which this process runs, if the
    /// current attempt has started one. A task without its own shares that of its job.
    pub(super) fn own(&self) -> Result<Option<(JobDirectory, Endpoint)>, Failure> {
        let allocation =
            Allocation::of_process().map_err(|error| Failure::usage(error.to_string()));
        let Some(mut allocation) = allocation? else { return Ok(None) };
        let mut candidates = vec![JobDirectory::of(&self.root, &allocation)];
        allocation.key.task = None;
        candidates.push(JobDirectory::of(&self.root, &allocation));
        // A step that is started from outside may know neither the cluster nor the attempt.
        candidates.extend(self.directories(Some(allocation.key))?);
        for directory in candidates {
            let is_current =
                |attempt: muster_slurm::Attempt| attempt.restarts >= allocation.restarts;
            if let Some(endpoint) = Endpoint::read(&directory.path)
                && directory.attempt()?.is_some_and(is_current)
            {
                return Ok(Some((directory, endpoint)));
            }
        }
        Ok(None)
    }

    /// Lists the directories with a key, or all. Clusters that share a home may have the same key.
    fn directories(&self, key: Option<JobKey>) -> io::Result<Vec<JobDirectory>> {
        let entries = muster_disk::entries(&self.root)?.into_iter();
        let directories = entries.filter_map(|entry| JobDirectory::at(entry.path()));
        Ok(directories.filter(|it| key.is_none_or(|key| it.key == key)).collect())
    }

    fn jobs(&self, key: Option<JobKey>) -> io::Result<Vec<SlurmJob>> {
        let directories = self.directories(key)?;
        let read = |directory: &JobDirectory| match directory.summaries() {
            Ok(summaries) => Some(SlurmJob { directory: directory.clone(), summaries: summaries? }),
            Err(error) => {
                print_message(format!("warning: Slurm job {} is left out: {error}", directory.key));
                None
            }
        };

        let chunks = directories.chunks(directories.len().div_ceil(READING_THREADS).max(1));
        std::thread::scope(|scope| {
            let threads = chunks
                .map(|chunk| scope.spawn(move || Vec::from_iter(chunk.iter().filter_map(read))));
            let mut jobs = Vec::new();
            for thread in Vec::from_iter(threads) {
                jobs.extend(thread.join().map_err(|_| io::Error::other("a thread has panicked"))?);
            }
            Ok(jobs)
        })
    }

    /// Returns the runs of all jobs in a namespace. Slurm is asked only if one seems to be active.
    pub(crate) fn runs(&self, namespace: &str) -> Result<Vec<Run>, Failure> {
        let mut jobs = self.jobs(None)?;
        let is_active = |job: &&mut SlurmJob| job.runs(namespace).any(JobRun::is_active);
        let active = Vec::from_iter(jobs.iter_mut().filter(is_active));
        if !active.is_empty() {
            let queue = ask_slurm();
            for job in active.into_iter().filter(|job| !job.is_running(queue.as_ref())) {
                job.summaries.interrupt();
            }
        }

        let mut runs = Vec::new();
        for job in &jobs {
            runs.extend(job.runs(namespace).map(|run| listed(&job.directory, run)));
        }
        Ok(runs)
    }

    /// Finds what a name with a Slurm job stands for.
    pub(super) fn in_job(
        &self,
        namespace: &str,
        name: &str,
        key: JobKey,
        number: u32,
    ) -> Result<Found, Failure> {
        let mut jobs = self.jobs(Some(key))?;
        jobs.sort_by_key(|job| std::cmp::Reverse(job.summaries.updated_ms));
        for job in &jobs {
            let is_named = |run: &&JobRun| run.summary.name == name && run.number() == number;
            if let Some(run) = job.runs(namespace).find(is_named) {
                return Ok(Found::of_run(job, run));
            }
        }

        let Some(job) = jobs.first() else {
            let message = format!("Slurm job {key} has no runs; `muster get runs` lists all");
            return Err(Failure::not_found(message));
        };
        let runs = job.runs(namespace).map(|run| Found::of_run(job, run).label());
        let others = Vec::from_iter(runs).join(", ");
        let others = if others.is_empty() { "no runs" } else { &others };
        let wanted = job.directory.run_name(name, number);
        Err(Failure::not_found(format!(
            "{wanted} not found in namespace {namespace}; its job has {others}"
        )))
    }

    /// Finds `NAME` or `NAME@NUMBER` in the Slurm job of this process.
    pub(super) fn in_own_job(&self, namespace: &str, name: &str) -> io::Result<Option<Found>> {
        let Some(job) = muster_slurm::current_job() else { return Ok(None) };
        let jobs = self.jobs(Some(JobKey { job, task: None }))?;
        let runs = jobs.iter().flat_map(|job| job.runs(namespace).map(move |run| (job, run)));
        let named = runs.filter(|(_, JobRun { summary, .. })| {
            summary.name == name || summary.id().as_deref() == Some(name)
        });
        let newest = named.max_by_key(|(_, run)| run.summary.created_ms);
        Ok(newest.map(|(job, run)| Found::of_run(job, run)))
    }

    /// Finds the newest run of a name or of any name.
    pub(super) fn newest(&self, namespace: &str, name: Option<&Name>) -> io::Result<Option<Found>> {
        let jobs = self.jobs(None)?;
        let runs = jobs.iter().flat_map(|job| job.runs(namespace).map(move |run| (job, run)));
        let named = runs.filter(|(_, run)| name.is_none_or(|it| run.summary.name == it.name));
        let newest = named.max_by_key(|(_, run)| run.summary.created_ms);
        Ok(newest.map(|(job, run)| Found::of_run(job, run)))
    }
}

fn listed(directory: &JobDirectory, run: &JobRun) -> Run {
    let record = run.summary.clone();
    let label = directory.run_name(&record.name, run.number());
    let job =
        api::Ref { uid: record.uid.clone(), ..reference_to(&record.kind, &run.namespace, &label) };
    Run { record, job: Some(job), log: None, label: Some(label) }
}
