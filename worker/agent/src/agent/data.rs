//! The data that jobs leave on this node: lists it for the coordinator, deletes it on request, and
//! takes it over from other nodes.
//!
//! Jobs can write to the directory of their namespace's claims, and the agent may be root. So what
//! is inside is only opened or renamed relative to that directory, without following a link.

mod cleanup;
mod inventory;
mod merge;
mod sizes;
#[cfg(test)]
mod tests;
mod transfer;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_disk::{Discarded, Trash, open_directory};
use muster_files::{ACCOUNTS_DIR, GATHERED_CLAIMS_DIR};
use muster_folders::List;
use muster_model::data::DataKind;
use muster_proto::v1 as wire;
use muster_trust::Credentials;
use parking_lot::Mutex;
use rustix::fs::CWD;

pub(super) use self::merge::MergeError;
use self::merge::Merges;
use self::sizes::Sizes;
pub(super) use self::transfer::DataTree;
use self::transfer::Transfers;
use super::caches::NodeCaches;

const HOMES_DIR: &str = "homes";
const FOLDERS_DIR: &str = "folders";
const LOGS_DIR: &str = "logs";
/// In the data directory and in the directory of claims.
const TRASH_DIR: &str = ".trash";

/// Returns the list of a sent folder by its name, if the node still has it.
type FindList = Box<dyn Fn(&str) -> Option<List> + Send + Sync>;

/// Where a node keeps its data.
pub(super) struct Layout {
    pub(super) node: String,
    pub(super) caches: NodeCaches,
    pub(super) claims: PathBuf,
    pub(super) isolates_users: bool,
    pub(super) find_list: FindList,
}

/// The data of this node.
pub(super) struct NodeData {
    layout: Layout,
    credentials: Credentials,
    sizes: Sizes,
    transfers: Transfers,
    merges: Merges,
    /// Held while deleting, so that a repeated request is not confirmed before an earlier one that
    /// hangs. That one could otherwise delete the files of a later job.
    deleting: Mutex<()>,
}

impl NodeData {
    pub(super) fn new(layout: Layout, credentials: Credentials) -> Arc<Self> {
        Arc::new(Self {
            layout,
            credentials,
            sizes: Sizes::default(),
            transfers: Transfers::default(),
            merges: Merges::default(),
            deleting: Mutex::new(()),
        })
    }
}

impl Layout {
    fn data(&self) -> &Path {
        &self.caches.data
    }

    /// The directory that holds data of a kind, directly or further down.
    fn root(&self, kind: DataKind) -> &Path {
        if kind.is_in_claims_dir() { &self.claims } else { self.data() }
    }

    /// Returns the directory with the claims of a namespace. `NAMESPACE.GID` stands for a deleted
    /// namespace, whose directory gets that name only once a new one needs the old name.
    fn claims_of(&self, namespace: &str) -> io::Result<PathBuf> {
        let path = self.claims.join(checked(namespace)?);
        if let Some((name, group)) = namespace.split_once('.')
            && !path.exists()
            && let Ok(found) = fs::symlink_metadata(self.claims.join(name))
            && found.gid().to_string() == group
        {
            return Ok(self.claims.join(name));
        }
        Ok(path)
    }

    /// Returns the directory that contains a claim, a home, or the folder or the logs of a job.
    fn parent(&self, kind: DataKind, namespace: &str) -> io::Result<PathBuf> {
        match kind {
            DataKind::Claim => self.claims_of(namespace),
            DataKind::Home => Ok(self.data().join(HOMES_DIR)),
            DataKind::Outputs => Ok(self.data().join(FOLDERS_DIR)),
            DataKind::Logs => Ok(self.data().join(LOGS_DIR)),
            _ => Err(io::Error::other(format!("data of the kind {kind} has no directory"))),
        }
    }

    fn account_of(&self, job: &str) -> PathBuf {
        self.data().join(ACCOUNTS_DIR).join(job)
    }

    fn trash(&self, kind: DataKind) -> Trash {
        Trash::new(self.root(kind).join(TRASH_DIR))
    }

    /// Moves a directory to the trash. The logs of a job go with its outputs.
    fn discard(&self, data: &wire::DataName) -> io::Result<Vec<Discarded>> {
        let kind = kind_of(&data.kind)?;
        let name = checked(&data.name)?;
        let parts = if kind == DataKind::Outputs { &[kind, DataKind::Logs][..] } else { &[kind] };

        if kind == DataKind::Outputs {
            // An overlay may be mounted in the folder.
            muster_files::release_copy(self.data(), &muster_model::Uid(name.to_owned()))?;
        }

        let mut taken = Vec::new();
        for part in parts {
            let parent = match open_directory(CWD, &self.parent(*part, &data.namespace)?) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                parent => parent?,
            };
            taken.extend(self.trash(kind).take(&path_in(&parent, name))?);
        }
        if kind == DataKind::Outputs {
            // Only a node that isolates users has one.
            let _ = fs::remove_file(self.account_of(name));
        }
        if kind == DataKind::Claim {
            let claims = self.claims_of(&data.namespace)?;
            let lists = self.data().join(GATHERED_CLAIMS_DIR);
            // Only a further directory of a claim has one.
            let _ = fs::remove_file(lists.join(claims.file_name().unwrap_or_default()).join(name));
        }
        Ok(taken)
    }
}

fn kind_of(name: &str) -> io::Result<DataKind> {
    DataKind::named(name).ok_or_else(|| io::Error::other(format!("{name:?} is no kind of data")))
}

/// Whether a name is one visible component of a path.
fn is_plain(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    !name.is_empty() && !name.starts_with('.') && name.chars().all(is_allowed)
}

fn checked(name: &str) -> io::Result<&str> {
    if is_plain(name) { Ok(name) } else { Err(io::Error::other(format!("{name:?} is no name"))) }
}

/// Returns the path of an entry of an opened directory.
fn path_in(directory: &File, name: &str) -> PathBuf {
    use std::os::fd::AsRawFd as _;
    PathBuf::from(format!("/proc/self/fd/{}/{name}", directory.as_raw_fd()))
}
