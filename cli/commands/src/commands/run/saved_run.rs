//! A run of which only the checkpoint folders are used. A new job starts from their checkpoints,
//! writes to a folder of its own, and never changes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use muster_client::{Client, JobPhases, api};
use muster_launch::manifest::TrainingSpec;
use muster_launch::threads;
use muster_model::{ErrorCode, ObjectMeta};
use muster_state::{Feature, Level};
use serde_json::{Value, json};

use super::configuration::{Configuration, RESUME_FROM_VARIABLE};
use super::earlier_run::{PROGRAM_KIND, still_running};
use super::existing::fetch_existing;
use super::{notes, rerun};
use crate::args::Global;
use crate::cluster::{folder, nodes};
use crate::commands::checkpoints::saved::{SavedCheckpoint, Unusable, found_or_warn, subfolders};
use crate::exit::Failure;
use crate::jobs::{reopen, training};
use crate::json::decode;
use crate::output::print_message;

/// The default of `folder` in `muster.init`.
pub(super) const DEFAULT_FOLDER: &str = "checkpoints";
/// Where the checkpoints are in the nodes' copy of the working directory, if they are sent.
const SENT_FOLDER: &str = ".muster-resume";

#[derive(Debug)]
pub(super) struct SavedRun {
    /// The checkpoints of each of its trainings, the newest first. No list is empty.
    trainings: Vec<Vec<SavedCheckpoint>>,
}

impl From<Unusable> for Failure {
    fn from(error: Unusable) -> Self {
        Self::usage(format!("--resume: {error}"))
    }
}

