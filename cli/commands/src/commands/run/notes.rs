//! What this machine remembers about a job name, beside the records of its runs: whether Ctrl-C
//! suspended the job, and where its runs have left checkpoints.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ObjectMeta;
use muster_model::annotations::JobOptions;
use muster_runs::saved::{found_or_warn, subfolders};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::saved_run::warn;
use crate::args::Global;
use crate::cluster::objects::optional;
use crate::exit::Failure;
use crate::jobs::training;
use crate::json::decode;
use crate::output::print_message;
use crate::runs::history::RunHistory;
use crate::target::get_request;

/// Without the extension `json`, which the records of runs have.
const FILE_NAME: &str = "notes";
const MAX_FOLDERS: usize = 100;
/// How long the end of a run waits for the coordinator.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How deep checkpoint folders are looked for in the saved files of a run.
const MAX_DEPTH: usize = 8;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    interrupted: Option<Interruption>,
    /// The oldest first.
    folders: Vec<NotedFolder>,
}

/// A later suspension of the same job has another generation.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Interruption {
    uid: String,
    generation: u32,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct NotedFolder {
    /// The working directory of the run.
    directory: String,
    /// The folder of one of its trainings.
    path: PathBuf,
}

impl Interruption {
    fn of(manifest: &Value, summary: &api::JobSummary) -> Self {
        Self { uid: manifest.uid().to_owned(), generation: summary.generation }
    }
}

fn namespace_folder(global: &Global, namespace: &str) -> Result<PathBuf, Failure> {
    Ok(RunHistory::root(global)?.join(namespace))
}

impl Notes {
    pub(super) fn of(global: &Global, job: &api::Ref) -> Result<Self, Failure> {
        Self::read(RunHistory::of(global, &job.namespace, &job.name)?.folder())
    }

    fn read(folder: &Path) -> Result<Self, Failure> {
        let file = folder.join(FILE_NAME);
        let notes = match fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            bytes => bytes.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        let explain = |error| format!("cannot read {}: {error}; delete it", file.display());
        Ok(notes.map_err(|error| io::Error::other(explain(error)))?)
    }

    fn write(&self, global: &Global, job: &api::Ref) -> Result<(), Failure> {
        let history = RunHistory::of(global, &job.namespace, &job.name)?;
        let folder = history.folder();
        fs::create_dir_all(folder)?;
        let file = tempfile::NamedTempFile::new_in(folder)?;
        serde_json::to_writer(&file, self).map_err(io::Error::other)?;
        file.persist(folder.join(FILE_NAME)).map_err(io::Error::from)?;
        Ok(())
    }

    /// Whether a suspended job was stopped with Ctrl-C, and not on purpose.
    pub(super) fn was_interrupted(&self, manifest: &Value, summary: &api::JobSummary) -> bool {
        self.interrupted == Some(Interruption::of(manifest, summary))
    }
}

/// Returns the checkpoint folders of the runs from a directory whose names are wanted.
pub(super) fn folders(
    global: &Global,
    directory: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<PathBuf>, Failure> {
    let mut folders = Vec::new();
    for folder in found_or_warn(subfolders(&namespace_folder(global, &global.namespace)?), &warn) {
        if is_wanted(&folder.file_name().unwrap_or_default().to_string_lossy()) {
            let noted = Notes::read(&folder)?.folders.into_iter();
            folders.extend(noted.filter(|one| one.directory == directory).map(|one| one.path));
        }
    }
    Ok(folders)
}

/// Updates the notes of a job that has ended. A failure is only a warning.
pub(super) async fn record(client: &Client, global: &Global, job: &api::Ref, is_interrupted: bool) {
    let recorded = tokio::time::timeout(TIMEOUT, update(client, global, job, is_interrupted)).await;
    if let Ok(Err(failure)) = recorded {
        print_message(format!("warning: the notes on {} are not updated: {failure}", job.name));
    }
}

pub(super) async fn update(
    client: &Client,
    global: &Global,
    job: &api::Ref,
    is_interrupted: bool,
) -> Result<(), Failure> {
    let status = training::status(client, job).await?;
    let mut folders = Vec::new();
    if let Some(status) = status {
        folders.extend(status.other_trainings.into_iter().map(|other| other.folder));
        folders.extend((!status.checkpoints.is_empty()).then_some(status.folder));
    }
    if folders.is_empty() && !is_interrupted {
        return Ok(());
    }

    let found = client.get(get_request(&job.kind, &job.namespace, &job.name)).await;
    let Some(object) = optional(found)? else { return Ok(()) };
    let manifest: Value = decode(&object.json)?;
    let mut notes = Notes::of(global, job)?;
    if is_interrupted {
        notes.interrupted = object.summary.map(|summary| Interruption::of(&manifest, &summary));
    }

    // The copies of files from the nodes, in the last folder that was saved.
    let saved = RunHistory::of(global, &job.namespace, &job.name)?.files_folder();
    let mut copies = Vec::new();
    if let Some(last) = found_or_warn(subfolders(&saved), &warn).pop() {
        find_copies(&last, &folders, MAX_DEPTH, &mut copies);
    }

    let directory = JobOptions::of(&manifest).submit_dir.unwrap_or_default();
    for path in folders.into_iter().chain(copies) {
        let noted = NotedFolder { directory: directory.to_owned(), path };
        notes.folders.retain(|other| *other != noted);
        if noted.path.is_dir() {
            notes.folders.push(noted);
        }
    }
    notes.folders.drain(..notes.folders.len().saturating_sub(MAX_FOLDERS));
    notes.write(global, job)
}

/// Finds the folders that have the name of one of the `originals`.
fn find_copies(root: &Path, originals: &[PathBuf], depth: usize, found: &mut Vec<PathBuf>) {
    for folder in found_or_warn(subfolders(root), &warn) {
        if originals.iter().any(|original| original.file_name() == folder.file_name()) {
            found.push(folder);
        } else if depth > 0 {
            find_copies(&folder, originals, depth - 1, found);
        }
    }
}
