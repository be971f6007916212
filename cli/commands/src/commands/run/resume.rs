//! `muster run --resume`: continues an earlier run from its checkpoints, with the present program
//! and options.
//!
//! The earlier job is updated and runs again, or a new job starts from its files, of which the
//! earlier run keeps its own versions. Either way, only one job ever writes to a checkpoint
//! folder.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_kinds::parse_documents;
use muster_launch::manifest::TrainingSpec;
use muster_launch::threads;
use muster_model::ObjectMeta;
use muster_model::annotations::{FOLDER, JobOptions, WORKSPACE, Workspace};
use muster_model::finding::FindingKind;
use muster_model::pins::LAST_FINITE;
use muster_model::run_record::RunRecord;
use muster_model::run_summary::{CONTINUED_SINCE, CONTINUES, SUBFOLDER};
use muster_outputs::in_place::{Custody, Entry};
use muster_outputs::weights::may_hold_weights;
use muster_runs::configuration::{Configuration, initial_checkpoints};
use muster_runs::earlier::EarlierRun;
use muster_runs::replacement::Start;
use muster_runs::resumption::ResumeTarget;
use serde_json::Value;

use super::configuration::{earlier_parts, warn_of_differences};
use super::existing::jobs_of;
use super::refusals::with_flags;
use super::resume_target::Search;
use super::{earlier_run, outdated, rerun, saved_run, script};
use crate::args::Global;
use crate::cluster::submit::{ApplyOptions, refused, show_warnings, submit, submit_accepted};
use crate::cluster::workspace::manifests::{annotate, starts_jobs};
use crate::cluster::workspace::{self, Request};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::jobs::training::{self, Checkpoint};
use crate::jobs::{findings, reopen, written};
use crate::json::decode;
use crate::output::{print_message, printable};
use crate::target::{job_kind, reference_to};

const UPDATE: ApplyOptions =
    ApplyOptions { create_only: false, update_only: true, replace: false, dry_run: false };

/// What the jobs of a `muster run` were made from.
#[derive(Debug, Clone, Copy)]
pub(super) enum Source {
    Program,
    Manifests,
}

/// Why a run continues.
#[derive(Debug, Clone, Copy)]
pub(super) enum Cause {
    /// The user has given `--resume`.
    Option,
    /// Slurm has started the batch script again.
    Requeue,
}

/// Continues the run or the folder that `word` names, or else the earlier run of this program with
/// the same arguments. `explicit_name` is the value of `--name`.
pub(super) async fn program(
    client: &Client,
    global: &Global,
    training: TrainingSpec,
    word: Option<&str>,
    explicit_name: Option<&str>,
    request: Request<'_>,
    cause: Cause,
) -> Result<Vec<api::Ref>, Failure> {
    let _lock = rerun::lock_names(global).await?;
    let target = Search::new(client, global, &training).find(word.or(explicit_name)).await?;
    match target {
        ResumeTarget::Job(run) => {
            let earlier = earlier_run::prepare(client, run.job).await?;
            run_again(client, global, training, earlier, request, cause).await
        }
        ResumeTarget::Saved(run) => Ok(vec![
            saved_run::continue_in_new_job(&run, client, global, training, explicit_name).await?,
        ]),
    }
}

