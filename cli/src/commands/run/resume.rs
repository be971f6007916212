//! `muster run --resume`: continues an earlier run from its checkpoints, with the present program
//! and options.
//!
//! The earlier job is updated and runs again, so one job owns a checkpoint folder at any time.

use muster_client::{Client, api};
use muster_kinds::parse_documents;
use muster_launch::manifest::TrainingSpec;
use muster_model::ErrorCode;
use muster_model::annotations::JobOptions;
use serde_json::Value;

use super::earlier_run::{EarlierRun, program_job};
use super::existing::jobs_of;
use super::refusals::with_flags;
use super::rerun;
use crate::args::Global;
use crate::cluster::folder;
use crate::cluster::submit::{ApplyOptions, refused, show_warnings, submit};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::jobs::reopen;
use crate::jobs::training::{self, Checkpoint};
use crate::output::print_message;
use crate::target::is_job;

const UPDATE: ApplyOptions =
    ApplyOptions { create_only: false, update_only: true, replace: false, dry_run: false };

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
