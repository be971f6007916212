//! Decides who may use a sent folder. Its digest alone gives no access.
//!
//! A folder belongs to the namespaces to which it was sent, and to those with an object that has
//! it, or has had it. Each member records them on its own disk.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_controllers::folder_owners::{
    self, DIGEST_PREFIX, digests_in, digits_in, namespaces_with, values_of,
};
use muster_driver::{Driver, DriverError};
use muster_kinds::experiments::EXPERIMENTS;
use muster_model::annotations::FOLDER;
use muster_model::{AccessRole, Namespace};
use muster_state::{Apply, State};

use super::plan::Planned;
use super::refusal::Refusal;
use crate::access::Caller;

/// How often a member that does not lead looks for new folders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The records of further folders are deleted, the least recently sent first.
const MAX_FOLDERS: usize = 50_000;

/// The namespaces to which each folder was sent: one empty file each, in a directory per folder.
#[derive(Debug, Clone)]
pub struct Uploads {
    directory: PathBuf,
}

impl Uploads {
    /// Keeps the records in `directory`.
    pub fn new(directory: PathBuf) -> Self {
        Self { directory }
    }

    /// Records that a folder was sent to a namespace by somebody who has it. Blocks.
    ///
    /// # Errors
    /// If the record cannot be written.
    pub fn record(&self, folder: &str, namespace: &Namespace) -> io::Result<()> {
        let digits = digits_in(folder).ok_or(io::ErrorKind::InvalidInput)?;
        let directory = self.directory.join(&digits);
        muster_disk::create_private_dir(&directory)?;
        File::create(directory.join(namespace.as_str()))?;

        // Counting the records takes long, so it is done for one folder in 256.
        if digits.starts_with("00") { self.remove_oldest() } else { Ok(()) }
    }

    /// Records the folders that an older version or another member has received, so that they stay
    /// closed after their objects are deleted.
    ///
    /// # Errors
    /// When the driver stops.
    pub async fn record_from_state(self, driver: Driver) -> Result<Infallible, DriverError> {
        let mut recorded = BTreeSet::new();
        let mut last_applied = None;
        let mut was_leading = false;
        let mut ticks = tokio::time::interval(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            let state = if driver.role().leads {
                // A leader receives all uploads, so it only has to catch up once.
                if was_leading {
                    continue;
                }
                let Ok(state) = driver.snapshot().await else { continue };
                was_leading = true;
                state
            } else {
                was_leading = false;
                Arc::new(driver.read_applied(State::clone))
            };
            if last_applied.replace(state.applied()) == Some(state.applied()) {
                continue;
            }

            let uploads = self.clone();
            let recording = tokio::task::spawn_blocking(move || {
                let owned = folder_owners::all(&state);
                uploads.record_all(owned.difference(&recorded));
                owned
            });
            recorded = recording.await.map_err(|_| DriverError::Stopping)?;
        }
    }

    fn record_all<'p>(&self, owned: impl Iterator<Item = &'p (String, String)>) {
        for (digits, namespace) in owned {
            let folder = format!("{DIGEST_PREFIX}{digits}");
            if let Ok(namespace) = Namespace::new(namespace.as_str())
                && !self.has(&folder, namespace.as_str())
                && let Err(error) = self.record(&folder, &namespace)
            {
                tracing::warn!(folder, %error, "cannot record the namespace of a folder");
            }
        }
    }

    /// Whether a folder was sent to a namespace.
    pub fn has(&self, folder: &str, namespace: &str) -> bool {
        digits_in(folder)
            .is_some_and(|digits| self.directory.join(digits).join(namespace).is_file())
    }

    fn remove_oldest(&self) -> io::Result<()> {
        let mut folders = Vec::new();
        for entry in muster_disk::entries(&self.directory)? {
            folders.push((entry.metadata()?.modified()?, entry.path()));
        }
        folders.sort();
        let surplus = folders.len().saturating_sub(MAX_FOLDERS);
        folders[..surplus].iter().try_for_each(|(_, path)| fs::remove_dir_all(path))
    }

    /// Checks that a caller may use a folder in a namespace.
    ///
    /// # Errors
    /// If it belongs only to namespaces that the caller cannot read.
    pub fn check(
        &self,
        state: &State,
        caller: &Caller,
        namespace: &str,
        folder: &str,
    ) -> Result<(), Refusal> {
        let Some(digits) = digits_in(folder) else { return Ok(()) };
        if caller.has_role(AccessRole::Viewer, None) || self.has(folder, namespace) {
            return Ok(());
        }

        let senders = muster_disk::entries(&self.directory.join(&digits)).map_err(|error| {
            Refusal::Forbidden(format!("the folder's senders are unknown: {error}"))
        })?;
        let mut owners = namespaces_with(state, &digits);
        owners.extend(senders.iter().filter_map(|entry| entry.file_name().into_string().ok()));

        let may_read = |owner: &String| {
            let scope = Namespace::new(owner.as_str()).ok();
            scope.is_none()
                || owner == namespace
                || caller.has_role(AccessRole::Viewer, scope.as_ref())
        };
        // Nothing is known of a folder whose objects were all deleted under an older version.
        if owners.is_empty() || owners.iter().any(may_read) {
            return Ok(());
        }
        Err(Refusal::Forbidden(format!(
            "the folder {DIGEST_PREFIX}{digits} was not sent to namespace {namespace}, and {caller} \
             cannot read an object that has it; repeat the command that sends it, or set {FOLDER} \
             to `send`"
        )))
    }

    /// Returns the refusals, by index, of the writes that name a folder which the caller may not
    /// use.
    pub(super) fn review(
        &self,
        state: &State,
        caller: &Caller,
        plan: &[Planned],
    ) -> BTreeMap<usize, Refusal> {
        let mut refusals = BTreeMap::new();
        for (index, item) in plan.iter().enumerate() {
            let named = match &item.command {
                Some(Apply::Create(job)) => values_of(&job.manifest, FOLDER),
                Some(Apply::Update(job)) => {
                    let stored = state.job_id(&job.key).and_then(|id| state.job(id));
                    let before = stored.map(|job| values_of(&job.manifest, FOLDER));
                    &values_of(&job.manifest, FOLDER) - &before.unwrap_or_default()
                }
                // Any of its parameters may become the folder of a trial.
                Some(Apply::PutObject(object)) if object.key.resource == EXPERIMENTS => {
                    digests_in(&object.json)
                }
                Some(Apply::PutObject(object)) => values_of(&object.json, FOLDER),
                Some(Apply::KeepRun(_)) | None => continue,
            };

            for digits in named {
                let folder = format!("{DIGEST_PREFIX}{digits}");
                if let Err(refusal) = self.check(state, caller, &item.written.namespace, &folder) {
                    refusals.insert(index, refusal);
                }
            }
        }
        refusals
    }
}
