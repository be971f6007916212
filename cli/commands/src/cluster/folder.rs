//! Uploads snapshots of folders.

use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use muster_client::{Client, Error as ClientError, api};
use muster_folders::{Additions, Digest, Error, Limits, List, Scan, tracked_files};
pub(crate) use muster_folders::{contains_home, is_withheld_home};
use muster_model::ErrorCode;
use tokio::sync::mpsc;

use crate::args::Global;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::output::{SPINNER_DELAY, Spinner, counted, print_message, routine, stderr_is_terminal};

/// The limits for an uploaded folder. Larger data belongs on a volume.
pub(crate) const FOLDER_LIMITS: Limits = Limits { bytes: 4_000_000_000, entries: 100_000 };
/// How long a silent node is asked again before it is left out, as an unreachable one is.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
const SILENCE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How often the progress is updated.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// Without a terminal, only one of this many progress updates is printed.
const TICKS_PER_PLAIN_UPDATE: u32 = 20;
/// How many times to try an upload if the folder changes or the connection breaks.
const MAX_ATTEMPTS: usize = 5;
/// How many messages may wait for the network.
const CHANNEL_CAPACITY: usize = 4;
/// How many names of excluded files and outside links are shown.
const MAX_NAMES_SHOWN: usize = 5;

/// A temporary file that is used to find out which nodes share its directory.
struct ProbeFile(PathBuf);

impl ProbeFile {
    fn create(directory: &Path) -> Option<Self> {
        let path = directory.join(format!(".muster-{}", uuid::Uuid::new_v4().simple()));
        File::create_new(&path).ok().map(|_| Self(path))
    }
}

impl Drop for ProbeFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Returns whether all nodes share a directory of this machine. One that cannot be written to
/// counts as not shared, and is uploaded.
pub(crate) async fn is_shared(
    client: &Client,
    namespace: &str,
    directory: &Path,
) -> Result<bool, Failure> {
    Ok(probe_sharing(client, namespace, directory).await?.unwrap_or(false))
}

/// Returns whether all nodes share a directory of this machine, or `None` if it is read-only.
///
/// The result decides where a run writes, so silence does not count as an answer.
pub(crate) async fn probe_sharing(
    client: &Client,
    namespace: &str,
    directory: &Path,
) -> Result<Option<bool>, Failure> {
    let Some(probe) = ProbeFile::create(directory) else { return Ok(None) };
    let path = probe.0.to_string_lossy().into_owned();
    let request = api::FindFileRequest { path, namespace: namespace.to_owned() };
    let started = Instant::now();
    let mut has_announced = false;
    loop {
        let found = client.find_file(request.clone()).await?;
        let is_lacking = found.with as usize + found.silent.len() < found.nodes as usize;
        if is_lacking || found.silent.is_empty() {
            return Ok(Some(found.with > 0 && !is_lacking));
        }

        let silent = first_names(&found.silent);
        let directory = directory.display();
        if started.elapsed() >= SILENCE_TIMEOUT {
            let is_shared = found.with > 0;
            let assumption = if is_shared { "shared, as on the other nodes" } else { "not shared" };
            print_message(format!(
                "warning: there is no answer from {silent}, so {directory} counts as \
                 {assumption}; check that with `muster nodes`"
            ));
            return Ok(Some(is_shared));
        }
        if !std::mem::replace(&mut has_announced, true) {
            print_message(format!("waiting for an answer from {silent} about {directory}"));
        }
        tokio::time::sleep(SILENCE_RETRY_INTERVAL).await;
    }
}

/// Uploads a folder and prints a summary. Returns the folder's name, `sha256:DIGEST`.
pub(crate) async fn send(
    client: &Client,
    global: &Global,
    directory: &Path,
) -> Result<String, Failure> {
    send_with(client, global, directory, BTreeMap::new()).await
}

/// Like [`send`], with [further files](Additions::files).
pub(crate) async fn send_with(
    client: &Client,
    global: &Global,
    directory: &Path,
    files: BTreeMap<PathBuf, PathBuf>,
) -> Result<String, Failure> {
    let additions = Additions { files, ..additions(directory)? };
    send_additions(client, global, directory, additions, &[]).await
}

/// Returns what every snapshot of a directory has. Fails for a directory that is never sent.
pub(crate) fn additions(directory: &Path) -> Result<Additions, Failure> {
    if is_withheld_home(directory) {
        let reason = format!(
            "the job needs a copy of {}, and it is not sent, because it may contain keys and \
             passwords; put the program into a folder of its own",
            directory.display()
        );
        return Err(Failure::refused(ErrorCode::FOLDER_NOT_SENT, reason));
    }
    let is_home = contains_home(directory);
    Ok(Additions { tracked: tracked_files(directory), is_home, ..Additions::default() })
}

