//! Keeps the keys with which Secrets are encrypted, and drives their rotation.
//!
//! Every member fetches the keys that its state names from the others, and deletes former keys that
//! its files no longer need. The leader stores a new key on a majority before the log names it, and
//! then has the Secrets rewritten. See ADR 57.

mod exchange;
mod status;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::status_of;
use muster_driver::{Driver, DriverError, Key, KeyDirectory, KeyError, Keyring};
use muster_sessions::PeerDialer;
use muster_state::{Body, EncryptionCommand, KeyId, State};
use parking_lot::Mutex;
use tokio::task::block_in_place;
use tonic::Status;
use tracing::{error, info, warn};

/// How often the keys are checked while one is missing, or a rotation is under way.
const BUSY_INTERVAL: Duration = Duration::from_millis(500);
/// How often the key files are checked otherwise.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the directory of the keys for a member without `--encryption-key-dir`.
pub(crate) fn default_directory(data: &Path) -> KeyDirectory {
    KeyDirectory(data.join("keys"))
}

/// Returns the directory of a member's keys, and moves those from the default directory into it.
///
/// # Errors
/// A key cannot be stored there. The member would run as if that key were lost.
pub(crate) fn open_directory(
    data: &Path,
    configured: Option<&Path>,
) -> Result<KeyDirectory, KeyError> {
    let default = default_directory(data);
    let Some(configured) = configured else { return Ok(default) };
    let directory = KeyDirectory(std::path::absolute(configured).unwrap_or(configured.to_owned()));
    if is_same_directory(&default.0, &directory.0) {
        return Ok(directory);
    }

    for (id, key) in default.load().0.iter() {
        directory.store(key)?;
        match default.remove(id) {
            Ok(()) => info!(key = %id, to = %directory.0.display(), "moved an encryption key"),
            Err(error) => error!(key = %id, %error, "a copy of a key stays in the data directory"),
        }
    }
    Ok(directory)
}

/// Links and bind mounts can give a directory several paths.
fn is_same_directory(a: &Path, b: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let identity = |path: &Path| path.metadata().ok().map(|found| (found.dev(), found.ino()));
    identity(a).is_some() && identity(a) == identity(b)
}

/// One member's keys.
#[derive(Debug)]
pub(crate) struct KeyKeeper {
    driver: Driver,
    dialer: PeerDialer,
    cluster: String,
    data: PathBuf,
    directory: KeyDirectory,
    local: Mutex<LocalKeys>,
    /// The keys that the Raft thread was given last.
    installed: tokio::sync::Mutex<Keyring>,
    /// The key of a rotation that has not been committed. The next attempt uses it again, so that
    /// failed ones leave no files. The lock allows one rotation at a time.
    candidate: tokio::sync::Mutex<Option<Key>>,
}

#[derive(Debug, Default)]
struct LocalKeys {
    /// Every key that this process knows. It outlives a file that is deleted.
    keyring: Keyring,
    /// The keys that were in the directory at the last look.
    stored: BTreeSet<KeyId>,
    /// What was wrong with the directory then.
    problems: Vec<String>,
}

/// What the loop remembers between two passes.
#[derive(Default)]
struct Progress {
    /// The keys whose loss has been logged.
    lost: BTreeSet<KeyId>,
    /// The failure that was logged last.
    failure: Option<String>,
}

impl KeyKeeper {
    pub(crate) fn new(
        driver: Driver,
        dialer: PeerDialer,
        cluster: String,
        data: PathBuf,
        directory: KeyDirectory,
    ) -> Arc<Self> {
        let keeper = Self {
            driver,
            dialer,
            cluster,
            data,
            directory,
            local: Mutex::default(),
            installed: tokio::sync::Mutex::default(),
            candidate: tokio::sync::Mutex::default(),
        };
        keeper.sync_directory(&keeper.driver.applied());
        Arc::new(keeper)
    }

