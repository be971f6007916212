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

use super::configuration::{Choice, Configuration, choose};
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
use crate::runs::history::RunHistory;
use crate::target::is_job;

const UPDATE: ApplyOptions =
    ApplyOptions { create_only: false, update_only: true, replace: false, dry_run: false };

/// What the jobs of a `muster run` were made from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Source {
    Program,
    Manifests,
}

/// Finds the run that `--resume` without a name continues. Refuses if that would be a guess.
async fn find(
    client: &Client,
    global: &Global,
    training: &TrainingSpec,
) -> Result<api::Ref, Failure> {
    let runs = EarlierRun::all_of_program(client, global, training).await?;
    let wanted = Configuration::of(&training.manifest());
    let configurations: Vec<&Configuration> = runs.iter().map(|run| &run.configuration).collect();

    match choose(&wanted, &configurations) {
        Choice::NoRun => {
            let message = format!(
                "there is no run of {} from {} to resume; `muster get` lists the jobs, and \
                 --resume RUN names one",
                training.run, training.directory
            );
            Err(Failure::refused(ErrorCode::NOT_FOUND, message))
        }
        Choice::Ambiguous(positions) => {
            let candidates = positions.into_iter().map(|position| &runs[position]);
            Err(ask_for_name("several runs could be meant", candidates, &wanted))
        }
        Choice::Run(position) => {
            let run = &runs[position];
            if !run.configuration.has_same_arguments(&wanted) && was_replaced(global, training)? {
                let reason = "the run with these arguments was replaced or deleted, and the \
                              remaining ones have others";
                return Err(ask_for_name(reason, &runs, &wanted));
            }
            Ok(run.job.clone())
        }
    }
}

/// Whether the history has a run of the same command from the same directory.
fn was_replaced(global: &Global, training: &TrainingSpec) -> Result<bool, Failure> {
    let history = RunHistory::all(global, &global.namespace)?;
    Ok(history.iter().any(|stored| {
        stored.run.command == training.command && stored.run.directory == training.directory
    }))
}

/// Returns the refusal that lists the runs among which the user has to choose.
fn ask_for_name<'a>(
    reason: &str,
    runs: impl IntoIterator<Item = &'a EarlierRun>,
    wanted: &Configuration,
) -> Failure {
    let mut message = format!("--resume: {reason}:\n");
    for run in runs {
        let checkpoint = match &run.latest {
            Some(latest) => format!("checkpoint of step {}", latest.step),
            None => "no checkpoint".to_owned(),
        };
        let command = run.configuration.command_line();
        message += &format!("  {} ({}, {checkpoint}): {command}", run.job.name, run.summary.phase);
        if let Some(variables) = run.configuration.differing_variables(wanted) {
            message += &format!(", with other values of {variables}");
        }
        message.push('\n');
    }

    message += "name the one to continue with --resume RUN, or leave out --resume to start from \
                the beginning";
    Failure::usage(message)
}

/// Continues the run `name`, or else the earlier run of this program with the same arguments.
pub(super) async fn program(
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    name: Option<&str>,
) -> Result<Vec<api::Ref>, Failure> {
    let _lock = rerun::lock_names(global).await?;
    let job = match name {
        Some(name) => program_job(global, name.to_owned()),
        None => find(client, global, &training).await?,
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
    earlier.announce_change(client, &Configuration::of(&document)).await;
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
                runs.push((earlier, Configuration::of(&document)));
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

    for (run, configuration) in &runs {
        run.announce_change(client, configuration).await;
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

    for (run, _) in &runs {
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
pub(super) async fn advise(client: &Client, job: &api::Ref, source: Source) {
    let Ok(Some(Checkpoint { step, .. })) = training::latest_checkpoint(client, job).await else {
        return;
    };
    let name = &job.name;
    let option = match source {
        Source::Program => format!("--resume {name}"),
        Source::Manifests => "--resume".to_owned(),
    };
    print_message(format!(
        "{name} has a checkpoint of step {step}; to continue from it, repeat the command with \
         `muster run {option}`"
    ));
}
