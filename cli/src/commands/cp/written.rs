//! `muster run --fetch`: copies the files that ranks wrote into their copies of the folder, or
//! left in their private `/tmp`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use muster_agent::agent::{TMP_FOLDER, TMP_PATH};
use muster_client::{Client, Error as ClientError, GangStage, JobPhases, api};
use muster_model::annotations::{JobOptions, ORIGIN};
use muster_model::data::DataKind;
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
    let written = match WrittenFiles::of(client, job).await? {
        Some(written) if written.may_exist().await => written,
        _ => {
            print_message(format!(
                "nothing to fetch: {} ran in a folder that the nodes share",
                job.name
            ));
            return Ok(());
        }
    };
    let Fetched { files, has_rank_folders, has_tmp } = written.fetch(to, u64::MAX).await?;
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
    if has_tmp {
        print_message(format!(
            "{} had a private /tmp; the files that it left there are in {}",
            job.name,
            to.join(TMP_FOLDER).display()
        ));
    }
    Ok(())
}

/// The files that the ranks of a job have written into their nodes' copies of its folder, or
/// have left in their private `/tmp`.
pub(crate) struct WrittenFiles<'a> {
    client: &'a Client,
    job: &'a api::Ref,
    uid: String,
    /// Whether the job's folder was sent. Otherwise the nodes share it.
    pub(crate) has_copies: bool,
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
    has_tmp: bool,
}

/// The result of [`WrittenFiles::list`].
#[derive(Default)]
pub(crate) struct Listing {
    /// The written entries at the top of the folder, each with the first replica that has it.
    pub(crate) entries: BTreeMap<String, String>,
    /// The entries at the top of `/tmp`, for each replica that left any.
    pub(crate) in_tmp: BTreeMap<String, BTreeSet<String>>,
    /// Whether there may be further entries.
    pub(crate) is_partial: bool,
}

impl<'a> WrittenFiles<'a> {
    /// Returns `None` if the nodes keep no files of such a job.
    pub(crate) async fn of(client: &'a Client, job: &'a api::Ref) -> Result<Option<Self>, Failure> {
        let api::Ref { kind, namespace, name, .. } = job.clone();
        let get = get_request(&kind, &namespace, &name);

        let object = client.get(get).await?;
        let manifest: Value = decode(&object.json)?;
        let options = JobOptions::of(&manifest);
        let has_copies = options.folder.is_some();
        // The trials of `muster run --search` are marked only in their template.
        let template = &manifest["spec"]["pytorchReplicaSpecs"]["Worker"]["template"];
        let is_program =
            options.run.is_some() || template["metadata"]["annotations"][ORIGIN].is_string();
        if !has_copies && !is_program {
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
        let uid = manifest["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
        Ok(Some(Self {
            client,
            job,
            uid,
            has_copies,
            replicas,
            has_started,
            is_active,
            may_have_moved,
        }))
    }

    /// Returns false for a job that ran in a shared folder and left nothing in `/tmp`.
    pub(crate) async fn may_exist(&self) -> bool {
        if self.has_copies {
            return true;
        }
        match self.list(TMP_PATH).await {
            Ok(listing) if !listing.in_tmp.is_empty() => true,
            Ok(_) if !self.may_have_moved => false,
            _ => self.are_recorded().await,
        }
    }

    /// Asks the coordinator's inventory, which also covers earlier and unreachable nodes.
    async fn are_recorded(&self) -> bool {
        let namespace = self.job.namespace.clone();
        let request = api::ListDataRequest { namespace, nodes: Vec::new(), refresh: true };
        let reply = match self.client.data(request).await {
            Ok(reply) => reply,
            // A cluster that is too old for an inventory keeps nothing from `/tmp` either.
            Err(error) => return !matches!(error, ClientError::Refused { .. }),
        };
        let mut names = reply.items.iter().filter_map(|item| item.data.as_ref());
        names.any(|data| data.kind == DataKind::Outputs.as_str() && data.name == self.uid)
    }

    /// Whether the job may have more than one replica.
    pub(crate) fn has_several_replicas(&self) -> bool {
        self.replicas.len() > 1 || self.job.kind == "Job"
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
        let path = if self.has_copies { "." } else { TMP_PATH };
        for replica in &self.replicas {
            let folder = staging.0.clone();
            let copying =
                self.read(replica, path, move |archive| unpack(archive, &folder, max_bytes));
            max_bytes -= Spinner::show_during(&message, copying).await?.bytes;
            let from = staging.0.join(replica);
            has_rank_folders |= move_into_place(&from, Path::new(""), &to, replica, &mut taken)?;
        }
        let has_tmp = taken.iter().any(|path| path.starts_with(TMP_FOLDER));
        Ok(Fetched { files: taken.len(), has_rank_folders, has_tmp })
    }

    /// Lists the files without transferring large ones. `path` is `.` or [`TMP_PATH`].
    pub(crate) async fn list(&self, path: &str) -> Result<Listing, Failure> {
        let mut listing = Listing::default();
        for replica in &self.replicas {
            let name = replica.clone();
            let found = self.read(replica, path, move |archive| list(archive, &name)).await?;
            listing.in_tmp.extend(found.in_tmp);
            for (entry, replica) in found.entries {
                listing.entries.entry(entry).or_insert(replica);
            }
            listing.is_partial |= found.is_partial;
            // Large files in `/tmp` must not hide what another node has in its folder.
            if found.is_partial && (path == TMP_PATH || !listing.entries.is_empty()) {
                break;
            }
        }
        Ok(listing)
    }

    /// Passes the archive of a replica's written files to `consume`.
    async fn read<T: Default + Send + 'static>(
        &self,
        replica: &str,
        path: &str,
        consume: impl FnOnce(Archive) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let files = api::FilesWanted {
            path: path.into(),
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
    let mut left_out = Vec::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        // Scripts rely on repeating a run, however much scratch data it leaves in `/tmp`.
        let path: PathBuf = entry.path()?.iter().skip(1).collect();
        if path.starts_with(TMP_FOLDER) && entry.size() > max_bytes - unpacked.bytes {
            left_out.push(path);
            continue;
        }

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

    if let Some(first) = left_out.first() {
        print_message(format!(
            "warning: there is no room to save {} of the earlier run, such as {first:?}; what is \
             not saved is deleted, so write results to the working directory instead of /tmp",
            counted(left_out.len(), "file")
        ));
    }
    Ok(unpacked)
}

fn list(mut archive: Archive, replica: &str) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in archive.entries()? {
        let entry = entry?;
        if !entry.header().entry_type().is_dir() {
            // The first component is the replica's name.
            match entry.path()?.to_string_lossy().split('/').collect::<Vec<_>>()[..] {
                [_, TMP_FOLDER, owner, top, ..] => {
                    listing.in_tmp.entry(owner.to_owned()).or_default().insert(top.to_owned());
                }
                [_, top, ..] => {
                    listing.entries.insert(top.to_owned(), replica.to_owned());
                }
                _ => {}
            }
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