impl SavedRun {
    /// Returns the user's runs from this directory whose job names are wanted, the newest first.
    /// Their jobs may still exist.
    pub(super) fn discover(
        global: &Global,
        directory: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<Self>, Failure> {
        let mut folders = notes::folders(global, directory, &is_wanted)?;
        for folder in found_or_warn(subfolders(&Path::new(directory).join(DEFAULT_FOLDER))) {
            if !folders.contains(&folder) {
                folders.push(folder);
            }
        }

        let mut runs = Self::in_folders(&folders);
        runs.retain(|run| {
            let latest = run.latest();
            latest.job().is_some_and(|(job, _)| is_wanted(job))
                && latest.check_owner(&global.namespace).is_ok()
                && latest.description.iter().all(|known| known.namespace == global.namespace)
        });
        Ok(runs)
    }

    /// Groups the folders of trainings by their jobs.
    fn in_folders(folders: &[PathBuf]) -> Vec<Self> {
        let mut runs: Vec<Self> = Vec::new();
        for folder in folders {
            let checkpoints = checkpoints_in(folder);
            let Some(latest) = checkpoints.first() else { continue };
            let is_same_job =
                |run: &&mut Self| latest.job().is_some() && run.latest().job() == latest.job();
            match runs.iter_mut().find(is_same_job) {
                Some(run) => run.add(checkpoints),
                None => runs.push(Self { trainings: vec![checkpoints] }),
            }
        }
        runs.sort_by(|one, other| other.latest().written.total_cmp(&one.latest().written));
        runs
    }

    /// Adds a training, or further copies of its checkpoints, such as those of another node.
    fn add(&mut self, checkpoints: Vec<SavedCheckpoint>) {
        let number = checkpoints[0].training_number();
        if let Some(known) =
            self.trainings.iter_mut().find(|all| all[0].training_number() == number)
        {
            known.extend(checkpoints);
            known.sort_by_key(|checkpoint| std::cmp::Reverse(checkpoint.id));
        } else {
            self.trainings.push(checkpoints);
            self.trainings.sort_by_key(|all| all[0].training_number());
        }
    }

    /// Reads a checkpoint, the folder of a training, or a folder with those of several.
    pub(super) fn at(path: &Path, wanted: &Configuration) -> Result<Vec<Self>, Failure> {
        let path = fs::canonicalize(path)
            .map_err(|source| Unusable::Unreadable { path: path.to_owned(), source })?;
        if !path.is_dir() {
            return Err(Failure::usage(format!(
                "--resume: {} is a file, and --resume takes a run or a folder that \
                 muster.checkpoint() has written; a program with its own checkpoints gets the file \
                 through its own option, after `--`, and through --restart-args for restarts",
                path.display()
            )));
        }
        if let Some(checkpoint) = SavedCheckpoint::open(&path)? {
            return Ok(vec![Self { trainings: vec![vec![checkpoint]] }]);
        }

        let checkpoints = SavedCheckpoint::all_in(&path)?;
        if checkpoints.is_empty() {
            let runs = Self::in_folders(&subfolders(&path)?);
            if runs.is_empty() {
                return Err(no_checkpoint(&path));
            }
            return Ok(runs);
        }

        // The same script needs the checkpoints of its other trainings, too.
        let mut run = Self { trainings: vec![checkpoints] };
        if run.configuration(wanted).has_same_arguments(wanted) {
            let siblings = path.parent().map(|parent| found_or_warn(subfolders(parent)));
            for sibling in siblings.unwrap_or_default() {
                let others = checkpoints_in(&sibling);
                let is_other_training = |other: &SavedCheckpoint| {
                    other.job() == run.latest().job()
                        && run
                            .trainings
                            .iter()
                            .all(|all| all[0].training_number() != other.training_number())
                };
                if others.first().is_some_and(is_other_training) {
                    run.add(others);
                }
            }
        }
        Ok(vec![run])
    }

    /// The newest checkpoint of its last training.
    pub(super) fn latest(&self) -> &SavedCheckpoint {
        &self.trainings[self.trainings.len() - 1][0]
    }

    pub(super) fn is_of_job(&self, uid: &str) -> bool {
        self.latest().job().is_some_and(|(_, start)| uid.starts_with(start))
    }

    /// What it ran. A folder of a version before 0.4 does not say.
    pub(super) fn configuration(&self, wanted: &Configuration) -> Configuration {
        let run = self.latest().description.as_ref().and_then(|known| known.run.as_ref());
        run.map(|run| Configuration::of_description(run, wanted)).unwrap_or_default()
    }

    /// Keeps only the checkpoints of the last training that match.
    pub(super) fn narrow(
        &mut self,
        word: &str,
        matches: impl Fn(&SavedCheckpoint) -> bool,
    ) -> Result<(), Failure> {
        let last = self.trainings.len() - 1;
        let checkpoints = &mut self.trainings[last];
        let Some(id) = checkpoints.iter().find(|one| matches(one)).map(|one| one.id) else {
            let names: Vec<String> = checkpoints.iter().map(|one| one.id.to_string()).collect();
            let message = format!(
                "--resume: {} has no pin or step {word}; its checkpoints are {}",
                checkpoints[0].folder().display(),
                names.join(", ")
            );
            return Err(Failure::refused(ErrorCode::NOT_FOUND, message));
        };
        checkpoints.retain(|checkpoint| checkpoint.id == id);
        Ok(())
    }

    /// Returns the job that wrote it, if that still exists. Refuses if it writes to this folder.
    async fn stopped_job(
        &self,
        client: &Client,
        global: &Global,
    ) -> Result<Option<api::Ref>, Failure> {
        let latest = self.latest();
        let Some((name, _)) = latest.job() else { return Ok(None) };
        let known = latest.description.as_ref();
        let job = api::Ref {
            kind: known.map_or(PROGRAM_KIND, |known| &known.kind).to_owned(),
            namespace: known.map_or(&global.namespace, |known| &known.namespace).clone(),
            name: name.to_owned(),
            ..api::Ref::default()
        };

        let Some(object) = fetch_existing(client, &job).await? else { return Ok(None) };
        if !self.is_of_job(decode::<Value>(&object.json)?.uid()) {
            return Ok(None);
        }

        let summary = object.summary.unwrap_or_default();
        if summary.is_finished() || summary.is_suspended() {
            reopen::wait_until_stopped(client, &job).await?;
        } else if let Some(status) = training::status(client, &job).await? {
            let others = status.other_trainings.into_iter().map(|other| other.folder);
            let mut folders = others.chain([status.folder]).flat_map(fs::canonicalize);
            if folders.any(|folder| self.trainings.iter().any(|all| all[0].folder() == folder)) {
                return Err(still_running(&job));
            }
        }
        Ok(Some(job))
    }

    /// Creates a job that starts from the newest complete checkpoint of each training.
    pub(super) async fn continue_in_new_job(
        &self,
        client: &Client,
        global: &Global,
        mut training: TrainingSpec,
        explicit_name: Option<&str>,
    ) -> Result<api::Ref, Failure> {
        self.latest().check_owner(&global.namespace)?;
        check_versions(client).await?;
        let source = self.stopped_job(client, global).await?;
        let mut chosen = Vec::new();
        for checkpoints in &self.trainings {
            chosen.push(newest_complete(checkpoints)?);
        }

        let wanted = Configuration::of(&training.manifest());
        let folder = self.latest().folder().display().to_string();
        self.configuration(&wanted).warn_of_differences(&format!("the run in {folder}"), &wanted);

        let paths = make_visible(client, global, &mut training, &chosen).await?;
        training.env.retain(|(name, _)| name != RESUME_FROM_VARIABLE);
        training.env.push((RESUME_FROM_VARIABLE.to_owned(), json!(paths).to_string()));

        if let Some(known) = &self.latest().description
            && known.shards == training.nodes * training.processes
        {
            let recorded = known.threads.as_ref().and_then(|text| text.parse().ok());
            threads::inherit(&mut training, recorded);
        }
        if let Some(message) = threads::describe(&training, 1) {
            print_message(message);
        }

        let start = rerun::Start::Checkpoint { source: source.as_ref() };
        let created = rerun::create_as(client, global, training, explicit_name, start).await?;
        let job = created.finish(client, global).await;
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
}

/// Returns the checkpoints in a folder that a search has come across, the newest first.
fn checkpoints_in(folder: &Path) -> Vec<SavedCheckpoint> {
    let checkpoints = found_or_warn(SavedCheckpoint::all_in(folder));
    if let Some(SavedCheckpoint { damage: Some(damage), description: None, .. }) =
        checkpoints.first()
    {
        print_message(format!("warning: {damage}; it is unknown what that run has trained"));
    }
    checkpoints
}

/// Returns the refusal of a folder in which no committed checkpoint was found.
fn no_checkpoint(folder: &Path) -> Failure {
    let path = folder.display();
    if SavedCheckpoint::has_manifest(folder) {
        return Failure::usage(format!(
            "--resume: {path} has the files of a checkpoint, but not the name of a committed one, \
             which records the step; if it is a copy, give it the name of the original, such as \
             step-00000100-g1, in any folder"
        ));
    }
    Failure::usage(format!(
        "--resume: {path} holds no committed checkpoint; name a folder that muster.checkpoint() \
         has written, such as checkpoints/train-38a635ae, or one of its step-* folders"
    ))
}

/// An older agent's module would ignore the checkpoint, and start from the beginning.
async fn check_versions(client: &Client) -> Result<(), Failure> {
    let mut versions = vec![("the coordinator".to_owned(), client.status().await?.version)];
    versions.extend(nodes::versions(client).await?);

    let is_old = |version: &str| !Level::of_version(version).supports(Feature::TrainingSequences);
    let Some((name, version)) = versions.iter().find(|(_, version)| is_old(version)) else {
        return Ok(());
    };
    Err(Failure::usage(format!(
        "--resume: {name} has version {version}, and starting a new job from a checkpoint folder \
         needs 0.4; upgrade it first"
    )))
}

fn newest_complete(checkpoints: &[SavedCheckpoint]) -> Result<&SavedCheckpoint, Failure> {
    let Err(problem) = checkpoints[0].files() else { return Ok(&checkpoints[0]) };
    let Some(older) = checkpoints.iter().find(|other| other.files().is_ok()) else {
        return Err(problem.into());
    };
    if older.id != checkpoints[0].id {
        print_message(format!("warning: {problem}; an older checkpoint is used"));
    }
    Ok(older)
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
        paths.push(target);
    }

    if !files.is_empty() {
        print_message("the nodes do not see the checkpoint, so it is sent with the folder");
        let scratch = tempfile::tempdir()?;
        files.extend(training.local_packages.stage(scratch.path())?);
        training.folder = Some(folder::send_with(client, global, directory, files).await?);
    }
    Ok(paths)
}
