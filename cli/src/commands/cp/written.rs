//! `muster run --fetch`: copies the files that ranks wrote into their copies of the folder.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use muster_client::{Client, Error as ClientError, GangStage, JobPhases, api};
use muster_model::annotations::JobOptions;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::exit::Failure;
use crate::json::decode;
use crate::output::{Spinner, counted, print_message};
use crate::target::get_request;

/// How many received pieces may wait to be written.
const CHANNEL_CAPACITY: usize = 16;
/// Nodes send names only together with contents, so a listing stops after this much of an archive.
const MAX_LISTING_BYTES: u64 = 16 << 20;

/// Checks before a run that the directory of `--fetch` can be created and written.
pub(crate) fn check_destination(directory: &Path) -> Result<(), Failure> {
    let absolute = std::path::absolute(directory)?;
    let existing = absolute.ancestors().find(|path| path.exists()).unwrap_or(&absolute);
    let probe = StagingDir(existing.join(format!(".muster-{}", uuid::Uuid::new_v4().simple())));
    fs::create_dir(&probe.0).map_err(|error| {
        Failure::usage(format!(
            "--fetch {}: cannot write to {}: {error}",
            directory.display(),
            existing.display()
        ))
    })
}

/// `muster run --fetch`: copies the files that the ranks of a job wrote, overwriting those of an
/// earlier run.
pub(crate) async fn fetch(client: &Client, job: &api::Ref, to: &Path) -> Result<(), Failure> {
    let Some(written) = WrittenFiles::of(client, job).await? else {
        print_message(format!(
            "nothing to fetch: {} ran in a folder that the nodes share",
            job.name
        ));
        return Ok(());
    };
    let Fetched { files, has_rank_folders } = written.fetch(to, u64::MAX).await?;
    let collision_note = if has_rank_folders {
        "; files with the same name are in folders named after their ranks"
    } else {
        ""
    };
    let verb = if files == 1 { "is" } else { "are" };
    print_message(format!(
        "{} that the ranks wrote {verb} in {}{collision_note}",
        counted(files, "file"),
        to.display()
    ));
    Ok(())
}

/// The files that the ranks of a job have written into their nodes' copies of its folder.
pub(crate) struct WrittenFiles<'a> {
    client: &'a Client,
    job: &'a api::Ref,
    /// The replicas to read from. Replicas on one node share a copy, so only the first of them is
    /// listed.
    replicas: Vec<String>,
    /// Whether any rank has started. Otherwise the nodes may not have a copy.
    has_started: bool,
    /// Whether ranks may still be writing, for example a checkpoint while they stop.
    pub(crate) is_active: bool,
    /// Whether the job may have run on other nodes before. Only the nodes of its last placement can
    /// be read.
    pub(crate) may_have_moved: bool,
}

/// The result of [`WrittenFiles::fetch`].
pub(crate) struct Fetched {
    pub(crate) files: usize,
    /// Whether several nodes had a file of the same name.
    has_rank_folders: bool,
}

/// The result of [`WrittenFiles::list`].
#[derive(Default)]
pub(crate) struct Listing {
    /// The written entries at the top of the folder, each with the first replica that has it.
    pub(crate) entries: BTreeMap<String, String>,
    /// Whether there may be further entries.
    pub(crate) is_partial: bool,
}

