//! `muster run --resume`: continues an earlier run from its checkpoints, with the present program
//! and options.
//!
//! The earlier job is updated and runs again, so one job owns a checkpoint folder at any time.

use muster_client::{Client, api};
use muster_kinds::parse_documents;
use muster_model::ErrorCode;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::manifest::TrainingSpec;
use super::refusals::with_flags;
use super::{fetch_existing, jobs_of, node_files, rerun};
use crate::args::Global;
use crate::commands::submit::{ApplyOptions, refused, show_warnings, submit};
use crate::commands::training::{self, Checkpoint};
use crate::commands::{folder, reopen, suspend};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::print_message;
use crate::target::{Target, is_job};

/// A job that a new run may continue.
pub(super) struct EarlierRun {
    pub(super) job: api::Ref,
    pub(super) latest: Option<Checkpoint>,
    summary: api::JobSummary,
    manifest: Value,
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
    async fn prepare(client: &Client, job: api::Ref) -> Result<Self, Failure> {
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
    fn has_sent_folder(&self) -> bool {
        JobOptions::of(&self.manifest).sent_folder().is_some()
    }

    /// Completes the resumption after the job was updated.
    async fn confirm(&self, client: &Client) -> Result<(), Failure> {
        let job = &self.job;
        // Another client, such as kubectl, may own the field that suspends the job.
        if reopen::confirm(client, job, &self.summary).await?.phase == "Suspended" {
            let target = Target { kind: job.kind.clone(), name: job.name.clone() };
            suspend::set(client, &job.namespace, &target, false).await?;
        }
        if let Some(Checkpoint { step, .. }) = &self.latest {
            print_message(format!("resuming {} from step {step}", job.name));
        }
        Ok(())
    }
}

const UPDATE: ApplyOptions =
    ApplyOptions { create_only: false, update_only: true, replace: false, dry_run: false };

fn program_job(global: &Global, name: String) -> api::Ref {
    let namespace = global.namespace.clone();
    api::Ref { kind: "PyTorchJob".into(), namespace, name, ..api::Ref::default() }
}

/// Continues the run `name`, or else the one of this program that has the newest checkpoint.
pub(super) async fn program(
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    name: Option<&str>,
) -> Result<Vec<api::Ref>, Failure> {
    let _lock = rerun::lock_names(global).await?;
    let job = match name {
        Some(name) => program_job(global, name.to_owned()),
        None => {
            let run = EarlierRun::of_program(client, global, &training).await?;
            run.map(|run| run.job).ok_or_else(|| {
                let message = format!(
                    "there is no run of {} from {} to resume; `muster get` lists the jobs, and \
                     --resume RUN names one",
                    training.run, training.directory
                );
                Failure::refused(ErrorCode::NOT_FOUND, message)
            })?
        }
    };

    let earlier = EarlierRun::prepare(client, job).await?;
    let options = JobOptions::of(&earlier.manifest);
    if let Some(directory) = options.submit_dir.filter(|path| *path != training.directory) {
        return Err(Failure::usage(format!(
            "{} ran in {directory}, where it looks for its checkpoints; resume it from there, or \
             with --workdir",
            earlier.job.name
        )));
    }

    if earlier.has_sent_folder() && training.folder.is_none() {
        training.folder = Some(folder::send(client, global, training.directory.as_ref()).await?);
    }

    training.name.clone_from(&earlier.job.name);
    if let Some(run) = options.run {
        run.clone_into(&mut training.run);
    }

    let mut document = training.manifest();
    reopen::request(&mut document);
    let manifest =
        Manifest { bytes: document.to_string().into_bytes(), ..rerun::manifest(&training) };
    let reply = submit(client, &manifest, &global.namespace, UPDATE).await?;
    if !reply.refused.is_empty() {
        return Err(refused(&manifest, &with_flags(reply.refused)));
    }

    reply.applied.iter().for_each(show_warnings);
    earlier.confirm(client).await?;
    Ok(jobs_of(reply.applied))
}

/// Continues the jobs of manifests. Nothing is changed unless all of them can be resumed.
pub(super) async fn manifests(
    client: &Client,
    global: &Global,
    manifests: &[Manifest],
) -> Result<Vec<api::Ref>, Failure> {
    let mut updates = Vec::new();
    let mut runs = Vec::new();
    for manifest in manifests {
        let documents = parse_documents(&manifest.bytes)
            .map_err(|error| Failure::usage(format!("{}: {error}", manifest.name)))?;
        let mut bytes = Vec::new();
        let mut sent = manifest.folder.clone();
        for mut document in documents.into_iter().map(|document| document.value) {
            if let Some(job) = job_of(&document, global) {
                let earlier = EarlierRun::prepare(client, job).await?;
                if earlier.has_sent_folder() && sent.is_none() {
                    sent = Some(folder::send(client, global, &manifest.directory).await?);
                }
                reopen::request(&mut document);
                runs.push(earlier);
            }
            bytes.extend(format!("{document}\n").into_bytes());
        }

        let name = manifest.name.clone();
        let directory = manifest.directory.clone();
        updates.push(Manifest { name, bytes, directory, folder: sent });
    }

    if runs.is_empty() {
        return Err(Failure::usage(
            "--resume continues jobs, and the manifests have none with a name",
        ));
    }

    let mut jobs = Vec::new();
    for manifest in &updates {
        let reply = submit(client, manifest, &global.namespace, ApplyOptions::default()).await?;
        if !reply.refused.is_empty() {
            return Err(refused(manifest, &reply.refused));
        }
        reply.applied.iter().for_each(show_warnings);
        jobs.extend(jobs_of(reply.applied));
    }

    for run in &runs {
        run.confirm(client).await?;
    }
    Ok(jobs)
}

fn job_of(document: &Value, global: &Global) -> Option<api::Ref> {
    let metadata = &document["metadata"];
    Some(api::Ref {
        kind: document["kind"].as_str().filter(|kind| is_job(kind))?.to_owned(),
        namespace: metadata["namespace"].as_str().unwrap_or(&global.namespace).to_owned(),
        name: metadata["name"].as_str()?.to_owned(),
        ..api::Ref::default()
    })
}

/// Tells the user how to continue a run that has just failed or was interrupted.
pub(super) async fn advise(client: &Client, job: &api::Ref) {
    if let Ok(Some(Checkpoint { step, .. })) = training::latest_checkpoint(client, job).await {
        print_message(format!(
            "{} has a checkpoint of step {step}; to continue from it, repeat the command with \
             `muster run --resume`",
            job.name
        ));
    }
}