    /// Runs until the driver stops.
    pub(crate) async fn run(self: Arc<Self>) -> Result<Infallible, DriverError> {
        let mut progress = Progress::default();
        let mut states = self.driver.states();
        let mut roles = self.driver.roles();
        loop {
            roles.mark_unchanged();
            let seen = self.driver.read_applied(|state| state.encryption().cloned());
            let is_settled = self.pass(&mut progress).await?;

            let has_changed = |state: &Arc<State>| state.encryption() != seen.as_ref();
            let changed = async { states.wait_for(has_changed).await.map(drop) };
            let pause = if is_settled { IDLE_INTERVAL } else { BUSY_INTERVAL };
            tokio::select! {
                changed = changed => changed.map_err(|_| DriverError::Stopping)?,
                changed = roles.changed() => changed.map_err(|_| DriverError::Stopping)?,
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Does what the state asks of this member. Returns whether nothing is left to do.
    async fn pass(&self, progress: &mut Progress) -> Result<bool, DriverError> {
        let state = self.driver.applied();
        if state.encryption().is_none() {
            return Ok(true);
        }

        block_in_place(|| self.sync_directory(&state));
        let mut missing = self.missing_keys(&state);
        if !missing.is_empty() {
            self.fetch(&missing).await;
            block_in_place(|| self.sync_directory(&state));
            missing = self.missing_keys(&state);
        }

        self.install_keys().await?;

        // Only a leader knows that its state is current, and that the other members are up.
        let mut failure = None;
        if self.driver.role().leads {
            self.log_losses(&state, &missing, &mut progress.lost);
            failure = self.lead(&missing).await.err().map(|status| status.message().to_owned());
        }
        if let Some(reason) = failure.as_ref().filter(|new| progress.failure.as_ref() != Some(new))
        {
            error!(%reason, "cannot continue to encrypt the Secrets; retrying");
        }
        progress.failure = failure;

        let is_purged = state.purge_index().is_none_or(|index| index <= self.driver.purged());
        let has_former_keys = !self.obsolete_keys(&state).is_empty();
        Ok(missing.is_empty() && is_purged && !has_former_keys && progress.failure.is_none())
    }

    /// Gives the Raft thread the keys that this member has now.
    async fn install_keys(&self) -> Result<(), DriverError> {
        let mut installed = self.installed.lock().await;
        let keyring = self.local.lock().keyring.clone();
        if *installed != keyring {
            self.driver.set_keys(&keyring).await?;
            *installed = keyring;
        }
        Ok(())
    }

    fn missing_keys(&self, state: &State) -> BTreeSet<KeyId> {
        let local = self.local.lock();
        let in_use = state.keys_in_use().into_iter();
        in_use.filter(|id| local.keyring.get(id).is_none()).cloned().collect()
    }

    /// Returns the former keys that this member has, and none of its files needs.
    fn obsolete_keys(&self, state: &State) -> Vec<KeyId> {
        let Some(encryption) = state.encryption() else { return Vec::new() };
        if state.purge_index().is_none_or(|index| index > self.driver.purged()) {
            return Vec::new();
        }
        let in_use = state.keys_in_use();
        let local = self.local.lock();
        let unused = encryption.former_keys.iter().filter(|id| !in_use.contains(id));
        unused.filter(|id| local.keyring.get(id).is_some()).cloned().collect()
    }

    /// Reads the keys that have appeared in the directory, writes those that are in use and have
    /// disappeared from it, and deletes the obsolete ones.
    fn sync_directory(&self, state: &State) {
        let obsolete = self.obsolete_keys(state);
        let mut local = self.local.lock();
        let (found, mut problems) = self.directory.load();
        let mut stored = BTreeSet::new();
        for (id, key) in found.iter() {
            local.keyring.insert(key.clone());
            stored.insert(id.clone());
        }

        for id in state.keys_in_use() {
            if let Some(key) = local.keyring.get(id)
                && !stored.contains(id)
            {
                match self.directory.store(key) {
                    Ok(()) => drop(stored.insert(id.clone())),
                    Err(error) => problems.push(error),
                }
            }
        }

        for id in obsolete {
            match self.directory.remove(&id) {
                Ok(()) => {
                    info!(key = %id, "deleted a former encryption key");
                    local.keyring.remove(&id);
                    stored.remove(&id);
                }
                Err(error) => problems.push(error),
            }
        }

        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        for problem in problems.iter().filter(|problem| !local.problems.contains(problem)) {
            warn!(%problem, "the directory of the encryption keys needs attention");
        }
        local.stored = stored;
        local.problems = problems;
    }

    fn log_losses(&self, state: &State, missing: &BTreeSet<KeyId>, lost: &mut BTreeSet<KeyId>) {
        for key in missing.difference(lost) {
            let secrets = state.secrets();
            let secrets = secrets.filter(|(_, secret)| secret.encryption_key() == Some(key));
            error!(
                %key,
                secrets = secrets.count(),
                directory = %self.directory.0.display(),
                "no member has this encryption key, so its Secrets cannot be read. Put the key's \
                 file back, or create them again; `muster encryption` lists them"
            );
        }
        for key in lost.difference(missing) {
            if self.local.lock().keyring.get(key).is_some() {
                info!(%key, "an encryption key is back");
            }
        }
        lost.clone_from(missing);
    }

    /// Does the leader's part, after `missing` could not be fetched.
    async fn lead(&self, missing: &BTreeSet<KeyId>) -> Result<(), Status> {
        let state = self.driver.applied();
        if !missing.is_empty() && !state.jobs_with_unreadable_contents().is_empty() {
            self.submit(EncryptionCommand::EvictUnreadable).await?;
        }

        // New Secrets need a key. The unreadable ones keep theirs, in case it comes back.
        if let Some(encryption) = state.encryption()
            && missing.contains(&encryption.key)
        {
            self.rotate(Some(encryption.key.clone())).await?;
        }

        while self.driver.read_applied(State::needs_rewrite) {
            self.submit(EncryptionCommand::Rewrite).await?;
        }
        Ok(())
    }

    /// Replaces the current key with a new one, unless that key is not `replaces` any more. With
    /// `None`, this turns encryption on.
    pub(crate) async fn rotate(&self, replaces: Option<KeyId>) -> Result<(), Status> {
        let mut candidate = self.candidate.lock().await;
        let state = self.driver.snapshot().await.map_err(|error| status_of(&error))?;
        let encryption = state.encryption();
        if encryption.map(|encryption| &encryption.key) != replaces.as_ref() {
            return Ok(());
        }

        // The last attempt may have been committed although it failed here.
        let was_used = |key: &Key| {
            encryption
                .is_some_and(|used| used.key == key.id() || used.former_keys.contains(&key.id()))
        };
        let key = candidate.take().filter(|key| !was_used(key)).unwrap_or_else(Key::generate);
        *candidate = Some(key.clone());

        self.store_on_majority(&key).await?;
        self.install_keys().await.map_err(|error| status_of(&error))?;
        self.submit(EncryptionCommand::UseKey { key: key.id(), replaces }).await?;

        *candidate = None;
        info!(key = %key.id(), "Secrets are now encrypted with a new key; keep a copy of its file");
        Ok(())
    }

    async fn submit(&self, command: EncryptionCommand) -> Result<(), Status> {
        let submitted = self.driver.submit(None, Body::Encryption(command)).await;
        submitted.map(drop).map_err(|error| status_of(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_move_to_the_configured_directory_unless_it_is_the_default_one() {
        let data = tempfile::tempdir().unwrap();
        let default = default_directory(data.path());
        default.store(&Key::generate()).unwrap();
        let keys = default.load().0;

        let link = data.path().join("link");
        std::os::unix::fs::symlink(&default.0, &link).unwrap();
        assert_eq!(open_directory(data.path(), Some(&link)).unwrap().load().0, keys);

        let elsewhere = data.path().join("elsewhere");
        assert_eq!(open_directory(data.path(), Some(&elsewhere)).unwrap().load().0, keys);
        assert_eq!(default.load().0, Keyring::default());
    }

    #[test]
    fn a_directory_that_cannot_take_the_keys_is_refused_and_they_stay() {
        let data = tempfile::tempdir().unwrap();
        let default = default_directory(data.path());
        default.store(&Key::generate()).unwrap();
        let keys = default.load().0;

        let file = data.path().join("file");
        std::fs::write(&file, "").unwrap();
        assert!(open_directory(data.path(), Some(&file.join("keys"))).is_err());
        assert_eq!(default.load().0, keys);
    }
}