impl<'a> WrittenFiles<'a> {
    /// Returns `None` if the job's folder was not sent, because the nodes share it.
    pub(crate) async fn of(client: &'a Client, job: &'a api::Ref) -> Result<Option<Self>, Failure> {
        let api::Ref { kind, namespace, name, .. } = job.clone();
        let get = get_request(&kind, &namespace, &name);

        let object = client.get(get).await?;
        let manifest: Value = decode(&object.json)?;
        if JobOptions::of(&manifest).folder.is_none() {
            return Ok(None);
        }

        let summary = object.summary.unwrap_or_default();
        let has_condition = |kind: &str| {
            let mut conditions = manifest["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|condition| condition["type"] == kind)
        };

        // Only the kinds that have the condition Created also have Running.
        let has_started =
            summary.generation > 0 && (has_condition("Running") || !has_condition("Created"));
        let known = client.explain(api::ExplainRequest { kind, namespace, name }).await?.replicas;

        // The coordinator forgets the replicas of a suspended job, and those that cleanPodPolicy
        // removes. In a batch Job, the replicas that it does not know are usually completions that
        // never started.
        let mut forgotten = Vec::new();
        if known.is_empty() || job.kind != "Job" {
            for role in &summary.roles {
                let prefix = role.name.to_lowercase();
                forgotten.extend((0..role.replicas).map(|index| format!("{prefix}-{index}")));
            }
            let known: BTreeSet<&String> = known.iter().map(|replica| &replica.name).collect();
            forgotten.retain(|name| !known.contains(name));
        }

        let mut nodes = BTreeSet::new();
        let first_on_node = known
            .into_iter()
            .filter(|replica| replica.node.is_empty() || nodes.insert(replica.node.clone()));
        let replicas = first_on_node.map(|replica| replica.name).chain(forgotten).collect();
        let is_active = matches!(
            summary.gang_stage(),
            Some(GangStage::Running | GangStage::Draining | GangStage::Stopping)
        );
        let may_have_moved = summary.attempt > 1 && !summary.has_constant_nodes;
        Ok(Some(Self { client, job, replicas, has_started, is_active, may_have_moved }))
    }

    /// Copies the files into a directory, and fails if they exceed `max_bytes`. If several nodes
    /// have a file of the same name, the first one gets that name and the others go to a folder
    /// named after their replica.
    pub(crate) async fn fetch(&self, to: &Path, mut max_bytes: u64) -> Result<Fetched, Failure> {
        let message = format!("copying to {}", to.display());
        let to = std::path::absolute(to)?;
        fs::create_dir_all(&to)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", to.display())))?;
        let staging = StagingDir(to.join(format!(".muster-{}", uuid::Uuid::new_v4().simple())));
        fs::create_dir(&staging.0)?;
        let mut taken = BTreeSet::new();
        let mut has_rank_folders = false;
        for replica in &self.replicas {
            let folder = staging.0.clone();
            let copying = self.read(replica, move |archive| unpack(archive, &folder, max_bytes));
            max_bytes -= Spinner::show_during(&message, copying).await?.bytes;
            let from = staging.0.join(replica);
            has_rank_folders |= move_into_place(&from, Path::new(""), &to, replica, &mut taken)?;
        }
        Ok(Fetched { files: taken.len(), has_rank_folders })
    }

    /// Lists the files without transferring large ones.
    pub(crate) async fn list(&self) -> Result<Listing, Failure> {
        let mut listing = Listing::default();
        for replica in &self.replicas {
            let name = replica.clone();
            let found = self.read(replica, move |archive| list(archive, &name)).await?;
            for (entry, replica) in found.entries {
                listing.entries.entry(entry).or_insert(replica);
            }
            if found.is_partial {
                listing.is_partial = true;
                break;
            }
        }
        Ok(listing)
    }

    /// Passes the archive of a replica's written files to `consume`.
    async fn read<T: Default + Send + 'static>(
        &self,
        replica: &str,
        consume: impl FnOnce(Archive) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let files = api::FilesWanted {
            path: ".".into(),
            name: replica.to_owned(),
            written: true,
            ..api::FilesWanted::default()
        };
        let request = api::GetFilesRequest {
            kind: self.job.kind.clone(),
            namespace: self.job.namespace.clone(),
            name: self.job.name.clone(),
            replica: replica.to_owned(),
            files: Some(files),
        };
        match read_archive(self.client, request, consume).await {
            Err(error) if error.is_not_found() && !self.has_started => Ok(T::default()),
            consumed => Ok(consumed??),
        }
    }
}

/// A temporary directory for files that are being received. It is deleted on drop.
struct StagingDir(PathBuf);

