//! Backups: the whole state in one file, from which a new single-member cluster can be created.

mod agents;
mod encryption;
mod format;
mod founding;
mod known_runs;
mod old_members;
mod recover;
mod schedule;
mod source;
mod storage;
mod summary;
mod versions;

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use muster_consensus::{Index as LogIndex, Position, Term};
use muster_driver::{Clock, DiskError, Key, KeyError, Keyring};
use muster_folders::Store;
use muster_model::Timestamp;
use muster_state::{Body, Command, Encryption, Index, Policy, Restore, State, decide};
use thiserror::Error as ThisError;

use self::format::Header;
use self::source::Backup;
use self::versions::Versions;
use crate::caches::FOLDERS_DIRECTORY;
use crate::folders::{self, FolderUsers};

pub(crate) use agents::{check_epoch, skip_used_accounts};
pub use encryption::{BackupEncryptor, BackupKey, BackupKeyError};
pub use format::Damage;
pub(crate) use format::encode_chunks;
pub use founding::FormerMember;
pub(crate) use known_runs::KnownRuns;
pub use recover::{Error as RecoverError, recover};
pub(crate) use recover::{finish_interrupted as finish_interrupted_recovery, replaced_files};
pub(crate) use schedule::BackupMetrics;
pub use schedule::BackupSchedule;
pub use storage::UrlError;
pub(crate) use storage::{Storage, is_backup_name};
pub use summary::Restored;

/// More than the number of members that are expected to have joined since a backup.
const MEMBER_GAP: u64 = 100;

/// Why a backup cannot be restored.
#[derive(Debug, ThisError)]
pub enum Error {
    /// A file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// The path or the URL of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The URL of a bucket is invalid.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The file is not a backup, or is incomplete or corrupt.
    #[error("{path} {what}; nothing was restored, so {}", .what.advice())]
    Damaged {
        /// The path or the URL of the file.
        path: PathBuf,
        /// The kind of corruption.
        what: Damage,
    },
    /// The path is the data directory of a member.
    #[error(
        "{0} is a member's data directory; name a backup file, or rebuild the cluster from it with \
         `muster recover --data-dir {0}`"
    )]
    DataDirectory(PathBuf),
    /// The folder has no scheduled backups.
    #[error("{0} holds no scheduled backups; name the --backup-dir of a member, or a .backup file")]
    NoBackups(PathBuf),
    /// The folder has the backups of several clusters.
    #[error("{path} holds the backups of several clusters; name one of {}", .newest.join(", "))]
    SeveralClusters {
        /// The path or the URL of the folder.
        path: PathBuf,
        /// The newest backup of each cluster.
        newest: Vec<String>,
    },
    /// The directory is in use.
    #[error("{0} already belongs to a member; restore into an empty --data-dir")]
    InUse(PathBuf),
    /// The cluster has lost members, but others are running.
    #[error(
        "the cluster still has {0}, and a restore would discard its changes since the backup. \
         Replace a lost member with `muster members remove`, or a lost majority with `muster \
         recover`. To restore anyway, stop all members first, or add --force"
    )]
    MembersRunning(String),
    /// The directory cannot be written.
    #[error("{0}")]
    Store(String),
}

/// The options of [`restore`].
#[derive(Debug, Clone, Copy, Default)]
pub struct RestoreOptions<'k> {
    /// An epoch that the new one must exceed, whatever the clock says.
    pub after_epoch: u64,
    /// Whether to restore although some members of the cluster still respond.
    pub force: bool,
    /// The key of an encrypted backup.
    pub key: Option<&'k BackupKey>,
}

