//! Sends the folder that a job runs in, where nodes do not see it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use muster_client::{Client, Error as ClientError, api};
use muster_folders::{Digest, Error, Limits, Scan};
use muster_model::ErrorCode;
use muster_model::annotations::{Folder, JobOptions, PACKAGES};
use muster_shim::names_file_in;
use serde_json::Value;
use tokio::sync::mpsc;

use super::run::nodes;
use crate::args::Global;
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{QUICK, Spinner, say, talks_to_a_person};

/// What is sent at most. Larger things belong on a volume.
const LIMITS: Limits = Limits { bytes: 4_000_000_000, entries: 100_000 };
/// How often the progress moves.
const TICK: Duration = Duration::from_millis(500);
/// Without a terminal, so many times more seldom.
const PLAIN: u32 = 20;
/// How often a folder may change while it is sent, or the connection break, before this gives up.
const TRIES: usize = 5;
/// Messages that wait for the network.
const WAITING: usize = 4;
/// How many names of what stays behind are said.
const NAMES: usize = 5;

/// A file that exists for a moment, to find out who sees its directory.
struct Mark(PathBuf);

impl Mark {
    fn put(directory: &Path) -> Option<Self> {
        let path = directory.join(format!(".muster-{}", uuid::Uuid::new_v4().simple()));
        File::create_new(&path).ok().map(|_| Self(path))
    }
}

