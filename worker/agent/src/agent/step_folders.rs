//! The output folders of pipeline steps on this node: the originals, and copies from other nodes.
//!
//! ```text
//! DATA/artifact-copies/NAMESPACE/DIGEST/RUN/TASK/STEP/files/   the copy
//!                                                    /BOOT_ID  until the copy is on the disk
//!                                                    /synced   from then on
//! ```
//!
//! `DIGEST` stands for the root and the pipeline. A step need not wait until its inputs are on the
//! disk: a copy that was not there before a power cut has another boot's id, and is made again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use muster_blobs::Digest;
use muster_disk::Durability;
use muster_files::WorkingFolder;
use muster_folders::tree::{self, Sender, Summary};
use muster_model::{Namespace, Uid};
use muster_pipelines::StepFolder;
use muster_privileges::{Account, Confinement, access_files};
use muster_proto::v1 as wire;
use muster_trust::Credentials;
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};
use tokio::task::spawn_blocking;
use tonic::Code;
use tracing::{info, warn};

use super::artifacts::{self, Directory};
use super::blobs::other_agent;
use super::trees::{TreeName, fetch_tree};
use crate::runtime::Runtime;

/// The directory of the copies, in the data directory.
pub(super) const COPIES_DIR: &str = "artifact-copies";
const FILES_DIR: &str = "files";
const SYNCED_FILE: &str = "synced";

/// Why a folder could not be copied to this node.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error("no node has it")]
    NoSource,
    #[error(
        "it is on node {0}, which serves no files to other nodes, because the cluster runs without \
         TLS or the node has only a loopback address. Use a bucket as the pipeline root (--root \
         s3://BUCKET), or storage that all nodes mount (--root FOLDER, or the agents' --claims-dir)"
    )]
    NotServed(String),
    #[error("it cannot be copied from node {nodes}: {source}")]
    Transfer { nodes: String, source: tree::Error },
    #[error("it cannot be stored on this node: {0}")]
    Io(#[from] io::Error),
}

impl CopyError {
    /// Whether a source has gone away, and may come back.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Transfer { source: tree::Error::Transfer(status), .. } => {
                status.code() != Code::FailedPrecondition
            }
            Self::Transfer { source, .. } => !matches!(source, tree::Error::Io(_)),
            Self::NoSource | Self::NotServed(_) | Self::Io(_) => false,
        }
    }
}

/// A complete copy.
#[derive(Debug)]
pub(super) struct FolderCopy {
    pub(super) files: PathBuf,
    /// Set if it has just arrived.
    pub(super) summary: Option<Summary>,
}

/// Finds, serves and copies step folders.
#[derive(Debug, Clone)]
pub(super) struct StepFolders {
    copies: PathBuf,
    claims: PathBuf,
    isolates_users: bool,
    boot_id: String,
    credentials: Credentials,
    /// Where other agents can fetch from this one, once it listens.
    address: Arc<OnceLock<String>>,
    /// One lock for each copy that is being made.
    arrivals: Arc<Mutex<BTreeMap<PathBuf, Weak<tokio::sync::Mutex<()>>>>>,
}

impl StepFolders {
    /// `data` is the agent's data directory, and must contain no link.
    pub(super) fn new(
        data: &Path,
        claims: PathBuf,
        isolates_users: bool,
        boot_id: String,
        credentials: Credentials,
    ) -> Self {
        Self {
            copies: data.join(COPIES_DIR),
            claims,
            isolates_users,
            boot_id,
            credentials,
            address: Arc::default(),
            arrivals: Arc::default(),
        }
    }

    pub(super) fn announce(&self, address: String) {
        self.address.get_or_init(|| address);
    }

    /// Deletes the folders of deleted runs, and returns the runs that still have some. Blocks.
    pub(super) fn sweep(&self, sweep: &wire::ArtifactSweep) -> Vec<String> {
        artifacts::sweep(&self.claims, &self.copies, sweep)
    }

    fn copy_path(&self, namespace: &Namespace, folder: StepFolder<'_>) -> PathBuf {
        let pipeline = Digest::of(folder.pipeline.as_bytes()).short();
        let mut path = self.copies.clone();
        path.extend([namespace.as_str(), &pipeline, folder.run, folder.task, folder.step]);
        path
    }

    /// Returns the files of a complete copy.
    fn find_copy(&self, namespace: &Namespace, folder: StepFolder<'_>) -> Option<PathBuf> {
        let path = self.copy_path(namespace, folder);
        // In this order, because the first is renamed to the second.
        let is_complete = path.join(&self.boot_id).is_file() || path.join(SYNCED_FILE).is_file();
        is_complete.then(|| path.join(FILES_DIR))
    }

    fn open_original(
        &self,
        namespace: &Namespace,
        folder: StepFolder<'_>,
    ) -> io::Result<Directory> {
        match folder.in_claim() {
            Some(path) => artifacts::open_in_claim(&self.claims, namespace.as_str(), path),
            None => open_step(Path::new(folder.path)),
        }
    }

