//! A node's copy of a job's folder or of one of its claims, and the agent's records about it.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::Digest;
use muster_disk::{Durability, optional, write_atomic_private};
use muster_folders::outputs::CopyRecords;
use muster_folders::{List, tree};
use muster_model::{Fence, Uid};
use muster_outputs::versions::{Absorbed, History, Versions};
use muster_privileges::{Account, Confinement, access_files};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use super::files;
use super::moved::moved_list;
use super::written_claims::{ClaimDirectory, Record};
use crate::folder::NAME_FILE;
use crate::rights;
use crate::shared::Shared;

pub(super) const STARTS_FILE: &str = "starts.json";
pub(super) const ABSORBED_FILE: &str = "absorbed.json";
pub(super) const MERGED_FILE: &str = "merged.json";
pub(super) const SUPERSEDED_FILE: &str = "superseded.json";

/// How far the starts of a job on this node have come.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Starts {
    /// The latest start for which the folder that was sent is in place.
    pub(super) unpacked: Option<Fence>,
    /// The latest start for which the copy has become ready.
    pub(super) last: Option<Start>,
}

impl Starts {
    pub(super) fn last_fence(&self) -> Option<Fence> {
        self.last.as_ref().map(|start| start.fence)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) fence: Fence,
    /// The node's name. The outputs of a finished job can be moved to another node.
    pub(super) node: String,
    /// The names of the gang's nodes.
    pub(super) nodes: Vec<String>,
    pub(super) is_merged: bool,
    /// The other nodes of this start whose outputs were moved into this copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) taken_over: Vec<String>,
}

/// What a node knows about its copy.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub(super) last: Option<Start>,
    /// The name of the folder that was sent.
    pub(super) sent: String,
    pub(super) versions: Versions,
    /// The [fingerprints](List::fingerprint) of the sent files that `versions` replace.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) originals: BTreeSet<String>,
    /// Says which files are left out of `versions` because they are unreadable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) warning: Option<String>,
    #[serde(default, skip_serializing_if = "Absorbed::is_empty")]
    pub(super) absorbed: Absorbed,
    /// See [`FolderCopy::is_moved_claim`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_moved_claim: bool,
    /// Whether these are the earlier files of a claim's own node, which count on all others.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_main: bool,
}

/// A copy. All methods but [`FolderCopy::blocking`] block.
#[derive(Debug)]
pub(super) struct FolderCopy {
    pub(super) shared: Arc<Shared>,
    pub(super) job: Uid,
    /// The name of the copy in [`FolderCopy::root`].
    pub(super) name: PathBuf,
    /// The account that owns the files, unless the agent's user does.
    pub(super) account: Option<Account>,
    /// Present if the copy is the node's directory of a claim. That is then the root.
    pub(super) claim: Option<ClaimDirectory>,
    /// Keeps other replicas out until the last thread has stopped changing the copy.
    pub(super) _lock: Option<OwnedMutexGuard<()>>,
}

impl FolderCopy {
    /// Opens a copy for reading, as the account that last used it.
    pub(super) fn open(shared: &Arc<Shared>, job: Uid, name: PathBuf) -> Self {
        let account = shared.config.isolates_users.then(|| {
            rights::recorded_account(&shared.data, &job).unwrap_or_else(Account::anonymous)
        });
        let account = account.filter(|account| account.uid != 0);
        Self { shared: Arc::clone(shared), job, name, account, claim: None, _lock: None }
    }

    pub(super) fn of_claim(shared: &Arc<Shared>, job: Uid, claim: ClaimDirectory) -> Self {
        let shared = Arc::clone(shared);
        let account = claim.owner.clone();
        Self { shared, job, name: PathBuf::new(), account, claim: Some(claim), _lock: None }
    }

    /// Opens the directory of a claim for reading. Returns `None` if the job has not used it.
    pub(super) fn open_claim(
        shared: &Arc<Shared>,
        job: Uid,
        claim: &str,
    ) -> io::Result<Option<Self>> {
        let record = Record::read(&shared.data.claim_merges_of(&job).join(claim))?;
        Ok(record.map(|record| Self::of_claim(shared, job, record.claim)))
    }

