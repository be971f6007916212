//! Runs that were replaced or deleted: files in the data directory, for each run a record and, if it was replaced, its output.

use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ErrorCode;

use super::record::Record;
use crate::args::Global;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::output::Painter;

/// How many runs of a name are kept.
const KEPT: usize = 10;
/// How many lines of each rank.
const LINES: u64 = 100_000;
/// How long nodes may take to send them.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The earlier runs of a name.
pub(in crate::commands) struct Earlier {
    folder: PathBuf,
}

/// A run whose job is gone.
pub(in crate::commands) struct Kept {
    pub(in crate::commands) run: Record,
    /// Its output, unless it was deleted with its job.
    pub(in crate::commands) log: Option<PathBuf>,
}

impl Earlier {
    /// Those of a job's name.
    pub(in crate::commands) fn of(
        global: &Global,
        namespace: &str,
        name: &str,
    ) -> Result<Self, Failure> {
        Ok(Self { folder: data_dir(global)?.join("runs").join(namespace).join(name) })
    }

    /// The earlier runs of all names in a namespace.
    pub(in crate::commands) fn all(global: &Global, namespace: &str) -> Result<Vec<Kept>, Failure> {
        let folders = entries(&data_dir(global)?.join("runs").join(namespace))?;
        let mut all = Vec::new();
        for folder in folders.into_iter().filter(|folder| folder.is_dir()) {
            for file in files(&folder, "json")? {
                // What another version has written may not be readable.
                if let Ok(run) = serde_json::from_slice(&fs::read(&file)?) {
                    let log = Some(file.with_extension("log")).filter(|log| log.exists());
                    all.push(Kept { run, log });
                }
            }
        }
        Ok(all)
    }

    /// The output of the last one.
    pub(in crate::commands) fn last(&self) -> io::Result<Option<PathBuf>> {
        Ok(files(&self.folder, "log")?.pop())
    }

    /// The folder for the files that replaced runs wrote on their nodes.
    pub(super) fn files_folder(&self) -> PathBuf {
        self.folder.join("files")
    }

    /// A new path in that folder, for one run.
    pub(super) fn new_files_folder(&self) -> PathBuf {
        self.files_folder().join(now())
    }

    /// Saves the record of a run whose job is about to be deleted, as the user wants it; not its output.
    pub(super) async fn note(&self, client: &Client, job: &api::Ref) -> Result<(), Failure> {
        let request = api::GetRequest {
            kind: job.kind.clone(),
            namespace: job.namespace.clone(),
            name: job.name.clone(),
        };
        match client.get(request).await {
            Ok(object) => self.write_record(&object, &now()),
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Saves the output of a job that is about to be replaced, and its record.
    pub(super) async fn save(&self, client: &Client, job: &api::Object) -> Result<(), Failure> {
        let now = now();
        self.write_record(job, &now)?;
        // What never ran has no output.
        let has_run = Record::of(job).is_some_and(|run| run.started_ms.is_some());
        let (Some(reference), Some(summary), true) = (&job.r#ref, &job.summary, has_run) else {
            return Ok(());
        };
        let mut file = io::BufWriter::new(private(&self.folder.join(format!("{now}.log")))?);
        let copied = tokio::time::timeout(TIMEOUT, async {
            let mut generation = summary.generation;
            // One that was interrupted before it started has no output; the one before it has.
            while !copy(client, reference, generation, &mut file).await? {
                generation -= 1;
            }
            Ok::<_, Failure>(())
        });
        let copied = copied.await;
        file.flush()?;
        copied.unwrap_or_else(|_| {
            let seconds = TIMEOUT.as_secs();
            Err(Failure::unreachable(
                ErrorCode::NO_COORDINATOR,
                format!("a node has not sent it within {seconds} s"),
            ))
        })
    }

    fn write_record(&self, job: &api::Object, now: &str) -> Result<(), Failure> {
        let Some(run) = Record::of(job) else { return Ok(()) };
        fs::create_dir_all(&self.folder)?;
        let text = serde_json::to_vec(&run).map_err(io::Error::other)?;
        private(&self.folder.join(format!("{now}.json")))?.write_all(&text)?;
        for extension in ["json", "log"] {
            let all = files(&self.folder, extension)?;
            for old in all.iter().take(all.len().saturating_sub(KEPT)) {
                fs::remove_file(old)?;
            }
        }
        Ok(())
    }
}

/// Copies the output of a generation. Answers `false` if it has none, and there was one before it.
async fn copy(
    client: &Client,
    job: &api::Ref,
    generation: u32,
    file: &mut impl Write,
) -> Result<bool, Failure> {
    let request = api::LogsRequest {
        kind: job.kind.clone(),
        namespace: job.namespace.clone(),
        name: job.name.clone(),
        tail: Some(LINES),
        generation,
        ..api::LogsRequest::default()
    };
    let mut painter = Painter::plain(false, None);
    let mut is_empty = true;
    let mut logs = client.logs(request).await?;
    loop {
        match logs.next().await {
            Ok(Some(chunk)) => {
                is_empty = false;
                file.write_all(&painter.paint(&chunk))?;
            }
            Ok(None) => return Ok(true),
            Err(error) if error.is_not_found() && is_empty && generation > 1 => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

fn now() -> String {
    jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3f").to_string()
}

/// A new file. What programs print, and what they are given, may be secret.
fn private(path: &Path) -> io::Result<fs::File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// The files of one type, the oldest first.
fn files(folder: &Path, extension: &str) -> io::Result<Vec<PathBuf>> {
    let mut files = entries(folder)?;
    files.retain(|file| file.extension() == Some(OsStr::new(extension)));
    files.sort();
    Ok(files)
}

fn entries(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}