impl Drop for StagingDir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Moves the files under `from/subdirectory` into `to`. `taken` holds the paths that have already
/// been written. Returns whether a name collision put any file into the replica's own folder.
fn move_into_place(
    from: &Path,
    subdirectory: &Path,
    to: &Path,
    replica: &str,
    taken: &mut BTreeSet<PathBuf>,
) -> io::Result<bool> {
    let entries = match fs::read_dir(from.join(subdirectory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    let mut has_collision = false;
    for entry in entries {
        let entry = entry?;
        let path = subdirectory.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            has_collision |= move_into_place(from, &path, to, replica, taken)?;
            continue;
        }
        let is_taken = taken.contains(&path);
        has_collision |= is_taken;
        let path = if is_taken { Path::new(replica).join(path) } else { path };
        let target = to.join(&path);
        target.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::rename(entry.path(), target)?;
        taken.insert(path);
    }
    Ok(has_collision)
}

/// Passes the archive that the job's node sends to `consume`, on a thread that may block.
pub(super) async fn read_archive<T: Send + 'static>(
    client: &Client,
    request: api::GetFilesRequest,
    consume: impl FnOnce(Archive) -> io::Result<T> + Send + 'static,
) -> Result<io::Result<T>, ClientError> {
    let mut stream = client.files(request).await?;
    let (sender, pieces) = mpsc::channel(CHANNEL_CAPACITY);
    let archive =
        Archive::new(PieceReader { pieces, current: api::FilesPiece::default(), offset: 0 });
    let consuming = tokio::task::spawn_blocking(move || consume(archive));
    let ended = loop {
        match stream.next().await {
            Ok(Some(piece)) => {
                // The consumer has returned; its result says why.
                if sender.send(piece).await.is_err() {
                    break Ok(());
                }
            }
            Ok(None) => break Ok(()),
            Err(error) => break Err(error),
        }
    };
    drop(sender);
    let consumed = consuming.await.unwrap_or_else(|panic| Err(panic.into()));
    ended.map(|()| consumed)
}

#[derive(Default)]
struct Unpacked {
    files: usize,
    bytes: u64,
}

fn unpack(mut archive: Archive, to: &Path, max_bytes: u64) -> io::Result<Unpacked> {
    let mut unpacked = Unpacked::default();
    for entry in archive.entries()? {
        let mut entry = entry?;
        unpacked.bytes = unpacked.bytes.saturating_add(entry.size());
        if unpacked.bytes > max_bytes {
            let limit = indicatif::DecimalBytes(max_bytes);
            return Err(io::Error::other(format!("they need more than the {limit} that are left")));
        }
        let is_file = !entry.header().entry_type().is_dir();
        // `unpack_in` never writes outside the directory, whatever the entry's name.
        if entry.unpack_in(to)? && is_file {
            unpacked.files += 1;
        }
    }
    muster_folders::check_archive_end(archive.into_inner())?;
    Ok(unpacked)
}

fn list(mut archive: Archive, replica: &str) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in archive.entries()? {
        let entry = entry?;
        // The first component is the replica's name.
        if !entry.header().entry_type().is_dir()
            && let Some(top) = entry.path()?.iter().nth(1)
        {
            listing.entries.insert(top.to_string_lossy().into_owned(), replica.to_owned());
        }
        if entry.raw_file_position().saturating_add(entry.size()) > MAX_LISTING_BYTES {
            listing.is_partial = true;
            return Ok(listing);
        }
    }
    muster_folders::check_archive_end(archive.into_inner())?;
    Ok(listing)
}

type Archive = tar::Archive<PieceReader>;

/// A blocking reader over the pieces that arrive from the node.
pub(super) struct PieceReader {
    pieces: mpsc::Receiver<api::FilesPiece>,
    current: api::FilesPiece,
    offset: usize,
}

impl Read for PieceReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.offset == self.current.data.len() {
            let Some(next) = self.pieces.blocking_recv() else { return Ok(0) };
            (self.current, self.offset) = (next, 0);
        }
        let length = (&self.current.data[self.offset..]).read(buffer)?;
        self.offset += length;
        Ok(length)
    }
}
