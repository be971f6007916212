//! `muster fetch-model`: carries out one [`Task`] for the agent.

mod archive;
mod bucket;
mod checksum;
mod download;
mod folder;
mod google;
mod hub;
mod mlflow;
mod web;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use muster_disk::{FileSystem, human_size};
use serde_json::{Value, json};

use crate::child::TaskError;
use crate::content::{Content, Extent, Files, MAX_FILES};
use crate::inspect::{self};
use crate::settings::Settings;
use crate::task::{Destination, Purpose, Remote, Report, Task};
pub(crate) use archive::is_archive;
use folder::Folder;

/// The agent notices a cancellation, and this process the agent's death, only with a report.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The bytes written or hashed so far, and those expected. The process has only one task.
static WRITTEN_BYTES: AtomicU64 = AtomicU64::new(0);
static EXPECTED_BYTES: AtomicU64 = AtomicU64::new(0);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Bucket(#[from] muster_buckets::Error),
    #[error("{0}")]
    Connection(String),
    #[error("the server answered {status}{body}")]
    Answer { status: reqwest::StatusCode, body: String },
    #[error("{0}; check the spelling, and that the token may read a private or gated repository")]
    NoRepository(Box<Self>),
    #[error("the server's answer is not understood: {0}")]
    Malformed(String),
    #[error("{0} changed or was damaged during the download")]
    Changed(String),
    #[error("it changed during the download, at {0}; try again when nothing writes to it")]
    SourceChanged(String),
    #[error("its key {0:?} cannot be the path of a file; rename or remove that object")]
    NotAPath(String),
    #[error("the Secret's entry {entry} {problem}")]
    Credentials { entry: &'static str, problem: &'static str },
    #[error(
        "MLFLOW_TRACKING_URI must be the http(s):// address of the MLflow server; set it in the \
         model's Secret, or export it and pass `--secret MLFLOW_TRACKING_URI` to `muster serve`"
    )]
    NoMlflowServer,
    #[error("the registry has no such version")]
    NoMlflowVersion,
    #[error(
        "MLflow keeps its files at {0}, which Muster cannot fetch; let the server serve its \
         artifacts, or keep them in s3:// or gs://"
    )]
    MlflowLocation(String),
    #[error("nothing is there")]
    Empty,
    #[error("it needs more than the {} that are free on the node's disk", human_size(*.0))]
    NoSpace(u64),
    #[error("it has more than {MAX_FILES} files")]
    TooManyFiles,
    #[error("its entry {0:?} leads out of the model's folder")]
    Escapes(PathBuf),
    #[error("its entry {0:?} is neither a file, a folder, nor a link to one of its files")]
    SpecialFile(PathBuf),
    #[error(
        "the archive unpacks to more than {}, which is out of proportion to its size; store the \
         model's files unpacked",
        human_size(*.0)
    )]
    Expands(u64),
    #[error("the archive cannot be read: {0}")]
    Zip(#[from] zip::result::ZipError),
    #[error("{0}")]
    Inspect(#[from] inspect::Error),
}

impl Error {
    /// Whether another attempt would fail in the same way.
    fn is_lasting(&self) -> bool {
        match self {
            Self::Bucket(error) => error.is_refusal(),
            Self::Answer { status, .. } => matches!(status.as_u16(), 401 | 403 | 404),
            Self::NoRepository(_)
            | Self::Credentials { .. }
            | Self::Empty
            | Self::SourceChanged(_)
            | Self::NotAPath(_)
            | Self::NoSpace(_)
            | Self::TooManyFiles => true,
            _ => false,
        }
    }
}

/// Runs the task on standard input, and reports on standard output.
pub fn run() -> ExitCode {
    let (sender, results) = mpsc::channel();
    thread::spawn(move || sender.send(read_task().and_then(execute)));
    loop {
        let report = match results.recv_timeout(REPORT_INTERVAL) {
            Ok(Ok(answer)) => Report::Done(answer),
            Ok(Err(error)) => {
                if error.is_lasting() {
                    // If this write fails, so does the next one.
                    let _ = writeln!(io::stdout(), "{}", json!(Report::<()>::Permanent));
                }
                Report::Failed(error.to_string())
            }
            Err(RecvTimeoutError::Disconnected) => return ExitCode::FAILURE,
            Err(RecvTimeoutError::Timeout) => Report::Progress {
                done: WRITTEN_BYTES.load(Ordering::Relaxed),
                total: EXPECTED_BYTES.load(Ordering::Relaxed),
            },
        };
        if writeln!(io::stdout(), "{}", json!(report)).is_err() {
            return ExitCode::FAILURE;
        }
        if !matches!(report, Report::Progress { .. }) {
            return ExitCode::SUCCESS;
        }
    }
}

/// Downloads a remote address into an empty directory, in this process. `variables` hold the
/// credentials. A single archive is unpacked.
///
/// # Errors
/// If the address cannot be fetched, or the disk is too small.
pub async fn download_to(
    uri: &str,
    variables: BTreeMap<String, String>,
    folder: PathBuf,
) -> Result<(), TaskError> {
    muster_trust::install_crypto_provider();
    let settings = Settings::from_layers(uri, [variables]);
    let remote = Remote {
        uri: uri.to_owned(),
        settings,
        is_for_transformers: false,
        purpose: Purpose::Copy,
        resolved: None,
    };

    let max_bytes = FileSystem::of(&folder)?.spare();
    let folder = Folder::new(Destination { folder, max_bytes });
    let downloaded = Box::pin(download::download(&remote, &folder, None)).await;
    downloaded.map(drop).map_err(|error| TaskError::Failed(error.to_string()))
}

fn read_task() -> Result<Task, Error> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(serde_json::from_str(&line).map_err(io::Error::from)?)
}