/// Updates a job whose ranks have stopped, and lets it run again.
pub(super) async fn run_again(
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    earlier: EarlierRun,
    request: Request<'_>,
    cause: Cause,
) -> Result<Vec<api::Ref>, Failure> {
    let options = JobOptions::of(&earlier.manifest);
    if let Some(directory) = options.submit_dir.filter(|path| *path != training.directory) {
        return Err(Failure::usage(format!(
            "{} ran in {directory}, where it looks for its checkpoints; resume it from there, or \
             with --workdir",
            earlier.job.name
        )));
    }

    let directory = Path::new(&training.directory);
    let outdated = Box::pin(outdated::files(client, &earlier, directory)).await?;
    // The job's files stay where they are in its workspace.
    let subfolder = earlier.annotation(SUBFOLDER);
    let is_sent = training.folder.is_some() && training.subfolder.as_deref() == subfolder;
    if earlier.has_sent_folder() && (!is_sent || !outdated.is_empty()) {
        let depth = Path::new(subfolder.unwrap_or_default()).iter().count();
        let root = directory.ancestors().nth(depth).unwrap_or(directory).to_owned();
        let placement = workspace::place_again(client, global, directory, request, outdated);
        let placement = placement.await?.with_root(root);
        let texts = script::adapt_paths(&mut training, &placement);
        let scratch = tempfile::tempdir()?;
        let packages = training.local_packages.stage(scratch.path())?;
        let sending = Box::pin(placement.send(client, global, packages, &texts));
        training.folder = Some(sending.await?);
        training.workspace = training.workspace.or(options.workspace);
    }

    training.env.extend(earlier.inherited());
    // Without it, the program would not find the run's checkpoints.
    training.limits.auto_resumes |= earlier.has_annotation(muster_model::annotations::AUTO_RESUME);
    training.name.clone_from(&earlier.job.name);
    if let Some(run) = options.run {
        run.clone_into(&mut training.run);
    }

    let recorded = recorded_threads(client, &earlier.job).await;
    if let Some(message) = threads::describe_kept(&training, recorded) {
        print_message(message);
    }

    let configuration = Configuration::of(&training.manifest());
    training.continued_since = earlier.annotation(CONTINUED_SINCE).and_then(|it| it.parse().ok());
    if let Some(number) = earlier.summary.run_number
        && matches!(cause, Cause::Option)
        && !earlier.has_sent_folder()
        && !earlier.has_checkpoint()
        && earlier.is_rewritten_by(&configuration)
    {
        let parent = format!("{}@{number}", earlier.job.name);
        return Box::pin(continue_as_new_run(client, global, training, &earlier, parent)).await;
    }

    training.continues = earlier_parts(&earlier, &configuration);
    let mut document = training.manifest();
    match cause {
        Cause::Option => reopen::request(&mut document),
        Cause::Requeue => reopen::repeat_request(&mut document, &earlier.manifest),
    }
    let manifest =
        Manifest { bytes: document.to_string().into_bytes(), ..rerun::manifest(&training) };
    earlier_run::announce_change(client, &earlier, &configuration).await;
    let reply = submit(client, &manifest, &global.namespace, UPDATE).await?;
    if !reply.refused.is_empty() {
        return Err(refused(&manifest, &with_flags(reply.refused)));
    }

    reply.applied.iter().for_each(show_warnings);
    earlier_run::confirm(client, &earlier).await?;
    Ok(jobs_of(reply.applied))
}

/// Continues a program with its own checkpoints in the user's folder. The `parent` stays as an
/// earlier run, with its record and the copies of its files.
async fn continue_as_new_run(
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    earlier: &EarlierRun,
    parent: String,
) -> Result<Vec<api::Ref>, Failure> {
    let name = &earlier.job.name;
    let mut weights = written::list(client, &earlier.job).await.unwrap_or_default();
    weights.retain(|it| it.output.files.is_none() && may_hold_weights(it.output.path.as_ref()));
    let is_replaced = |entry: &Entry| {
        matches!(entry.custody, Custody::OnlyCopy | Custody::Lost)
            && Path::new(&training.directory).join(&entry.output.path).exists()
    };
    let newest = weights.iter().max_by_key(|entry| entry.output.modified_ns);
    if let Some(Entry { output, .. }) = newest.filter(|entry| is_replaced(entry)) {
        return Err(Failure::usage(printable(&format!(
            "{0} was overwritten after {parent} had written it, so the program would continue from \
             other weights; put it back with `muster cp {parent}:{0} {0}`, or move it away",
            output.path
        ))));
    }

    warn_of_differences(name, &earlier.configuration, &Configuration::of(&training.manifest()));
    training.continued_since.get_or_insert(earlier.summary.created_ms);
    training.continues = vec![parent.clone()];
    let start = Start::Checkpoint { source: Some(&earlier.job) };
    let job = rerun::create_as(client, global, training, Some(name), start).await?;
    print_message(format!(
        "resuming {name} with the files that {parent} has written; Muster knows no checkpoint, so \
         the program has to find its own"
    ));
    Ok(vec![job])
}

async fn recorded_threads(client: &Client, job: &api::Ref) -> Option<u32> {
    let api::Ref { kind, namespace, name, .. } = job.clone();
    let reply = client.run_record(api::RunName { kind, namespace, name }).await.ok()?;
    decode::<RunRecord>(&reply.json).ok()?.software?.threads
}