    /// Runs `work` on a thread that may block.
    pub(super) async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let copy = Arc::clone(self);
        tokio::task::spawn_blocking(move || work(&copy)).await?
    }

    /// Runs `work` on the root, with the job's rights.
    pub(super) fn as_job<T: Send>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send,
    ) -> io::Result<T> {
        if let Some(claim) = &self.claim {
            return claim.access(&[], work);
        }
        let rights: Option<Confinement> = self
            .account
            .clone()
            .map(|account| rights::file_rights(&self.shared.data, &self.job, account));
        let root = self.root();
        access_files(rights.as_ref(), || work(&root))?
    }

    /// The directory that holds the copy, and what the job has written next to it.
    pub(super) fn root(&self) -> PathBuf {
        let claim = self.claim.as_ref();
        claim.map_or_else(|| self.shared.data.copies_of(&self.job), ClaimDirectory::path)
    }

    /// The directory with the records, which the job cannot reach.
    pub(super) fn records(&self) -> PathBuf {
        match &self.claim {
            Some(claim) => self.shared.data.claim_merges_of(&self.job).join(&claim.name),
            None => self.shared.data.folder_of(&self.job),
        }
    }

    pub(super) fn starts(&self) -> io::Result<Starts> {
        read_record(&self.records().join(STARTS_FILE))
    }

    pub(super) fn merged(&self) -> io::Result<Versions> {
        read_record(&self.records().join(MERGED_FILE))
    }

    pub(super) fn absorbed(&self) -> io::Result<Absorbed> {
        read_record(&self.records().join(ABSORBED_FILE))
    }

    pub(super) fn write_absorbed(&self, absorbed: &Absorbed) -> io::Result<()> {
        write_record(&self.records().join(ABSORBED_FILE), absorbed)
    }

    pub(super) fn write_starts(&self, starts: &Starts) -> io::Result<()> {
        write_record(&self.records().join(STARTS_FILE), starts)
    }

    pub(super) fn write_merged(&self, merged: &Versions) -> io::Result<()> {
        write_record(&self.records().join(MERGED_FILE), merged)
    }

    pub(super) fn exists(&self) -> bool {
        match &self.claim {
            Some(claim) => claim.path().exists(),
            None => self.records().join(NAME_FILE).exists(),
        }
    }

    pub(super) fn sent_files(&self, folder: &str) -> Option<List> {
        self.shared.sources.sent_files(folder).or_else(|| moved_list(&self.records(), folder))
    }

    fn sent_name(&self) -> io::Result<String> {
        fs::read_to_string(self.records().join(NAME_FILE))
    }

    pub(super) fn read_records(&self) -> io::Result<CopyRecords> {
        read_records(&self.shared, &self.records(), &self.name)
    }

    /// Whether this is the main directory of a claim, and has come here since the job's `last`
    /// start on this node.
    pub(super) fn is_moved_claim(&self, last: Option<&Start>) -> bool {
        last.is_none() && self.claim.as_ref().is_some_and(|claim| claim.is_main)
    }

    /// Searches the copy for what the job has changed.
    pub(super) fn inventory(&self) -> io::Result<Inventory> {
        let last = self.starts()?.last;
        let node = &self.shared.config.node_name;
        if let Some(claim) = &self.claim {
            let last_start = last.as_ref().map(|start| start.fence);
            let history = History { merged: self.merged()?, last_start, node: node.clone() };
            let (versions, unreadable) = claim.scan(&self.records(), history)?;
            let warning = unreadable_warning(node, &unreadable);
            let is_moved_claim = self.is_moved_claim(last.as_ref());
            return Ok(Inventory {
                last,
                versions,
                warning,
                is_moved_claim,
                ..Inventory::default()
            });
        }

        let records = self.read_records()?;
        let (versions, unreadable) = self.as_job(|root| files::scan(root, &records))?;
        let warning = unreadable_warning(node, &unreadable);

        let original = |path: &PathBuf| {
            let inside = path.strip_prefix(&self.name).ok()?;
            Some(records.sent.as_ref()?.fingerprint(inside)?.to_string())
        };
        Ok(Inventory {
            originals: versions.0.keys().filter_map(original).collect(),
            last,
            sent: self.sent_name()?,
            versions,
            warning,
            absorbed: records.absorbed,
            ..Inventory::default()
        })
    }

    /// Returns the SHA-256 of each file.
    pub(super) fn digests(&self, paths: &[OsString]) -> io::Result<Vec<String>> {
        self.as_job(|root| {
            let root = fs::File::open(root)?;
            let mut digests = Vec::new();
            for path in paths {
                let file = tree::open_file(root.as_fd(), Path::new(path))?;
                digests.push(Digest::of_reader(file)?.to_string());
            }
            Ok(digests)
        })
    }
}

