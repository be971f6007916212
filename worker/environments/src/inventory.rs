//! Listing, pruning and removing the environments of a store.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use muster_disk::{Cache, Entry, Trash, assign_shared_sizes};

use crate::error::Error;
use crate::lock::BuildLock;
use crate::marker::Marker;
use crate::process::ProcessId;
use crate::recipe::EnvironmentKey;
use crate::store::EnvironmentStore;
use crate::usage::EnvironmentState;

/// A stored environment, as listed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredEnvironment {
    /// The name of its folder.
    pub name: String,
    pub path: PathBuf,
    pub key: EnvironmentKey,
    /// Such as `3.11.7`.
    pub python_version: String,
    /// The requirements as requested, not the resolved versions.
    pub requirements: Vec<String>,
    /// How many packages are installed.
    pub packages: usize,
    /// Bytes on disk. This includes files that uv linked from its cache, which are freed only when
    /// the cache removes them too.
    pub size: u64,
    pub created: SystemTime,
    pub last_used: SystemTime,
    /// The processes that are known to use it.
    pub users: Vec<ProcessId>,
    /// Whether a process holds a lease on it.
    pub held: bool,
    /// Whether modules remain to be compiled. Their bytecode is not part of `size` yet.
    pub needs_bytecode: bool,
}

impl StoredEnvironment {
    /// Returns whether it is leased or has users, which prevents its removal.
    pub fn in_use(&self) -> bool {
        self.held || !self.users.is_empty()
    }
}

/// Which unused environments to remove.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PruneRule {
    /// Those that have not been used for this time.
    UnusedFor(Duration),
    /// Every environment that is not in use.
    AllUnused,
}

/// What a prune did, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Pruned {
    /// Removed environments.
    pub removed: Vec<StoredEnvironment>,
    /// Environments that match the rule but are in use.
    pub in_use: Vec<StoredEnvironment>,
    /// The removed directories of interrupted builds and deletions.
    pub leftovers: Vec<PathBuf>,
}

impl EnvironmentStore {
    /// Returns the complete environments, most recently used first.
    pub fn list(&self) -> Result<Vec<StoredEnvironment>, Error> {
        let mut stored = Vec::new();
        for path in self.folders()? {
            match Marker::read(&path) {
                Ok(Some(marker)) => stored.push(self.describe(path, marker)?),
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "an environment is not listed"),
            }
        }
        stored.sort_by(|a, b| b.last_used.cmp(&a.last_used).then(a.name.cmp(&b.name)));
        Ok(stored)
    }

    /// Removes the unused environments that match the rule, and the leftovers of interrupted
    /// builds. With `dry_run`, only reports what would be removed.
    pub fn prune(&self, rule: PruneRule, dry_run: bool) -> Result<Pruned, Error> {
        let now = SystemTime::now();
        let mut pruned = Pruned::default();
        for stored in self.list()? {
            let matches_rule = match rule {
                PruneRule::UnusedFor(time) => {
                    now.duration_since(stored.last_used).is_ok_and(|age| age >= time)
                }
                PruneRule::AllUnused => true,
            };
            if !matches_rule {
                continue;
            }
            if stored.in_use() {
                pruned.in_use.push(stored);
            } else if dry_run || self.try_remove(&stored.path, &stored.key)? {
                pruned.removed.push(stored);
            } else {
                // It came into use after the list was made.
                pruned.in_use.push(stored);
            }
        }
        pruned.leftovers = self.clear_leftovers(dry_run)?;
        Ok(pruned)
    }

    /// Removes one environment, identified by its name, its key or a prefix of its key.
    pub fn remove(&self, name_or_key: &str) -> Result<StoredEnvironment, Error> {
        let mut candidates: Vec<StoredEnvironment> = self
            .list()?
            .into_iter()
            .filter(|stored| {
                let key = !name_or_key.is_empty() && stored.key.as_str().starts_with(name_or_key);
                key || stored.name == name_or_key
            })
            .collect();
        if candidates.len() > 1 {
            return Err(Error::Ambiguous {
                key: name_or_key.to_owned(),
                matches: candidates.into_iter().map(|stored| stored.name).collect(),
            });
        }
        let Some(stored) = candidates.pop() else {
            return Err(Error::Unknown { key: name_or_key.to_owned() });
        };
        if stored.in_use() || !self.try_remove(&stored.path, &stored.key)? {
            return Err(Error::InUse { key: stored.name, users: stored.users });
        }
        Ok(stored)
    }

    fn describe(&self, path: PathBuf, marker: Marker) -> Result<StoredEnvironment, Error> {
        let state = EnvironmentState::of(self.root(), &marker.key)?;
        let created = marker.created();
        let held = state.try_exclusive()?.is_none();
        let name = path.file_name().unwrap_or_default();
        Ok(StoredEnvironment {
            name: name.to_string_lossy().into_owned(),
            python_version: marker.interpreter.version,
            requirements: marker.recipe.requirements().to_vec(),
            packages: marker.packages.len(),
            size: marker.size,
            created,
            last_used: state.last_used().unwrap_or(created),
            users: state.users()?,
            held,
            needs_bytecode: marker.needs_bytecode,
            key: marker.key,
            path,
        })
    }

    /// Deletes an environment unless it is being built or used. Returns whether it was deleted.
    fn try_remove(&self, path: &Path, key: &EnvironmentKey) -> Result<bool, Error> {
        let state = EnvironmentState::of(self.root(), key)?;
        let Some(build) = BuildLock::try_acquire(&state.build_lock())? else {
            return Ok(false);
        };
        let Some(exclusive) = state.try_exclusive()? else {
            return Ok(false);
        };
        if !state.users()?.is_empty() {
            return Ok(false);
        }
        let discarded = trash(self.root()).take(path).map_err(Error::io("move away", path))?;
        state.clear_history();
        // The environment is out of the store now, so others need not wait for the deletion.
        drop((exclusive, build));
        if let Some(discarded) = discarded {
            discarded.delete();
        }
        Ok(true)
    }

    /// Removes abandoned builds, kills their remaining processes and empties the trash.
    pub fn clear_leftovers(&self, dry_run: bool) -> Result<Vec<PathBuf>, Error> {
        let mut cleared = Vec::new();
        for path in self.folders()? {
            let Some(key) = key_of(&path) else {
                continue;
            };
            // An unreadable folder may be a complete environment.
            if Marker::exists(&path).unwrap_or(true) {
                continue;
            }

            let state = EnvironmentState::of(self.root(), &key)?;
            let lock = state.build_lock();
            if dry_run {
                if !BuildLock::is_building(&lock)? {
                    cleared.push(path);
                }
                continue;
            }

            let Some(_lock) = BuildLock::take_over(&lock)? else {
                continue;
            };

            // The build may have finished or been removed before the lock was taken.
            if !Marker::exists(&path)? && path.exists() {
                discard(self.root(), &path)?;
                cleared.push(path);
            }
        }

        for leftover in trash(self.root()).leftovers() {
            cleared.push(leftover.path().to_owned());
            if !dry_run {
                leftover.delete();
            }
        }

        Ok(cleared)
    }

    /// Returns the directories of complete and incomplete environments.
    fn folders(&self) -> Result<Vec<PathBuf>, Error> {
        let failed = Error::io("read the folder", self.root());
        let mut folders: Vec<PathBuf> = fs::read_dir(self.root())
            .map_err(failed)?
            .flatten()
            .map(|entry| entry.path())
            .filter(|path| path.is_dir() && key_of(path).is_some())
            .collect();
        folders.sort();
        Ok(folders)
    }
}