/// Continues the jobs of manifests. Nothing is changed unless all of them can be resumed.
pub(super) async fn manifests(
    client: &Client,
    global: &Global,
    manifests: &[Manifest],
    request: Request<'_>,
) -> Result<Vec<api::Ref>, Failure> {
    let mut updates = Vec::new();
    let mut runs = Vec::new();
    for manifest in manifests {
        let documents = parse_documents(&manifest.bytes)
            .map_err(|error| Failure::usage(format!("{}: {error}", manifest.name)))?;
        let mut bytes = Vec::new();
        for mut document in documents.into_iter().map(|document| document.value) {
            // Each job may need a snapshot of its own.
            if let Some(digest) = &manifest.folder
                && starts_jobs(&document)
            {
                annotate(&mut document, FOLDER, digest.clone());
            }
            if let Some(job) = job_of(&document, global) {
                let earlier = earlier_run::prepare(client, job).await?;
                let inside = JobOptions::of(&document).submit_dir.unwrap_or_default();
                let directory: PathBuf = manifest.directory.join(inside).components().collect();
                let outdated = Box::pin(outdated::files(client, &earlier, &directory)).await?;
                if earlier.has_sent_folder() && (manifest.folder.is_none() || !outdated.is_empty())
                {
                    let placement =
                        workspace::place_again(client, global, &directory, request, outdated)
                            .await?;
                    let sending = Box::pin(placement.send(client, global, BTreeMap::new(), &[]));
                    annotate(&mut document, FOLDER, sending.await?);
                }
                if JobOptions::of(&earlier.manifest).workspace == Some(Workspace::Private) {
                    annotate(&mut document, WORKSPACE, Workspace::Private.to_string());
                }
                reopen::request_with_current_files(&mut document);
                let configuration = Configuration::of(&document);
                let parts = earlier_parts(&earlier, &configuration);
                if !parts.is_empty() {
                    annotate(&mut document, CONTINUES, parts.join("\n"));
                }
                runs.push((earlier, configuration));
            }
            bytes.extend(format!("{document}\n").into_bytes());
        }

        let name = manifest.name.clone();
        let directory = manifest.directory.clone();
        updates.push(Manifest { name, bytes, directory, folder: None });
    }

    if runs.is_empty() {
        return Err(Failure::usage(
            "--resume continues jobs, and the manifests have none with a name",
        ));
    }

    for (run, configuration) in &runs {
        earlier_run::announce_change(client, run, configuration).await;
    }

    let mut jobs = Vec::new();
    for manifest in &updates {
        let reply =
            submit_accepted(client, manifest, &global.namespace, ApplyOptions::default()).await?;
        reply.applied.iter().for_each(show_warnings);
        jobs.extend(jobs_of(reply.applied));
    }

    for (run, _) in &runs {
        earlier_run::confirm(client, run).await?;
    }
    Ok(jobs)
}

fn job_of(document: &Value, global: &Global) -> Option<api::Ref> {
    Some(reference_to(
        job_kind(document)?,
        document.namespace().unwrap_or(&global.namespace),
        document.given_name()?,
    ))
}

/// Tells the user how to continue a run that has just failed or was interrupted.
pub(super) async fn advise(client: &Client, job: &api::Ref, source: Source) {
    let Ok(Some(run)) = earlier_run::fetch(client, job.clone()).await else { return };
    let name = &job.name;
    let option = match source {
        Source::Program => format!("--resume {name}"),
        Source::Manifests => "--resume".to_owned(),
    };

    let last_finite = last_finite_step(client, job).await;
    let is_behind = last_finite.zip(run.latest.as_ref()).is_some_and(|(step, it)| step < it.step);
    if is_behind || findings::has(&run.summary, FindingKind::NotFinite) {
        // The latest checkpoint may be unusable. For a manifest, the finding has said what to do.
        if matches!(source, Source::Program)
            && let Some(step) = last_finite
        {
            print_message(format!(
                "{name} has a checkpoint of step {step} with finite weights; to go back to it, \
                 repeat the command with `muster run {option}:{LAST_FINITE}`"
            ));
        }
    } else if let Some(Checkpoint { step, .. }) = run.latest {
        print_message(format!(
            "{name} has a checkpoint of step {step}; to continue from it, repeat the command with \
             `muster run {option}`"
        ));
    } else if earlier_run::unfinished_files(client, &run).await.is_some() {
        print_message(format!(
            "if the program can continue from the files that {name} wrote, repeat the command with \
             `muster run {option}`; a new run starts without them"
        ));
    }
}

/// Returns the step of the checkpoint that has the pin [`LAST_FINITE`].
async fn last_finite_step(client: &Client, job: &api::Ref) -> Option<u64> {
    let status = training::status(client, job).await.ok()??;
    let is_pinned = |it: &&Checkpoint| it.pins.iter().any(|pin| pin == LAST_FINITE);
    Some(status.checkpoints.iter().find(is_pinned)?.step)
}

/// Warns if a resumed job has succeeded without asking for its checkpoint.
pub(super) async fn warn_if_ignored(client: &Client, job: &api::Ref) {
    let Ok(Some(status)) = training::status(client, job).await else { return };
    let Ok(Some(run)) = earlier_run::fetch(client, job.clone()).await else { return };
    // A program with its own checkpoints has nothing to ask for.
    let has_checkpoint = run.latest.is_some() || initial_checkpoints(&run.manifest).is_some();
    if has_checkpoint && status.has_ignored_checkpoints() {
        print_message(format!(
            "warning: {} has not called muster.init(), which returns the checkpoint of --resume, \
             so it may have started from the beginning; add --auto-resume if the run had it. A \
             program with its own checkpoints resumes through its own option, after `--`",
            job.name
        ));
    }
}