/// Returns the relative paths of the files and links that a snapshot would have.
pub(crate) fn paths(directory: &Path, additions: &Additions) -> Result<Vec<PathBuf>, Failure> {
    Scan::paths(directory, additions, FOLDER_LIMITS).map_err(|error| not_sent(&error))
}

pub(crate) fn not_sent(error: &Error) -> Failure {
    Failure::refused(ErrorCode::FOLDER_NOT_SENT, error.to_string())
}

/// Like [`send`], with adapted [`additions`]. The summary gets the `remarks`.
pub(crate) async fn send_additions(
    client: &Client,
    global: &Global,
    directory: &Path,
    additions: Additions,
    remarks: &[String],
) -> Result<String, Failure> {
    let scan = scan_and_send(client, global, directory, directory, additions, remarks).await?;
    Ok(scan.digest.to_string())
}

/// Uploads a folder that has only [these files](Additions::files). Messages call it `origin`.
pub(crate) async fn send_files(
    client: &Client,
    global: &Global,
    origin: &Path,
    files: BTreeMap<PathBuf, PathBuf>,
) -> Result<String, Failure> {
    let empty = tempfile::tempdir()?;
    let additions = Additions { files, ..Additions::default() };
    let scan = scan_and_send(client, global, empty.path(), origin, additions, &[]).await?;
    Ok(scan.digest.to_string())
}

/// Returns the scan of a folder without files.
pub(crate) fn empty() -> Result<Scan, Failure> {
    let scan = List::new(Vec::new()).and_then(|list| Scan::with_links(&list, &[]));
    scan.map_err(|error| not_sent(&error))
}

/// Uploads the [`empty`] folder, without a summary. Returns its digest.
pub(crate) async fn send_empty(client: &Client, namespace: &str) -> Result<String, Failure> {
    let scan = Arc::new(empty()?);
    upload_missing(client, folder_name(&scan, namespace), &scan, Path::new("")).await?;
    Ok(scan.digest.to_string())
}

/// Uploads `root`, which messages call `directory`, and returns the scan of what was sent.
pub(crate) async fn scan_and_send(
    client: &Client,
    global: &Global,
    root: &Path,
    directory: &Path,
    additions: Additions,
    remarks: &[String],
) -> Result<Arc<Scan>, Failure> {
    let scan_cache = Digest::of(directory.as_os_str().as_encoded_bytes());
    let scan_cache = data_dir(global)?.join("folders").join(scan_cache.digits());
    let mut attempts = 0;
    loop {
        let scan = scan_folder(root, additions.clone(), &scan_cache).await?;
        attempts += 1;
        let name = folder_name(&scan, &global.namespace);
        let reason = match upload_missing(client, name, &scan, directory).await {
            Ok(Upload::Interrupted(error)) => {
                format!("a file changes while it is sent ({error}); add it to .musterignore")
            }
            Ok(Upload::Complete { sent_bytes }) => {
                print_summary(directory, &scan, sent_bytes, &additions.withheld, remarks);
                return Ok(scan);
            }
            Err(error) => match changed_file(&scan, &error.to_string()) {
                Some(file) => {
                    let file = file.display();
                    format!("{file} changes while it is sent; add it to .musterignore")
                }
                None if error.is_transient() => error.to_string(),
                None => return Err(error.into()),
            },
        };

        if attempts == MAX_ATTEMPTS {
            return Err(Failure::refused(ErrorCode::FOLDER_NOT_SENT, reason));
        }
    }
}

/// Uploads the recorded code of a run, without a summary. Returns its digest.
pub(crate) async fn send_record(
    client: &Client,
    namespace: &str,
    scan: &Arc<Scan>,
    directory: &Path,
) -> Result<String, Failure> {
    let name = api::FolderName { is_record: true, ..folder_name(scan, namespace) };
    match upload_missing(client, name, scan, directory).await? {
        Upload::Complete { .. } => Ok(scan.digest.to_string()),
        Upload::Interrupted(error) => Err(not_sent(&error)),
    }
}

fn folder_name(scan: &Scan, namespace: &str) -> api::FolderName {
    api::FolderName {
        digest: scan.digest.to_bytes(),
        namespace: namespace.into(),
        is_record: false,
    }
}

async fn scan_folder(
    directory: &Path,
    additions: Additions,
    scan_cache: &Path,
) -> Result<Arc<Scan>, Failure> {
    let from = directory.to_owned();
    let scan_cache = scan_cache.to_owned();
    let reading = tokio::task::spawn_blocking(move || {
        Scan::read_with(&from, &additions, &scan_cache, FOLDER_LIMITS).map(Arc::new)
    });
    let read = Spinner::show_during(&format!("reading {}", directory.display()), reading).await;
    let read = read.map_err(std::io::Error::other)?;
    read.map_err(|error| not_sent(&error))
}