fn unreadable_warning(node: &str, unreadable: &[PathBuf]) -> Option<String> {
    Some(format!(
        "files that the job cannot read on node {node} are not copied to its other nodes ({} in \
         all, such as {}); change their modes if the ranks need them",
        unreadable.len(),
        unreadable.iter().min()?.display()
    ))
}

/// Reads the records in the directory of a job whose copy is called `name`.
pub(super) fn read_records(
    shared: &Shared,
    directory: &Path,
    name: &Path,
) -> io::Result<CopyRecords> {
    let starts_file = directory.join(STARTS_FILE);
    let verified = fs::metadata(&starts_file).and_then(|file| file.modified());
    let history = History {
        merged: read_record(&directory.join(MERGED_FILE))?,
        last_start: read_record::<Starts>(&starts_file)?.last_fence(),
        node: shared.config.node_name.clone(),
    };
    let folder = fs::read_to_string(directory.join(NAME_FILE))?;
    Ok(CopyRecords {
        name: name.to_owned(),
        sent: shared.sources.sent_files(&folder).or_else(|| moved_list(directory, &folder)),
        history,
        verified: optional(&starts_file, verified)?,
        absorbed: read_record(&directory.join(ABSORBED_FILE))?,
        superseded: read_record(&directory.join(SUPERSEDED_FILE))?,
    })
}

/// Syncs the record, because the age of the node's files is unknown without it.
pub(super) fn write_record(path: &Path, record: &impl Serialize) -> io::Result<()> {
    write_atomic_private(path, &serde_json::to_vec(record)?, Durability::Synced)
}

/// Returns the default if the record has never been written.
pub(super) fn read_record<T: DeserializeOwned + Default>(path: &Path) -> io::Result<T> {
    let json = match fs::read(path) {
        Ok(json) => json,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(T::default()),
        Err(error) => return Err(error),
    };

    serde_json::from_slice(&json).map_err(|error| {
        let message = format!(
            "{} is damaged ({error}), so it is unknown which node has the latest files; check \
             this node's disk, and delete the record to go on without it",
            path.display()
        );
        io::Error::new(ErrorKind::InvalidData, message)
    })
}

#[cfg(test)]
mod tests {
    use muster_model::{Attempt, Generation};

    use super::*;

    #[test]
    fn a_damaged_record_is_an_error_and_a_missing_one_is_empty() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(STARTS_FILE);
        assert_eq!(read_record::<Starts>(&path).unwrap().unpacked, None);

        let unpacked = Some(Fence { attempt: Attempt(1), generation: Generation(2) });
        write_record(&path, &Starts { unpacked, last: None }).unwrap();
        assert_eq!(read_record::<Starts>(&path).unwrap().unpacked, unpacked);

        let json = fs::read(&path).unwrap();
        for length in [0, json.len() / 2] {
            fs::write(&path, &json[..length]).unwrap();
            let error = read_record::<Starts>(&path).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData);
        }
    }
}