/// Creates the data directory of a single-member cluster from a backup, or from the newest one in a
/// folder or a bucket. Other members must join it as new members. Agents of the old cluster
/// recognize the restored one.
///
/// # Errors
/// See [`Error`]. After an error the directory holds no new state.
pub async fn restore(
    place: &Path,
    data: &Path,
    options: RestoreOptions<'_>,
) -> Result<Restored, Error> {
    let Backup { path, storage, header, mut state, highest_epoch } =
        source::read(place, options.key).await?;
    state.migrate();
    let data_error = |source| Error::File { path: data.to_owned(), source };

    let dir = data.join("coordinator");
    recover::finish_interrupted(data).map_err(data_error)?;
    if muster_driver::is_member(&dir) || dir.join("log").exists() {
        return Err(Error::InUse(dir));
    }

    let mut running_members = Vec::new();
    if !options.force {
        let running = old_members::running(data, &header.cluster, &state).await;
        running_members = running.map_err(data_error)?;
    }
    // At the address of a lost member, the restored one would stop those that are left. If none is
    // lost, this is a rehearsal or the preparation of a move.
    if (1..state.tables().members.len()).contains(&running_members.len()) {
        return Err(Error::MembersRunning(running_members.join(" and ")));
    }

    muster_disk::create_private_dir(data).map_err(data_error)?;
    // Until the member exists, an interrupted restore can be repeated.
    let versions = Versions { storage, cluster: header.cluster.clone(), key: options.key.cloned() };
    let unreadable_versions = load_versions(&versions, &state, data).await?;

    encrypt_secrets(&mut state, data).map_err(|error| Error::Store(error.to_string()))?;
    let after_epoch = options.after_epoch.max(highest_epoch);
    let member = create_member(&dir, &header, &mut state, after_epoch).map_err(|error| {
        // An incomplete log would block the next attempt.
        let _ = std::fs::remove_dir_all(dir.join("log"));
        Error::Store(error.to_string())
    })?;
    let restored = Restored::new(header, &state, member, data);
    let unreadable = state.unreadable_secrets();
    let unreadable_secrets =
        unreadable.map(|(key, _)| format!("{}/{}", key.namespace, key.name)).collect();
    Ok(Restored {
        source: Some(path),
        running_members,
        unreadable_secrets,
        unreadable_versions,
        ..restored
    })
}

/// Brings back the model versions and the code that the backup holds. Returns the errors of
/// versions that cannot be read, which must not keep the cluster down.
async fn load_versions(
    versions: &Versions,
    state: &State,
    data: &Path,
) -> Result<Vec<String>, Error> {
    let mut errors = Vec::new();
    let digests: HashSet<_> = folders::of_models(state).collect();
    let code = folders::kept_code::of_runs(state);
    if digests.is_empty() && code.is_empty() {
        return Ok(errors);
    }

    let path = data.join(FOLDERS_DIRECTORY);
    let store = Store::open(&path).map_err(|error| Error::Store(error.to_string()))?;
    for digest in digests {
        match versions.load(&store, digest).await {
            Ok(()) | Err(versions::Error::NotInBackup) => {}
            Err(versions::Error::Store(error)) => return Err(Error::Store(error.to_string())),
            Err(error) => {
                let names = FolderUsers::of(state, &HashSet::from([digest])).versions;
                errors.extend(names.iter().map(|name| format!("{name} ({error})")));
            }
        }
    }
    // The summary names the runs whose code is still missing.
    if let Err(versions::Error::Store(error)) = versions.load_code(&store, code).await {
        return Err(Error::Store(error.to_string()));
    }
    muster_disk::sync_file_system(&path).map_err(|source| Error::File { path, source })?;
    errors.sort();
    Ok(errors)
}

/// Encrypts the Secrets of a backup with a new key, if its cluster had them encrypted. The member
/// moves the key to its `--encryption-key-dir` when it starts.
fn encrypt_secrets(state: &mut State, data: &Path) -> Result<(), KeyError> {
    let key = Key::generate();
    let mut keyring = Keyring::default();
    keyring.insert(key.clone());

    let encryption = Encryption::initial(key.id(), Clock.now());
    if let Some(encrypted) = state.encrypted_with(keyring.to_keys(), encryption) {
        crate::encryption::default_directory(data).store(&key)?;
        *state = encrypted;
    }
    Ok(())
}