impl Drop for Mark {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

/// Whether all nodes see a directory of this machine.
pub(super) async fn is_seen(
    client: &Client,
    namespace: &str,
    directory: &Path,
) -> Result<bool, Failure> {
    // One that nobody may write to is sent.
    let Some(mark) = Mark::put(directory) else { return Ok(false) };
    let path = mark.0.to_string_lossy().into_owned();
    let request = api::FindFileRequest { path, namespace: namespace.to_owned() };
    match client.find_file(request).await {
        Ok(found) => Ok(found.nodes > 0 && found.with == found.nodes),
        // A coordinator of an earlier version keeps no folders.
        Err(error) if error.is_unimplemented() => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Sends the directories of manifests that ask for it, and of those that name files which nodes do not see, if `finds_out`.
pub(super) async fn attach(
    client: &Client,
    global: &Global,
    manifests: &mut [Manifest],
    finds_out: bool,
) -> Result<(), Failure> {
    // Several may lie in one directory.
    let mut known: Vec<(PathBuf, Option<String>)> = Vec::new();
    for manifest in manifests {
        // What cannot be read is refused when it is submitted.
        let documents = muster_kinds::parse_documents(&manifest.bytes).unwrap_or_default();
        let directory = manifest.directory.clone();
        let options: Vec<_> = documents.iter().map(|doc| JobOptions::of(&doc.value)).collect();
        let is_asked = options.iter().find_map(|job| job.folder) == Some(Folder::ToSend);
        let is_needed = finds_out
            && options.iter().all(|job| job.folder.is_none() && job.submit_dir.is_none())
            && documents.iter().any(|one| names_files(&one.value, &directory));
        if !is_asked && !is_needed {
            continue;
        }
        if let Some((_, folder)) = known.iter().find(|(path, _)| *path == directory) {
            manifest.folder.clone_from(folder);
            continue;
        }
        if !is_asked {
            // The one of a Muster that has just started is about to join.
            nodes::of(client).await?;
        }
        let is_sent = is_asked || !is_seen(client, &global.namespace, &directory).await?;
        if is_sent {
            manifest.folder = Some(send(client, global, &directory).await?);
        }
        known.push((directory, manifest.folder.clone()));
    }
    Ok(())
}

/// Whether a container's command, or its packages, name a file in a directory.
fn names_files(manifest: &Value, directory: &Path) -> bool {
    // Also in the text for a shell.
    let is_file = |text: &str| names_file_in(directory, text.split_whitespace());
    match manifest {
        Value::Object(fields) => fields.iter().any(|(name, value)| match (&**name, value) {
            ("command" | "args", Value::Array(words)) => {
                words.iter().filter_map(Value::as_str).any(is_file)
            }
            (PACKAGES, Value::String(list)) => is_file(list),
            _ => names_files(value, directory),
        }),
        Value::Array(items) => items.iter().any(|item| names_files(item, directory)),
        _ => false,
    }
}

/// Whether the user's home directory is in a directory.
pub(super) fn has_home(directory: &Path) -> bool {
    let home = std::env::var_os("HOME").and_then(|home| std::fs::canonicalize(home).ok());
    home.is_some_and(|home| home.starts_with(directory))
}

/// Sends a folder, and says what was sent. Answers its name, as `sha256:DIGEST`.
pub(super) async fn send(
    client: &Client,
    global: &Global,
    directory: &Path,
) -> Result<String, Failure> {
    if has_home(directory) {
        let why = format!(
            "the nodes do not see {}, and it is not sent, because keys and passwords may lie there; put the program into a folder of \
             its own",
            directory.display()
        );
        return Err(Failure::refused(ErrorCode::FOLDER_NOT_SENT, why));
    }
    let notes = Digest::of(directory.as_os_str().as_encoded_bytes());
    let notes = data_dir(global)?.join("folders").join(notes.digits());
    let mut tries = 0;
    loop {
        let scan = read(directory, &notes).await?;
        tries += 1;
        let why = match deliver(client, global, &scan, directory).await {
            Ok(new) => {
                tell(directory, &scan, new);
                return Ok(scan.digest.to_string());
            }
            Err(error) => match changed(&scan, &error.to_string()) {
                Some(file) => {
                    let file = file.display();
                    format!("{file} changes while it is sent; name it in .musterignore")
                }
                None if error.is_transient() => error.to_string(),
                None => return Err(error.into()),
            },
        };
        if tries == TRIES {
            return Err(Failure::refused(ErrorCode::FOLDER_NOT_SENT, why));
        }
    }
}

async fn read(directory: &Path, notes: &Path) -> Result<Arc<Scan>, Failure> {
    let (from, notes) = (directory.to_owned(), notes.to_owned());
    let reading =
        tokio::task::spawn_blocking(move || Scan::read(&from, &notes, LIMITS).map(Arc::new));
    let read = Spinner::around(&format!("reading {}", directory.display()), reading).await;
    let read = read.map_err(std::io::Error::other)?;
    read.map_err(|error: Error| Failure::refused(ErrorCode::FOLDER_NOT_SENT, error.to_string()))
}

/// Sends what is missing. Answers how many bytes that were.
async fn deliver(
    client: &Client,
    global: &Global,
    scan: &Arc<Scan>,
    directory: &Path,
) -> Result<usize, ClientError> {
    let (digest, namespace) = (scan.digest.to_bytes(), global.namespace.clone());
    let name = api::FolderName { digest, namespace };
    let sent = Arc::new(AtomicUsize::new(0));
    let mut missing = client.missing_parts(name.clone()).await?;
    while !missing.is_empty() {
        let parts: Vec<Digest> = missing.iter().filter_map(|one| Digest::from_bytes(one)).collect();
        let (sender, messages) = mpsc::channel(WAITING);
        let (from, first, count) = (Arc::clone(scan), name.clone(), Arc::clone(&sent));
        let reading = tokio::task::spawn_blocking(move || {
            let first = api::FolderPart { folder: Some(first), ..api::FolderPart::default() };
            // If nobody listens, the answer says why.
            let _ = sender.blocking_send(first);
            from.send(&parts, &sender, |length| {
                count.fetch_add(length, Ordering::Relaxed);
            })
        });
        missing = shown(client.send_folder(messages), scan, directory, &sent).await?;
        if let Ok(Err(error)) = reading.await {
            // It has gone since the folder was read: the next reading decides.
            tracing::debug!(%error, "a file could not be sent");
        }
    }
    Ok(sent.load(Ordering::Relaxed))
}

/// Shows how far the sending is, if it takes long.
async fn shown<T>(
    sending: impl Future<Output = T>,
    scan: &Scan,
    directory: &Path,
    sent: &AtomicUsize,
) -> T {
    let mut sending = std::pin::pin!(sending);
    if let Ok(sent) = tokio::time::timeout(QUICK, &mut sending).await {
        return sent;
    }
    let what = format!("sending {}", directory.display());
    let spinner = Spinner::start(&format!("{what}, {}", megabytes(scan.bytes)));
    for tick in 1.. {
        match tokio::time::timeout(TICK, &mut sending).await {
            Ok(sent) => return sent,
            Err(_) if talks_to_a_person() || tick % PLAIN == 0 => {
                let done = megabytes(sent.load(Ordering::Relaxed) as u64);
                spinner.tell(&format!("{what}: {done} of {}", megabytes(scan.bytes)));
            }
            Err(_) => {}
        }
    }
    sending.await
}

/// The file that a refusal is about, if it has changed since it was read.
fn changed<'s>(scan: &'s Scan, refusal: &str) -> Option<&'s Path> {
    refusal.split_whitespace().find_map(|word| scan.path(word.parse().ok()?))
}

/// Says what the nodes get.
fn tell(directory: &Path, scan: &Scan, sent: usize) {
    let directory = directory.display();
    let new =
        if sent == 0 { "known there".into() } else { format!("{} sent", megabytes(sent as u64)) };
    let mut text = format!("folder: a copy of {directory}, {} files, {new}", scan.files);
    if !scan.left_out.is_empty() {
        let more = match scan.left_out.len().saturating_sub(NAMES) {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let names = scan.left_out.iter().take(NAMES).map(String::as_str).collect::<Vec<_>>();
        text.push_str(&format!("; without {}{more}", names.join(", ")));
    }
    say(text);
    for link in scan.links_out.iter().take(NAMES) {
        say(format!(
            "warning: {link} links out of the folder; the link is sent, and not what it leads to"
        ));
    }
}

fn megabytes(bytes: u64) -> String {
    match bytes {
        0..10_000 => format!("{bytes} bytes"),
        10_000..10_000_000 => format!("{:.1} MB", bytes as f64 / 1e6),
        _ => format!("{} MB", bytes / 1_000_000),
    }
}
