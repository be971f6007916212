//! Reads checkpoint folders without their jobs. See docs/reference/training/protocol.md for their
//! layout.
//!
//! A folder has its final name only once it is committed. It may also have a description.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use muster_model::{CheckpointId, NAMESPACE_IDS};
use nix::unistd::{Uid, User, geteuid};
use serde::Deserialize;

use super::{Skipped, Warn};

const DESCRIPTION: &str = ".muster/description.json";
/// The length of the part of a job's UID that is in the name of its folder.
const UID_DIGITS: usize = 8;

/// Why a checkpoint cannot be resumed from.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("cannot read {path}: {source}")]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{path} is incomplete: {reason}")]
    Incomplete { path: PathBuf, reason: String },
    #[error("{path} belongs to {owner}; to start from it, copy it and name the copy")]
    Foreign { path: PathBuf, owner: String },
}

/// What a checkpoint says about the job that wrote it.
#[derive(Debug, Clone, Deserialize)]
pub struct Description {
    pub job: String,
    pub kind: String,
    pub namespace: String,
    pub uid: String,
    pub shards: u32,
    /// The value of `OMP_NUM_THREADS`, if it was recorded.
    pub threads: Option<String>,
    written: f64,
    pub training: DescribedTraining,
    /// Missing on Kubernetes, and for a very long command.
    pub run: Option<DescribedRun>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct DescribedTraining {
    pub number: u32,
}

/// The command and the variables of the job's manifest.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DescribedRun {
    /// Without the values of options that look like credentials.
    pub command: Vec<String>,
    pub command_digest: String,
    /// The digests of the values; `None` for one that came from elsewhere, such as a Secret.
    pub variables: BTreeMap<String, Option<String>>,
}

/// An entry of the manifest of a shard.
#[derive(Debug, Deserialize)]
pub struct File {
    pub name: PathBuf,
    pub size: u64,
    pub sha256: String,
}

/// A committed checkpoint on this machine.
#[derive(Debug, Clone)]
pub struct SavedCheckpoint {
    pub path: PathBuf,
    pub id: CheckpointId,
    pub description: Option<Description>,
    /// In seconds since the epoch.
    pub written: f64,
    owner: u32,
    /// Why its own description cannot be read. It still belongs to its run, but cannot be used.
    pub damage: Option<String>,
}

impl SavedCheckpoint {
    /// Returns `None` if the path is not that of a committed checkpoint.
    pub fn open(path: &Path) -> Result<Option<Self>, Unusable> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(id) = CheckpointId::of_folder(&name) else { return Ok(None) };
        let metadata = fs::metadata(path).map_err(unreadable(path))?;

        let file = path.join(DESCRIPTION);
        let read = muster_disk::parse_optional(&file, |bytes| serde_json::from_slice(bytes));
        let damage = read.as_ref().err().map(ToString::to_string);
        let description: Option<Description> = read.ok().flatten();