/// How an upload has ended.
enum Upload {
    Complete {
        sent_bytes: usize,
    },
    /// A file can no longer be read as it was scanned, so the folder has to be scanned again.
    Interrupted(Error),
}

/// Uploads the parts that the coordinator is missing.
async fn upload_missing(
    client: &Client,
    name: api::FolderName,
    scan: &Arc<Scan>,
    directory: &Path,
) -> Result<Upload, ClientError> {
    let sent = Arc::new(AtomicUsize::new(0));

    let mut missing = client.missing_parts(name.clone()).await?;
    while !missing.is_empty() {
        let parts: Vec<Digest> =
            missing.iter().filter_map(|bytes| Digest::from_bytes(bytes)).collect();
        let (sender, messages) = mpsc::channel(CHANNEL_CAPACITY);
        let from = Arc::clone(scan);
        let first = name.clone();

        let count = Arc::clone(&sent);
        let reading = tokio::task::spawn_blocking(move || {
            let first = api::FolderPart { folder: Some(first), ..api::FolderPart::default() };
            // If the request has already ended, its reply carries the error.
            let _ = sender.blocking_send(first);
            from.send(&parts, &sender, |length| {
                count.fetch_add(length, Ordering::Relaxed);
            })
        });

        missing = with_progress(client.send_folder(messages), scan, directory, &sent).await?;
        if let Ok(Err(error)) = reading.await {
            return Ok(Upload::Interrupted(error));
        }
    }

    Ok(Upload::Complete { sent_bytes: sent.load(Ordering::Relaxed) })
}

/// Waits for an upload, and shows its progress if it takes long.
async fn with_progress<T>(
    sending: impl Future<Output = T>,
    scan: &Scan,
    directory: &Path,
    sent: &AtomicUsize,
) -> T {
    let mut sending = std::pin::pin!(sending);
    if let Ok(sent) = tokio::time::timeout(SPINNER_DELAY, &mut sending).await {
        return sent;
    }
    let message = format!("sending {}", directory.display());
    let spinner = Spinner::start(&format!("{message}, {}", format_size(scan.bytes)));
    for tick in 1.. {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut sending).await {
            Ok(sent) => return sent,
            Err(_) if stderr_is_terminal() || tick % TICKS_PER_PLAIN_UPDATE == 0 => {
                let done = format_size(sent.load(Ordering::Relaxed) as u64);
                spinner.set_message(&format!("{message}: {done} of {}", format_size(scan.bytes)));
            }
            Err(_) => {}
        }
    }
    sending.await
}

/// Returns the file whose digest an error message mentions, which means that it changed after the
/// scan.
fn changed_file<'s>(scan: &'s Scan, refusal: &str) -> Option<&'s Path> {
    refusal.split_whitespace().find_map(|word| scan.path(word.parse().ok()?))
}

/// Prints a summary of the uploaded folder. The `remarks` explain the `withheld` paths.
fn print_summary(
    directory: &Path,
    scan: &Scan,
    sent: usize,
    withheld: &[PathBuf],
    remarks: &[String],
) {
    let directory = directory.display();
    let transfer = if sent == 0 {
        "already uploaded".into()
    } else {
        format!("{} sent", format_size(sent as u64))
    };

    let files = counted(scan.files, "file");
    let mut text = String::new();
    for remark in remarks {
        text.push_str(&format!("; {remark}"));
    }

    let mut ignored = scan.left_out.clone();
    let withheld: HashSet<&Path> = withheld.iter().map(PathBuf::as_path).collect();
    ignored.retain(|path| !withheld.contains(Path::new(path)));
    if !ignored.is_empty() {
        text.push_str(&format!(
            "; without {} (ignored paths and virtual environments; to send an ignored path, \
             add `!/PATH` to .musterignore)",
            first_names(&ignored)
        ));
    }

    let copy = format!("folder: a copy of {directory}");
    routine::print_if_new(&format!("{copy}{text}"), &format!("{copy}, {files}, {transfer}{text}"));
    if !scan.credentials.is_empty() {
        print_message(format!(
            "warning: files that may hold secrets are sent, and stay in the caches of the cluster: \
             {}; add them to .musterignore, and use --secret",
            scan.credentials[..scan.credentials.len().min(MAX_NAMES_SHOWN)].join(", ")
        ));
    }

    for link in scan.links_out.iter().take(MAX_NAMES_SHOWN) {
        print_message(format!(
            "warning: {link} links out of the folder; the link is sent, but not its target"
        ));
    }
}

/// Lists the first few names for a message.
pub(crate) fn first_names(names: &[String]) -> String {
    let shown = names[..names.len().min(MAX_NAMES_SHOWN)].join(", ");
    match names.len().saturating_sub(MAX_NAMES_SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

fn format_size(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} bytes"),
        10_000..10_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}
