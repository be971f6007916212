//! A job that a new run may continue or replace.

use std::cmp::Reverse;

use muster_client::{JobPhases, api};
use muster_model::JobPhase;
use muster_model::annotations::{JobOptions, RESTART_ARGS};
use muster_model::copies::Durability;
use serde::Deserialize;
use serde_json::Value;

use crate::configuration::{Configuration, RESUME_FROM_VARIABLE, initial_checkpoints};

/// A committed checkpoint, as the status of a training lists it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Checkpoint {
    pub name: String,
    pub step: u64,
    pub shards: u32,
    pub bytes: u64,
    pub digest: String,
    pub committed: String,
    pub damage: Option<String>,
    pub durability: Durability,
    pub upload_error: Option<String>,
    #[serde(default)]
    pub pins: Vec<String>,
}

/// A job that a new run may continue.
#[derive(Debug)]
pub struct EarlierRun {
    pub job: api::Ref,
    pub latest: Option<Checkpoint>,
    pub configuration: Configuration,
    pub summary: api::JobSummary,
    pub manifest: Value,
}

impl EarlierRun {
    /// Describes a job. `latest` is the checkpoint from which it would resume.
    pub fn new(
        job: api::Ref,
        manifest: Value,
        summary: api::JobSummary,
        latest: Option<Checkpoint>,
    ) -> Self {
        Self { job, latest, configuration: Configuration::of(&manifest), summary, manifest }
    }

    /// Puts the run with the newest checkpoint first, and of those without one the newest.
    pub(crate) fn sort_by_checkpoint(runs: &mut [Self]) {
        runs.sort_by_key(|run| {
            let committed = run.latest.as_ref().map(|latest| latest.committed.clone());
            Reverse((committed, run.summary.created_ms))
        });
    }

    /// Whether the run has stopped before its end, and can continue from a checkpoint.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.latest.is_some() && self.has_stopped_early()
    }

    fn has_stopped_early(&self) -> bool {
        matches!(self.summary.phase(), Some(JobPhase::Failed | JobPhase::Suspended))
    }

    /// Whether a program with its own checkpoints may have left files that a new run would not see.
    pub fn may_have_unfinished_files(&self) -> bool {
        self.latest.is_none() && self.has_sent_folder() && self.has_stopped_early()
    }

    /// Whether the run can continue without a checkpoint that Muster knows, because its program may
    /// find its own among the job's files.
    pub fn may_have_own_checkpoints(&self) -> bool {
        self.has_sent_folder() || self.has_annotation(RESTART_ARGS)
    }

    /// Whether the run has failed through no fault of its program, as at its time limit, or has
    /// said that it resumes by itself.
    pub(crate) fn is_meant_to_continue(&self) -> bool {
        self.summary.phase() == Some(JobPhase::Failed) && self.summary.exit_code == 0
            || self.has_annotation(RESTART_ARGS)
    }

    pub fn has_annotation(&self, key: &str) -> bool {
        self.annotation(key).is_some()
    }

    /// Returns an annotation of the program's pods.
    pub fn annotation(&self, key: &str) -> Option<&str> {
        let path = "/spec/pytorchReplicaSpecs/Worker/template/metadata/annotations";
        self.manifest.pointer(path)?[key].as_str()
    }

    /// Whether a continuation with this configuration would replace the run's result or settings.
    pub fn is_rewritten_by(&self, new: &Configuration) -> bool {
        self.summary.phase() == Some(JobPhase::Succeeded) || self.configuration != *new
    }

    /// The working directory.
    pub fn directory(&self) -> Option<&str> {
        JobOptions::of(&self.manifest).submit_dir
    }

    pub fn is_active(&self) -> bool {
        !has_stopped(&self.summary)
    }

    pub fn has_checkpoint(&self) -> bool {
        self.latest.is_some() || self.inherited().is_some()
    }

    /// Returns the variable that names the checkpoints of another job from which this one started,
    /// if they are still there. Its trainings need them until they have saved their own.
    pub fn inherited(&self) -> Option<(String, String)> {
        let paths = initial_checkpoints(&self.manifest)?;
        let exist = paths.iter().all(|path| path.is_absolute() && path.is_dir());
        exist.then(|| (RESUME_FROM_VARIABLE.to_owned(), serde_json::json!(paths).to_string()))
    }

    /// Whether the run has its files, and perhaps its checkpoints, in copies of its folder on the
    /// nodes.
    pub fn has_sent_folder(&self) -> bool {
        JobOptions::of(&self.manifest).sent_folder().is_some()
    }

    /// Returns the checkpoint to pin before the run continues with a configuration. That is the
    /// result of another configuration or of a finished run, which `keep` would delete.
    pub fn checkpoint_to_pin(&self, new: &Configuration) -> Option<&Checkpoint> {
        if self.is_rewritten_by(new) { self.latest.as_ref() } else { None }
    }
}

/// Whether a job has ended or is suspended.
pub fn has_stopped(job: &api::JobSummary) -> bool {
    job.is_finished() || job.is_suspended()
}

/// Whether a job's name is that of a program, or a numbered one such as `train-2`.
pub fn is_name_of(program: &str, job: &str) -> bool {
    let Some(rest) = job.strip_prefix(program) else { return false };
    rest.is_empty() || rest.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok())
}