        // The times of files change when they are copied.
        let written = description.as_ref().map_or(metadata.mtime() as f64, |known| known.written);
        Ok(Some(Self {
            path: path.to_owned(),
            id,
            description,
            written,
            owner: metadata.uid(),
            damage,
        }))
    }

    /// Whether a folder has the manifest of a first shard, whatever its name.
    pub(super) fn has_manifest(path: &Path) -> bool {
        path.join(".muster/0.json").is_file()
    }

    /// Returns the checkpoints in the folder of a training, the newest first.
    pub fn all_in(folder: &Path) -> Result<Vec<Self>, Unusable> {
        let mut checkpoints = Vec::new();
        for path in subfolders(folder)? {
            checkpoints.extend(Self::open(&path)?);
        }
        checkpoints.sort_by_key(|checkpoint| std::cmp::Reverse(checkpoint.id));

        // All checkpoints in a folder are of the same job and training.
        let description = checkpoints.iter().find_map(|checkpoint| checkpoint.description.clone());
        for damaged in checkpoints.iter_mut().filter(|checkpoint| checkpoint.damage.is_some()) {
            damaged.description.clone_from(&description);
        }
        Ok(checkpoints)
    }

    /// The folder of its training.
    pub fn folder(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Returns the name of the job that wrote it, and the start of that job's UID.
    pub fn job(&self) -> Option<(&str, &str)> {
        if let Some(Description { job, uid, .. }) = &self.description {
            return Some((job, uid.get(..UID_DIGITS)?));
        }
        let (job, uid) = self.folder().file_name()?.to_str()?.rsplit_once('-')?;
        (uid.len() == UID_DIGITS).then_some((job, uid))
    }

    pub fn training_number(&self) -> u32 {
        self.description.as_ref().map_or(1, |description| description.training.number)
    }

    /// Whether the program has pinned it under this name. Of several, the newest has the pin.
    pub(super) fn has_pin(&self, name: &str) -> bool {
        self.path.join(format!(".muster/pins/{name}.pin")).exists()
    }

    /// Refuses the files of another user. Jobs may run as root, or as the account of a namespace.
    pub fn check_owner(&self, namespace: &str) -> Result<(), Unusable> {
        let other_namespace = self.description.as_ref().map(|description| &description.namespace);
        let other_namespace = other_namespace.filter(|other| *other != namespace);
        let is_account_of_jobs = self.owner == 0 || NAMESPACE_IDS.contains(&self.owner);

        let owner = match other_namespace {
            _ if self.owner == geteuid().as_raw() => return Ok(()),
            None if is_account_of_jobs => return Ok(()),
            Some(other) if is_account_of_jobs => format!("a job of the namespace {other}"),
            _ => match User::from_uid(Uid::from_raw(self.owner)) {
                Ok(Some(user)) => format!("the user {}", user.name),
                _ => format!("the user with the uid {}", self.owner),
            },
        };
        Err(Unusable::Foreign { path: self.path.clone(), owner })
    }

    /// Returns the relative paths of its files, and checks their sizes. The ranks check their
    /// contents.
    pub fn files(&self) -> Result<Vec<PathBuf>, Unusable> {
        let incomplete = |reason| Unusable::Incomplete { path: self.path.clone(), reason };
        if let Some(damage) = &self.damage {
            return Err(incomplete(damage.clone()));
        }

        let manifest_of = |shard: u32| PathBuf::from(format!(".muster/{shard}.json"));
        let mut paths = Vec::new();
        let shards = if let Some(description) = &self.description {
            paths.push(DESCRIPTION.into());
            description.shards
        } else {
            let names = muster_disk::entries(&self.path.join(".muster"))
                .map_err(|error| incomplete(error.to_string()))?
                .into_iter();
            let number = |entry: fs::DirEntry| -> Option<u32> {
                entry.file_name().to_str()?.strip_suffix(".json")?.parse().ok()
            };
            names.filter_map(number).max().unwrap_or(0).saturating_add(1)
        };

        for shard in 0..shards {
            let manifest = manifest_of(shard);
            let listed = fs::read(self.path.join(&manifest))
                .and_then(|bytes| Ok(serde_json::from_slice::<Vec<File>>(&bytes)?))
                .map_err(|error| incomplete(format!("{}: {error}", manifest.display())))?;
            paths.push(manifest);

            for File { name, size, .. } in listed {
                let is_inside = name.components().all(|part| matches!(part, Component::Normal(_)));
                let found = fs::metadata(self.path.join(&name));
                if !is_inside || !found.is_ok_and(|found| found.len() == size) {
                    let name = name.display();
                    return Err(incomplete(format!("{name} is missing, or has another size")));
                }
                paths.push(name);
            }
        }
        Ok(paths)
    }
}

/// Lists the folders in a folder, without links.
pub fn subfolders(folder: &Path) -> Result<Vec<PathBuf>, Unusable> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(folder).map_err(unreadable(folder))? {
        let entry = entry.map_err(unreadable(folder))?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            folders.push(entry.path());
        }
    }
    folders.sort();
    Ok(folders)
}

/// Returns what a search has found in a folder that may be gone. An unreadable folder may be
/// anybody's, so it is named, but does not end the search.
pub fn found_or_warn<T>(found: Result<Vec<T>, Unusable>, warn: Warn<'_>) -> Vec<T> {
    match found {
        Ok(found) => found,
        Err(Unusable::Unreadable { source, .. })
            if matches!(source.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
        {
            Vec::new()
        }
        Err(error) => {
            warn(Skipped::Folder(error));
            Vec::new()
        }
    }
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> Unusable {
    move |source| Unusable::Unreadable { path: path.to_owned(), source }
}
