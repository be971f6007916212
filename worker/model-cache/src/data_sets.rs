//! The node's copies of data sets. All functions block.
//!
//! Each data set has a [`Store`] of its own, `NAMESPACE.NAME`, whose keys are the digests of its
//! versions. Only these share files, so a digest gives no access to the files of another data set.
//! An entry has, besides those of a model:
//!
//! ```text
//! index      the list of its files
//! sizes      their number and size
//! kept       present if it must not be evicted
//! uploaded   present from an upload until the coordinator knows the version
//! unknown    present while the coordinator knows no such version; its time is when that began
//! ```

mod incoming;
mod upkeep;

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use muster_blobs::Digest;
use muster_disk::human_size;
use muster_folders::sets::{self, Access, Index, Parts};
use muster_model::{Namespace, is_dns1035_label};
use muster_proto::v1::DataSetId;
use serde::{Deserialize, Serialize};

pub use self::incoming::{Incoming, Reservation, Reserved};
use crate::store::{CacheLock, FILES_DIR, Store};

const INDEX_FILE: &str = "index";
const SIZES_FILE: &str = "sizes";
const KEPT_FILE: &str = "kept";
const UNKNOWN_FILE: &str = "unknown";
const UPLOADED_FILE: &str = "uploaded";

/// Why a copy cannot be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the request names no version of a data set")]
    InvalidId,
    #[error("the node has no copy of it")]
    NoCopy,
    #[error(
        "it needs {}, and the node's disk has room for {}; remove versions with `muster data rm`, \
         or keep data of this size on shared storage, and mount it with `--volume /PATH:/data:ro`",
        human_size(*.needed),
        human_size(*.spare)
    )]
    NoRoom { needed: u64, spare: u64 },
    #[error(transparent)]
    Files(#[from] sets::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// A handle to the copies in a directory, which is created on first use.
#[derive(Debug, Clone)]
pub struct DataSetStore {
    root: PathBuf,
}

/// The place of one version, which the node need not have.
#[derive(Debug, Clone)]
pub struct Slot {
    all: DataSetStore,
    store: Store,
    id: DataSetId,
    pub digest: Digest,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Sizes {
    files: u64,
    bytes: u64,
    /// The part of `bytes` that it did not share with other versions when it arrived.
    own_bytes: u64,
}

impl DataSetStore {
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// # Errors
    /// If the id is malformed.
    pub fn slot(&self, id: &DataSetId) -> Result<Slot, Error> {
        if Namespace::new(&*id.namespace).is_err() || !is_dns1035_label(&id.name) {
            return Err(Error::InvalidId);
        }
        let digest = id.digest.parse().or(Err(Error::InvalidId))?;
        let store = Store::new(self.root.join(format!("{}.{}", id.namespace, id.name)));
        Ok(Slot { all: self.clone(), store, id: id.clone(), digest })
    }

    /// Returns the complete and partial copies of one data set, or of all.
    fn slots(&self, only: Option<&DataSetId>) -> io::Result<Vec<Slot>> {
        let mut slots = Vec::new();
        for set in muster_disk::entries(&self.root)? {
            let title = set.file_name().to_string_lossy().into_owned();
            let Some((namespace, name)) = title.split_once('.') else { continue };
            if only.is_some_and(|id| id.namespace != namespace || id.name != name) {
                continue;
            }

            for part in ["entries", "partial"] {
                for entry in muster_disk::entries(&set.path().join(part))? {
                    let digest = format!("sha256:{}", entry.file_name().display());
                    let id = DataSetId { namespace: namespace.into(), name: name.into(), digest };
                    slots.extend(self.slot(&id));
                }
            }
        }
        Ok(slots)
    }
}

impl Slot {
    fn entry(&self) -> PathBuf {
        self.store.entry(self.digest)
    }

    fn partial(&self) -> PathBuf {
        self.store.path("partial").join(self.digest.digits())
    }

    /// Returns `None` unless the copy is complete.
    fn sizes(&self) -> io::Result<Option<Sizes>> {
        let json = muster_disk::read_optional(&self.entry().join(SIZES_FILE))?;
        Ok(json.map(|json| serde_json::from_slice(&json)).transpose()?)
    }

    fn index(&self) -> Result<Index, Error> {
        Ok(Index::decode(fs::read(self.entry().join(INDEX_FILE))?, self.digest)?)
    }

    /// Returns the copy if it is complete.
    pub fn lease(&self) -> Option<CacheLock> {
        self.store.lease(self.digest)
    }

    /// Keeps a leased copy as long as the directory `replica` exists.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn register(&self, replica: &Path) -> io::Result<()> {
        self.store.register(self.digest, replica)
    }

    /// Makes the directories of a leased copy read-only like its files, in place of a mount.
    ///
    /// # Errors
    /// If the store cannot be written.
    pub fn write_protect(&self) -> Result<(), Error> {
        let root = self.entry().join(FILES_DIR);
        if !root.metadata()?.permissions().readonly() {
            for directory in self.index()?.directories().chain([PathBuf::new()]) {
                fs::set_permissions(root.join(directory), Permissions::from_mode(0o555))?;
            }
        }
        Ok(())
    }

    /// Writes some parts of the files, or without any selection the index.
    ///
    /// # Errors
    /// If the copy is missing or damaged. A damaged one becomes partial, so that it gets repaired.
    pub fn send(&self, parts: Option<&Parts>, mut output: impl Write) -> Result<(), Error> {
        let lease = self.lease().ok_or(Error::NoCopy)?;
        let sent = self.index().and_then(|index| match parts {
            Some(parts) => Ok(sets::send(&index, &lease.files, Access::ReadOnly, parts, output)?),
            None => Ok(output.write_all(index.encoded()).and_then(|()| output.flush())?),
        });

        if let Err(Error::Files(sets::Error::Changed(_) | sets::Error::DamagedIndex)) = sent {
            muster_disk::create_private_dir(&self.store.path("partial"))?;
            fs::rename(self.entry(), self.partial())?;
        }
        sent
    }
}