/// Creates the files of a member that continues from `state` alone, and returns its id.
fn create_member(
    dir: &Path,
    header: &Header,
    state: &mut State,
    after_epoch: u64,
) -> Result<u64, DiskError> {
    let body = Body::Restore(Restore { taken: Timestamp(header.taken_ms), after_epoch });
    let command = Command { request: None, at: Clock.now(), body };
    let changes = decide(state, &Policy::default(), &command).changes;
    let at = Position::new(LogIndex(header.index + 1), Term(header.term));
    state.apply(Index(at.index.0), &changes);

    let member = new_member_id(state);
    muster_driver::create_from_state(dir, &header.cluster, member, at, state)?;
    Ok(member)
}

/// Returns an id that no old member had, so that none of their Raft messages is taken for its own.
fn new_member_id(state: &State) -> u64 {
    (state.meta().last_member.0 / MEMBER_GAP + 1) * MEMBER_GAP + 1
}

#[cfg(test)]
mod tests {
    use muster_model::MemberId;
    use muster_state::{AnnounceMember, Revoke};

    use super::storage::BackupName;
    use super::*;

    pub(super) fn state() -> State {
        let announce = AnnounceMember {
            id: MemberId(1),
            address: "a:1".into(),
            version: env!("CARGO_PKG_VERSION").into(),
        };
        let revoke = Revoke { subject: "user/ada".into(), clock: Timestamp(1) };

        let mut state = State::new();
        for (index, body) in [(6, Body::AnnounceMember(announce)), (7, Body::Revoke(revoke))] {
            let command = Command { request: None, at: Timestamp(1), body };
            let decision = decide(&state, &Policy::default(), &command);
            state.apply(Index(index), &decision.changes);
        }
        state
    }

    fn write_backup(folder: &Path, cluster: &str, epoch: u64) -> PathBuf {
        let name = BackupName { cluster: cluster.to_owned(), epoch, index: 7, member: 1 };
        let file = folder.join(name.to_string());
        let bytes: Vec<u8> = encode_chunks(&state(), cluster, 3).flatten().collect();
        std::fs::write(&file, bytes).unwrap();
        file
    }

    #[tokio::test]
    async fn a_damaged_backup_creates_nothing_and_no_backup_is_restored_over_a_member() {
        let folder = tempfile::tempdir().unwrap();
        let cluster = uuid::Uuid::new_v4().to_string();
        let file = write_backup(folder.path(), &cluster, 0);
        let data = folder.path().join("data");
        let options = RestoreOptions::default();

        let truncated = folder.path().join("truncated");
        std::fs::write(&truncated, &std::fs::read(&file).unwrap()[..300]).unwrap();
        assert!(matches!(restore(&truncated, &data, options).await, Err(Error::Damaged { .. })));
        assert!(!data.exists());

        let restored = restore(&file, &data, options).await.unwrap();
        assert_eq!((restored.cluster, restored.index), (cluster, 7));
        assert!(matches!(restore(&file, &data, options).await, Err(Error::InUse(_))));
    }

    #[tokio::test]
    async fn a_folder_gives_its_newest_backup_and_an_epoch_after_all_of_them() {
        let folder = tempfile::tempdir().unwrap();
        let restore_into = async |place: &Path, data: &str| {
            restore(place, &folder.path().join(data), RestoreOptions::default()).await
        };
        assert!(matches!(restore_into(folder.path(), "a").await, Err(Error::NoBackups(_))));

        let cluster = uuid::Uuid::new_v4().to_string();
        let far_ahead = 2 * Clock.now().0;
        let older = write_backup(folder.path(), &cluster, 0);
        let newer = write_backup(folder.path(), &cluster, far_ahead);
        assert_eq!(restore_into(folder.path(), "a").await.unwrap().source, Some(newer));
        assert!(restore_into(&older, "b").await.unwrap().epoch > far_ahead);

        write_backup(folder.path(), &uuid::Uuid::new_v4().to_string(), 0);
        let refused = restore_into(folder.path(), "c").await;
        assert!(matches!(refused, Err(Error::SeveralClusters { .. })));
    }
}
