//! A job that a new run may continue.

use std::cmp::Reverse;
use std::path::PathBuf;

use muster_client::{Client, JobPhase, JobPhases, api};
use muster_model::ErrorCode;
use muster_model::annotations::{JobOptions, RESTART_ARGS};
use serde_json::Value;

use super::configuration::{Configuration, RESUME_FROM_VARIABLE};
use super::existing::fetch_existing;
use super::node_files;
use crate::args::Global;
use crate::exit::Failure;
use crate::jobs::outputs::{self, Known};
use crate::jobs::training::{self, Checkpoint};
use crate::jobs::{reopen, suspension};
use crate::json::decode;
use crate::output::print_message;
use crate::target::Target;

/// The kind of the job of `muster run -- PROGRAM`.
pub(super) const PROGRAM_KIND: &str = "PyTorchJob";

/// A job that a new run may continue.
pub(super) struct EarlierRun {
    pub(super) job: api::Ref,
    pub(super) latest: Option<Checkpoint>,
    pub(super) configuration: Configuration,
    pub(super) summary: api::JobSummary,
    pub(super) manifest: Value,
}

impl EarlierRun {
    pub(super) async fn fetch(client: &Client, job: api::Ref) -> Result<Option<Self>, Failure> {
        let Some(object) = fetch_existing(client, &job).await? else { return Ok(None) };
        let manifest = decode(&object.json)?;
        // `train@3` may stand for the job `train`.
        let job = api::Ref { name: object.r#ref.unwrap_or_default().name, ..job };
        Self::new(client, job, manifest, object.summary).await.map(Some)
    }

    pub(super) async fn new(
        client: &Client,
        job: api::Ref,
        manifest: Value,
        summary: Option<api::JobSummary>,
    ) -> Result<Self, Failure> {
        Ok(Self {
            latest: training::latest_checkpoint(client, &job).await?,
            job,
            summary: summary.unwrap_or_default(),
            configuration: Configuration::of(&manifest),
            manifest,
        })
    }

    /// Puts the run with the newest checkpoint first, and of those without one the newest.
    pub(super) fn sort_by_checkpoint(runs: &mut [Self]) {
        runs.sort_by_key(|run| {
            let committed = run.latest.as_ref().map(|latest| latest.committed.clone());
            Reverse((committed, run.summary.created_ms))
        });
    }

    /// Whether the run has stopped before its end, and can continue from a checkpoint.
    pub(super) fn is_unfinished(&self) -> bool {
        self.latest.is_some() && self.has_stopped_early()
    }

    fn has_stopped_early(&self) -> bool {
        matches!(self.summary.phase(), Some(JobPhase::Failed | JobPhase::Suspended))
    }

    /// Names the files from which a program with its own checkpoints could continue, and which a
    /// new run would not see.
    pub(super) async fn unfinished_files(&self, client: &Client) -> Option<String> {
        if self.latest.is_some() || !self.has_sent_folder() || !self.has_stopped_early() {
            return None;
        }
        let Known::Listed(listing) = outputs::known(client, &self.job).await else { return None };
        let has_files = listing.files().next().is_some();
        has_files.then(|| listing.summary())
    }

    /// Whether the run has failed through no fault of its program, as at its time limit, or has
    /// said that it resumes by itself.
    pub(super) fn is_meant_to_continue(&self) -> bool {
        self.summary.phase() == Some(JobPhase::Failed) && self.summary.exit_code == 0
            || self.has_annotation(RESTART_ARGS)
    }

    pub(super) fn has_annotation(&self, key: &str) -> bool {
        let path = "/spec/pytorchReplicaSpecs/Worker/template/metadata/annotations";
        self.manifest.pointer(path).is_some_and(|all| all[key].is_string())
    }

    /// The working directory.
    pub(super) fn directory(&self) -> Option<&str> {
        JobOptions::of(&self.manifest).submit_dir
    }

    pub(super) fn is_active(&self) -> bool {
        !self.summary.is_finished() && !self.summary.is_suspended()
    }

    pub(super) fn has_checkpoint(&self) -> bool {
        self.latest.is_some() || self.inherited().is_some()
    }

    /// Returns the variable that names the checkpoints of another job from which this one started,
    /// if they are still there. Its trainings need them until they have saved their own.
    pub(super) fn inherited(&self) -> Option<(String, String)> {
        let paths = initial_checkpoints(&self.manifest)?;
        let exist = paths.iter().all(|path| path.is_absolute() && path.is_dir());
        exist.then(|| (RESUME_FROM_VARIABLE.to_owned(), serde_json::json!(paths).to_string()))
    }

    /// Waits until the ranks have stopped, and checks that there is something to continue from.
    pub(super) async fn prepare(client: &Client, job: api::Ref) -> Result<Self, Failure> {
        let name = job.name.clone();
        let missing = || {
            let message = format!(
                "there is no run {name} to resume; `muster get` lists the jobs, `--resume PATH -- \
                 PROGRAM` takes a checkpoint folder, and a run without --resume starts from the \
                 beginning"
            );
            Failure::refused(ErrorCode::NOT_FOUND, message)
        };
        fetch_existing(client, &job).await?.ok_or_else(missing)?;

        reopen::wait_until_stopped(client, &job).await?;
        let run = Self::fetch(client, job).await?.ok_or_else(missing)?;
        if run.is_active() {
            return Err(still_running(&run.job));
        }

        // Any other program may find checkpoints of its own among the job's files.
        if !run.has_checkpoint()
            && !run.has_sent_folder()
            && !run.has_annotation(RESTART_ARGS)
            && training::status(client, &run.job).await?.is_some_and(|it| it.uses_module())
        {
            let message = format!(
                "{name} has no checkpoint to resume from; a program saves them with \
                 muster.checkpoint(), and a run without --resume starts from the beginning"
            );
            return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
        }

        Ok(run)
    }

    /// Whether the run has its files, and perhaps its checkpoints, in copies of its folder on the
    /// nodes.
    pub(super) fn has_sent_folder(&self) -> bool {
        JobOptions::of(&self.manifest).sent_folder().is_some()
    }

    /// Warns if the run continues with other arguments or variables. Pins the latest checkpoint if
    /// it is the result of the old configuration or of a finished run, which `keep` would delete.
    pub(super) async fn announce_change(&self, client: &Client, new: &Configuration) {
        let name = &self.job.name;
        if self.configuration != *new {
            self.configuration.warn_of_differences(name, new);
        } else if self.summary.phase() != Some(JobPhase::Succeeded) {
            return;
        }

        let Some(Checkpoint { name: checkpoint, step, .. }) = &self.latest else { return };
        let pin = format!("resumed-{step}");
        let api::Ref { kind, namespace, .. } = self.job.clone();
        let job = api::TrainingRequest { kind, namespace, name: name.clone() };
        match client.pin_checkpoint(job, pin.clone(), Some(checkpoint.clone())).await {
            Ok(_) => {
                print_message(format!("the checkpoint of step {step} is kept, with the pin {pin}"))
            }
            Err(error) => print_message(format!(
                "warning: the checkpoint of step {step} may be replaced too, because it cannot be \
                 pinned: {error}"
            )),
        }
    }

    /// Completes the resumption after the job was updated.
    pub(super) async fn confirm(&self, client: &Client) -> Result<(), Failure> {
        let job = &self.job;
        // Another client, such as kubectl, may own the field that suspends the job.
        if reopen::confirm(client, job, &self.summary).await?.is_suspended() {
            let target = Target { kind: job.kind.clone(), name: job.name.clone() };
            suspension::set(client, &job.namespace, &target, false).await?;
        }
        if let Some(Checkpoint { step, .. }) = &self.latest {
            print_message(format!("resuming {} from step {step}", job.name));
        } else if !self.has_checkpoint() {
            print_message(format!(
                "resuming {} with the files that it has written; Muster knows no checkpoint, so \
                 the program has to find its own",
                job.name
            ));
        }
        Ok(())
    }
}

/// Returns the checkpoints of another job from which a job has started.
pub(super) fn initial_checkpoints(manifest: &Value) -> Option<Vec<PathBuf>> {
    let path = "/spec/pytorchReplicaSpecs/Worker/template/spec/containers/0/env";
    let mut variables = manifest.pointer(path)?.as_array()?.iter();
    let variable = variables.find(|variable| variable["name"] == RESUME_FROM_VARIABLE)?;
    serde_json::from_str(variable["value"].as_str()?).ok()
}

/// Returns the refusal to use the checkpoints of an active job.
pub(super) fn still_running(job: &api::Ref) -> Failure {
    let name = &job.name;
    let option = node_files::namespace_option(job);
    let message = format!(
        "{name} is still running, and only one run can write to its checkpoints; follow it with \
         `muster logs {option}-f {name}`, or stop it with `muster suspend {option}{name}`"
    );
    Failure::refused(ErrorCode::ALREADY_EXISTS, message)
}

pub(super) fn program_job(global: &Global, name: String) -> api::Ref {
    let namespace = global.namespace.clone();
    api::Ref { kind: PROGRAM_KIND.into(), namespace, name, ..api::Ref::default() }
}

/// Whether a job's name is that of a program, or a numbered one such as `train-2`.
pub(super) fn is_name_of(program: &str, job: &str) -> bool {
    let Some(rest) = job.strip_prefix(program) else { return false };
    rest.is_empty() || rest.strip_prefix('-').is_some_and(|number| number.parse::<u32>().is_ok())
}
