//! A job that a new run may continue.

use muster_client::{Client, api};
use muster_launch::manifest::TrainingSpec;
use muster_model::ErrorCode;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::existing::fetch_existing;
use super::node_files;
use crate::args::Global;
use crate::exit::Failure;
use crate::jobs::training::{self, Checkpoint};
use crate::jobs::{reopen, suspension};
use crate::output::print_message;
use crate::target::Target;

/// A job that a new run may continue.
pub(super) struct EarlierRun {
    pub(super) job: api::Ref,
    pub(super) latest: Option<Checkpoint>,
    summary: api::JobSummary,
    pub(super) manifest: Value,
}

impl EarlierRun {
    async fn fetch(client: &Client, job: api::Ref) -> Result<Option<Self>, Failure> {
        let Some(object) = fetch_existing(client, &job).await? else { return Ok(None) };
        Ok(Some(Self {
            latest: training::latest_checkpoint(client, &job).await?,
            job,
            summary: object.summary.unwrap_or_default(),
            manifest: serde_json::from_slice(&object.json).unwrap_or_default(),
        }))
    }

    /// Returns the run of this program from this directory that has the newest checkpoint, or else
    /// its first run.
    pub(super) async fn of_program(
        client: &Client,
        global: &Global,
        training: &TrainingSpec,
    ) -> Result<Option<Self>, Failure> {
        let committed = |run: &Self| run.latest.as_ref().map(|latest| latest.committed.clone());
        let mut newest: Option<Self> = None;
        for number in 1_u32.. {
            let name = match number {
                1 => training.run.clone(),
                _ => format!("{}-{number}", training.run),
            };
            let run = match Self::fetch(client, program_job(global, name)).await {
                Ok(Some(run)) => run,
                // The first run may have been deleted.
                Ok(None) if number == 1 => continue,
                Err(failure) if number == 1 => return Err(failure),
                // A numbered name may also be too long to be valid.
                Ok(None) | Err(_) => break,
            };

            let options = JobOptions::of(&run.manifest);
            if options.run == Some(&*training.run)
                && options.submit_dir == Some(&*training.directory)
                && newest.as_ref().is_none_or(|newest| committed(newest) < committed(&run))
            {
                newest = Some(run);
            }
        }

        Ok(newest)
    }

    /// Whether the run has stopped before its end, and can continue from a checkpoint.
    pub(super) fn is_unfinished(&self) -> bool {
        self.latest.is_some() && matches!(&*self.summary.phase, "Failed" | "Suspended")
    }

    /// Waits until the ranks have stopped, and checks that there is a checkpoint.
    pub(super) async fn prepare(client: &Client, job: api::Ref) -> Result<Self, Failure> {
        let name = job.name.clone();
        let option = node_files::namespace_option(&job);
        let missing = || {
            let message = format!(
                "there is no run {name} to resume; `muster get` lists the jobs, and a run without \
                 --resume starts from the beginning"
            );
            Failure::refused(ErrorCode::NOT_FOUND, message)
        };
        fetch_existing(client, &job).await?.ok_or_else(missing)?;

        reopen::wait_until_stopped(client, &job).await?;
        let run = Self::fetch(client, job).await?.ok_or_else(missing)?;
        if !matches!(&*run.summary.phase, "Succeeded" | "Failed" | "Suspended") {
            let message = format!(
                "{name} is still running, and only one run can write to its checkpoints; follow it \
                 with `muster logs {option}-f {name}`, or stop it with `muster suspend \
                 {option}{name}`"
            );
            return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
        }

        if run.latest.is_none() {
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

    /// Completes the resumption after the job was updated.
    pub(super) async fn confirm(&self, client: &Client) -> Result<(), Failure> {
        let job = &self.job;
        // Another client, such as kubectl, may own the field that suspends the job.
        if reopen::confirm(client, job, &self.summary).await?.phase == "Suspended" {
            let target = Target { kind: job.kind.clone(), name: job.name.clone() };
            suspension::set(client, &job.namespace, &target, false).await?;
        }
        if let Some(Checkpoint { step, .. }) = &self.latest {
            print_message(format!("resuming {} from step {step}", job.name));
        }
        Ok(())
    }
}

pub(super) fn program_job(global: &Global, name: String) -> api::Ref {
    let namespace = global.namespace.clone();
    api::Ref { kind: "PyTorchJob".into(), namespace, name, ..api::Ref::default() }
}