fn execute(task: Task) -> Result<Value, Error> {
    muster_trust::install_crypto_provider();
    Ok(match task {
        Task::List(remote) => json!(muster_service::block_on(download::list(&remote))??),
        Task::Download { remote, to, partial } => {
            let folder = Folder::new(to);
            json!(muster_service::block_on(download::download(&remote, &folder, partial))??)
        }
        Task::CheckBase { folder, weights } => {
            weights.check(&folder)?;
            Value::Null
        }
        Task::Digest(extent) => json!(identify(&extent)?),
        Task::Companions { path } => {
            let found = inspect::companions(&path, path.parent().unwrap_or(&path))?;
            json!(found.keys().collect::<Vec<_>>())
        }
        Task::Copy { path, is_working_directory, to } => {
            copy(&path, is_working_directory, &Folder::new(to))?;
            Value::Null
        }
        Task::Receive { to } => {
            archive::unpack_tree(&mut io::stdin().lock(), &Folder::new(to))?;
            Value::Null
        }
        Task::Inspect { path, format } => json!(inspect::inspect(&path, format)?),
    })
}

fn identify(model: &Extent) -> Result<Content, Error> {
    let files = Files::list(model)?;
    EXPECTED_BYTES.store(files.bytes(), Ordering::Relaxed);
    Ok(files.read(|bytes| {
        WRITTEN_BYTES.fetch_add(bytes, Ordering::Relaxed);
    })?)
}

/// Copies a local file or folder, following links, or unpacks an archive.
fn copy(source: &Path, is_working_directory: bool, folder: &Folder) -> Result<(), Error> {
    let name = Path::new(source.file_name().unwrap_or_default());
    if is_archive(source) && source.is_file() {
        return archive::unpack(source, folder);
    }
    let mut files = muster_buckets::files(source)?;
    if is_working_directory {
        let selected = muster_folders::ModelFiles::WorkingDirectory;
        files.retain(|path| path.strip_prefix(source).is_ok_and(|it| selected.includes(it)));
    }
    folder.expect(files.iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()))?;
    for path in &files {
        let inside = if path == source { name } else { path.strip_prefix(source).unwrap_or(name) };
        let file =
            fs::File::open(path).map_err(|source| Error::File { path: path.clone(), source });
        folder.copy(inside, file?)?;
    }
    if files.is_empty() { Err(Error::Empty) } else { Ok(()) }
}
