//! Starts a new job from the checkpoint folders of a run. The job writes to a folder of its own,
//! and never changes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_folders::Additions;
use muster_launch::manifest::TrainingSpec;
use muster_launch::threads;
use muster_model::{ErrorCode, ObjectMeta};
use muster_runs::configuration::{Configuration, RESUME_FROM_VARIABLE};
use muster_runs::earlier::has_stopped;
use muster_runs::replacement::Start;
use muster_runs::saved::{NotFound, SavedCheckpoint, SavedRun, Skipped, Unusable};
use serde_json::{Value, json};

use super::configuration::warn_of_differences;
use super::earlier_run::{PROGRAM_KIND, still_running};
use super::existing::fetch_existing;
use super::{notes, rerun};
use crate::args::Global;
use crate::cluster::folder;
use crate::exit::Failure;
use crate::jobs::{reopen, training};
use crate::json::decode;
use crate::output::print_message;
use crate::target::reference_to;

/// Where the checkpoints are in the nodes' copy of the working directory, if they are sent.
const SENT_FOLDER: &str = ".muster-resume";

impl From<Unusable> for Failure {
    fn from(error: Unusable) -> Self {
        Self::usage(format!("--resume: {error}"))
    }
}

impl From<NotFound> for Failure {
    fn from(error: NotFound) -> Self {
        let message = format!("--resume: {error}");
        match error {
            NotFound::PinOrStep { .. } => Self::refused(ErrorCode::NOT_FOUND, message),
            _ => Self::usage(message),
        }
    }
}

/// Warns of what a search for checkpoints has left out.
pub(super) fn warn(skipped: Skipped) {
    print_message(format!("warning: {skipped}"));
}

/// Returns the user's runs from this directory whose job names are wanted, the newest first. Their
/// jobs may still exist.
pub(super) fn discover(
    global: &Global,
    directory: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<SavedRun>, Failure> {
    let noted = notes::folders(global, directory, &is_wanted)?;
    Ok(SavedRun::discover(directory.as_ref(), noted, &global.namespace, is_wanted, &warn))
}

/// Returns the job that wrote it, if that still exists. Refuses if it writes to this folder.
async fn stopped_job(
    run: &SavedRun,
    client: &Client,
    global: &Global,
) -> Result<Option<api::Ref>, Failure> {
    let latest = run.latest();
    let Some((name, _)) = latest.job() else { return Ok(None) };
    let known = latest.description.as_ref();
    let job = reference_to(
        known.map_or(PROGRAM_KIND, |known| &known.kind),
        known.map_or(&global.namespace, |known| &known.namespace),
        name,
    );

    let Some(object) = fetch_existing(client, &job).await? else { return Ok(None) };
    if !run.is_of_job(decode::<Value>(&object.json)?.uid()) {
        return Ok(None);
    }

    let summary = object.summary.unwrap_or_default();
    if has_stopped(&summary) {
        reopen::wait_until_stopped(client, &job).await?;
    } else if let Some(status) = training::status(client, &job).await? {
        let others = status.other_trainings.into_iter().map(|other| other.folder);
        let mut folders = others.chain([status.folder]).flat_map(fs::canonicalize);
        if folders.any(|folder| run.is_in(&folder)) {
            return Err(still_running(&job));
        }
    }
    Ok(Some(job))
}

/// Creates a job that starts from the newest complete checkpoint of each training.
pub(super) async fn continue_in_new_job(
    run: &SavedRun,
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    explicit_name: Option<&str>,
) -> Result<api::Ref, Failure> {
    run.latest().check_owner(&global.namespace)?;
    let source = stopped_job(run, client, global).await?;
    let chosen = run.newest_complete(&warn)?;

    let wanted = Configuration::of(&training.manifest());
    let folder = run.latest().folder().display().to_string();
    warn_of_differences(&format!("the run in {folder}"), &run.configuration(&wanted), &wanted);

    let paths = make_visible(client, global, &mut training, &chosen).await?;
    training.env.retain(|(name, _)| name != RESUME_FROM_VARIABLE);
    training.env.push((RESUME_FROM_VARIABLE.to_owned(), json!(paths).to_string()));

    if let Some(known) = &run.latest().description
        && known.shards == training.nodes * training.processes
    {
        let recorded = known.threads.as_ref().and_then(|text| text.parse().ok());
        threads::inherit(&mut training, recorded);
    }
    if let Some(message) = threads::describe(&training, 1) {
        print_message(message);
    }

    let start = Start::Checkpoint { source: source.as_ref() };
    let job = rerun::create_as(client, global, training, explicit_name, start).await?;
    for SavedCheckpoint { id, path, .. } in chosen {
        print_message(format!(
            "resuming {} from step {} in {}, which is only read",
            job.name,
            id.step,
            path.display()
        ));
    }
    Ok(job)
}

/// Returns the paths at which the ranks find the checkpoints. Those that the nodes do not share are
/// sent with the working directory.
async fn make_visible(
    client: &Client,
    global: &Global,
    training: &mut TrainingSpec,
    checkpoints: &[&SavedCheckpoint],
) -> Result<Vec<String>, Failure> {
    let directory = Path::new(&training.directory);
    let is_copy = training.folder.is_some()
        || !folder::is_shared(client, &global.namespace, directory).await?;

    let start = training.subfolder.as_ref().map(PathBuf::from);
    let depth = start.iter().flatten().count();
    let mut paths = Vec::new();
    let mut files = BTreeMap::new();
    for checkpoint in checkpoints {
        if !is_copy || folder::is_shared(client, &global.namespace, checkpoint.folder()).await? {
            paths.push(checkpoint.path.display().to_string());
            continue;
        }
        let target = format!("{SENT_FOLDER}/{}/{}", checkpoint.training_number(), checkpoint.id);
        for file in checkpoint.files()? {
            files.insert(Path::new(&target).join(&file), checkpoint.path.join(file));
        }
        paths.push(format!("{}{target}", "../".repeat(depth)));
    }

    if !files.is_empty() {
        print_message("the nodes do not see the checkpoint, so it is sent with the folder");
        let scratch = tempfile::tempdir()?;
        files.extend(training.local_packages.stage(scratch.path())?);
        let root = directory.ancestors().nth(depth).unwrap_or(directory);
        let additions = Additions { files, start, ..folder::additions(root)? };
        training.folder = Some(folder::send_additions(client, global, root, additions, &[]).await?);
    }
    Ok(paths)
}