    /// Says what this node has of some folders. Blocks.
    pub(super) fn states(&self, namespace: &str, paths: &[String]) -> wire::StepFolderStates {
        let address = self.address.get().cloned().unwrap_or_default();
        let mut states = wire::StepFolderStates { address, ..Default::default() };
        for path in paths {
            let Ok((namespace, folder)) = parse(namespace, path) else { continue };
            let copy = self.find_copy(&namespace, folder);
            let original = self.open_original(&namespace, folder);
            let owner = match &copy {
                Some(copy) => fs::symlink_metadata(copy).ok(),
                None => original.as_ref().ok().and_then(|it| fs::metadata(it.path()).ok()),
            };
            let owner = owner.map(|metadata| metadata.uid());
            let original = match original.and_then(describe) {
                Ok(original) => Some(original),
                // Only network storage denies root access. The step may have it.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    Some(wire::OriginalFolder { is_shared: true, ..Default::default() })
                }
                Err(_) => None,
            };
            let state = wire::StepFolderState { has_copy: copy.is_some(), original, owner };
            states.folders.insert(path.clone(), state);
        }
        states
    }

    /// Sends the copy of a folder, or else the original. Blocks.
    pub(super) fn send(
        &self,
        namespace: &str,
        path: &str,
        runtime: &dyn Runtime,
        sender: &mut Sender,
    ) -> io::Result<()> {
        self.read(namespace, path, runtime, |directory, confined_path| match confined_path {
            Some(path) => sender.write_confined(path),
            None => sender.write(directory.as_fd()),
        })
    }

    /// Returns the bytes in each entry of the folder that [`Self::send`] would send. Blocks.
    pub(super) fn entry_sizes(
        &self,
        folder: &wire::StepFolder,
        runtime: &dyn Runtime,
    ) -> io::Result<BTreeMap<String, u64>> {
        self.read(&folder.namespace, &folder.path, runtime, |directory, _| {
            let mut sizes = BTreeMap::new();
            for entry in fs::read_dir(directory.path())? {
                let entry = entry?;
                let name = entry.file_name().to_string_lossy().into_owned();
                match muster_disk::bytes_in(&entry.path()) {
                    Ok(size) => {
                        sizes.insert(name, size);
                    }
                    Err(error) => warn!(%error, "the size of an artifact is unknown"),
                }
            }
            Ok(sizes)
        })
    }

    /// Calls `read` with the copy of a folder, or else with the original. If `read` runs with the
    /// rights of the step's account, where `/proc` is hidden, it also gets the folder's path.
    fn read<T: Send>(
        &self,
        namespace: &str,
        path: &str,
        runtime: &dyn Runtime,
        read: impl FnOnce(Directory, Option<&Path>) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        let (namespace, folder) = parse(namespace, path)?;
        if let Some(copy) = self.find_copy(&namespace, folder) {
            return read(open_step(&copy)?, None);
        }
        // A job chooses any other root, and so could name files that are not its own.
        let rights = match folder.in_claim() {
            Some(_) => None,
            None => self.rights_of_step(folder, runtime)?,
        };
        let confined_path = rights.is_some().then(|| Path::new(folder.path));
        let work = || read(self.open_original(&namespace, folder)?, confined_path);
        access_files(rights.as_ref(), work)?
    }

    fn rights_of_step(
        &self,
        folder: StepFolder<'_>,
        runtime: &dyn Runtime,
    ) -> io::Result<Option<Confinement>> {
        if !self.isolates_users {
            return Ok(None);
        }
        let account = runtime.account(&Uid(folder.step.to_owned()));
        let account = account.ok_or_else(|| io::Error::other("its step did not run there"))?;
        Ok((account.uid != 0).then(|| Confinement::new(account, Vec::new())))
    }

    /// Returns the copy of a folder, or else the original, for a download. Blocks.
    ///
    /// `checked_owner` is the account that the coordinator lets the caller use. Any job of the
    /// namespace may have put another folder at this path since.
    pub(super) fn for_download(
        &self,
        name: &wire::StepFolder,
        checked_owner: Option<u32>,
        runtime: &dyn Runtime,
    ) -> io::Result<WorkingFolder> {
        let (namespace, folder) = parse(&name.namespace, &name.path)?;
        let (path, reachable, directory) = match self.find_copy(&namespace, folder) {
            Some(copy) => (copy.clone(), copy.clone(), open_step(&copy)?),
            None if folder.in_claim().is_some() => {
                let claims = fs::canonicalize(&self.claims)?.join(namespace.as_str());
                let path = claims.join(folder.path.trim_start_matches('/'));
                (path, claims, self.open_original(&namespace, folder)?)
            }
            None => {
                let rights = self.rights_of_step(folder, runtime)?;
                return Ok(WorkingFolder { path: folder.path.into(), sent: None, rights });
            }
        };

        // A download follows a link that the step has left, so it gets only the step's rights.
        let owner = fs::metadata(directory.path())?;
        let mut account = match owner.uid() {
            0 => Account::anonymous(),
            uid if self.isolates_users && checked_owner.is_some_and(|checked| checked != uid) => {
                let message = format!("{} has changed its owner", folder.path);
                return Err(io::Error::new(ErrorKind::PermissionDenied, message));
            }
            uid => Account::numeric("muster-artifacts".into(), uid, "/nonexistent".into()),
        };
        account.groups.extend(Some(owner.gid()).filter(|gid| *gid != 0));
        let rights = self.isolates_users.then(|| Confinement::new(account, vec![reachable]));
        Ok(WorkingFolder { path, sent: None, rights })
    }

    /// Returns this node's copy of a folder, which it fetches unless it has one.
    pub(super) async fn copy(
        &self,
        transfer: &wire::StepTransfer,
    ) -> Result<FolderCopy, CopyError> {
        let name = transfer.folder.clone().unwrap_or_default();
        let (namespace, folder) = parse(&name.namespace, &name.path)?;
        let path = self.copy_path(&namespace, folder);
        let _arrival = self.arrival(&path).lock_owned().await;
        if let Some(files) = self.find_copy(&namespace, folder) {
            return Ok(FolderCopy { files, summary: None });
        }

        let files = path.join(FILES_DIR);
        let parent = path.clone();
        let torn = files.clone();
        let prepare = move || {
            muster_disk::create_private_dir(&parent)?;
            muster_disk::remove_tree(&torn)
        };
        spawn_blocking(prepare).await.map_err(io::Error::from)??;

        let mut last_error = CopyError::NoSource;
        for source in &transfer.sources {
            match self.fetch(&name, source, &files).await {
                Ok(summary) => {
                    File::create(path.join(&self.boot_id))?;
                    return Ok(FolderCopy { files, summary: Some(summary) });
                }
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    fn arrival(&self, path: &Path) -> Arc<tokio::sync::Mutex<()>> {
        let mut arrivals = self.arrivals.lock();
        arrivals.retain(|_, lock| lock.strong_count() > 0);
        let lock = arrivals.get(path).and_then(Weak::upgrade).unwrap_or_default();
        arrivals.insert(path.to_owned(), Arc::downgrade(&lock));
        lock
    }

    async fn fetch(
        &self,
        folder: &wire::StepFolder,
        source: &wire::StepSource,
        target: &Path,
    ) -> Result<Summary, CopyError> {
        let mut agents = Vec::new();
        for part in &source.parts {
            if part.address.is_empty() {
                return Err(CopyError::NotServed(part.node.clone()));
            }
            agents.push(other_agent(&part.address, &self.credentials));
        }
        let nodes: Vec<&str> = source.parts.iter().map(|part| part.node.as_str()).collect();
        let nodes = nodes.join(", ");

        let started_at = Instant::now();
        let wire::StepFolder { namespace, path } = folder.clone();
        let name = TreeName::Step { namespace, path };
        match fetch_tree(&agents, &name, target, Durability::Buffered).await {
            Ok(summary) => {
                let milliseconds = started_at.elapsed().as_millis();
                let Summary { files, bytes, .. } = summary;
                info!(folder = folder.path, nodes, files, bytes, milliseconds, "copied artifacts");
                Ok(summary)
            }
            Err(source) => {
                warn!(folder = folder.path, nodes, error = %source, "cannot copy artifacts");
                Err(CopyError::Transfer { nodes, source })
            }
        }
    }

    /// Makes copies outlast a power cut, given their [`FolderCopy::files`]. Blocks.
    pub(super) fn sync(&self, copies: &[PathBuf]) -> io::Result<()> {
        muster_disk::sync_file_system(&self.copies)?;
        for files in copies {
            let marker = files.with_file_name(&self.boot_id);
            match fs::rename(marker, files.with_file_name(SYNCED_FILE)) {
                // It has been synced or deleted in the meantime.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                renamed => renamed?,
            }
        }
        muster_disk::sync_file_system(&self.copies)
    }

    /// Makes a copy that outlasts a power cut.
    pub(super) async fn keep_copy(&self, transfer: &wire::StepTransfer) -> Result<(), CopyError> {
        let files = self.copy(transfer).await?.files;
        let folders = self.clone();
        Ok(spawn_blocking(move || folders.sync(&[files])).await.map_err(io::Error::from)??)
    }
}

fn parse<'p>(namespace: &str, path: &'p str) -> io::Result<(Namespace, StepFolder<'p>)> {
    let namespace = Namespace::new(namespace).map_err(io::Error::other)?;
    let invalid = || io::Error::other(format!("{path} is not the folder of a step"));
    Ok((namespace, StepFolder::parse(path).ok_or_else(invalid)?))
}

/// Opens a directory that must not be a link itself.
fn open_step(path: &Path) -> io::Result<Directory> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

fn describe(directory: Directory) -> io::Result<wire::OriginalFolder> {
    let path = directory.path();
    let metadata = fs::metadata(&path)?;
    Ok(wire::OriginalFolder {
        is_empty: fs::read_dir(&path)?.next().is_none(),
        is_shared: muster_host::paths::is_shared_file_system(&path),
        identity: format!("{} {}.{}", metadata.ino(), metadata.ctime(), metadata.ctime_nsec()),
    })
}