/// A part of an environment's size.
#[derive(PartialEq, Eq, Hash)]
enum Piece {
    /// The inode of a file that uv may have linked into several environments.
    Linked(u64),
    /// All other files of the environment in a folder.
    Rest(PathBuf),
}

fn pieces(folder: PathBuf) -> Vec<(Piece, u64)> {
    let Ok(Some(Marker { size, linked, .. })) = Marker::read(&folder) else { return Vec::new() };
    let rest = (Piece::Rest(folder), size.saturating_sub(linked.values().sum()));
    linked.into_iter().map(|(inode, bytes)| (Piece::Linked(inode), bytes)).chain([rest]).collect()
}

impl Cache for EnvironmentStore {
    fn usage(&self) -> u64 {
        let folders = self.folders().unwrap_or_default();
        let distinct: HashMap<Piece, u64> = folders.into_iter().flat_map(pieces).collect();
        distinct.values().sum()
    }

    fn entries(&self) -> io::Result<Vec<Entry>> {
        let entries = self.list().map_err(io::Error::other)?.into_iter().map(|stored| Entry {
            size: stored.size,
            last_used: stored.last_used,
            is_held: stored.in_use(),
            id: stored.name,
        });
        let mut entries: Vec<Entry> = entries.collect();
        assign_shared_sizes(&mut entries, |entry| pieces(self.root().join(&entry.id)));
        Ok(entries)
    }

    fn evict(&self, ids: &[String]) -> io::Result<()> {
        for path in ids.iter().map(|name| self.root().join(name)) {
            if let Some(key) = key_of(&path) {
                self.try_remove(&path, &key).map_err(io::Error::other)?;
            }
        }
        Ok(())
    }

    fn remove_leftovers(&self) {
        match self.clear_leftovers(false) {
            Ok(cleared) if cleared.is_empty() => {}
            Ok(cleared) => tracing::info!(?cleared, "removed unfinished environments"),
            Err(error) => tracing::warn!(%error, "cannot remove unfinished environments"),
        }
    }
}

fn trash(root: &Path) -> Trash {
    Trash::new(root.join(".trash"))
}

/// Deletes a folder of the store at `root`, if it exists.
pub(crate) fn discard(root: &Path, folder: &Path) -> Result<(), Error> {
    trash(root).discard(folder).map_err(Error::io("move away", folder))
}

/// The short key at the end of a folder's name. Folders of other kinds have none.
fn key_of(path: &Path) -> Option<EnvironmentKey> {
    let (_, key) = path.file_name()?.to_str()?.rsplit_once('-')?;
    EnvironmentKey::from_short(key)
}
