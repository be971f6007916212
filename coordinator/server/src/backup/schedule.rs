//! Writes backups to a folder or a bucket at regular intervals, and deletes the oldest.

use std::collections::HashSet;
use std::convert::Infallible;
use std::io;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_driver::{Driver, DriverError};
use muster_folders::{Digest, Store};
use muster_model::MemberId;
use muster_state::State;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tokio::time::Instant;
use tracing::{error, info, warn};

use super::encryption::{BackupKey, BackupKeyError};
use super::storage::{BackupName, BackupSource, Storage};
use super::versions::Versions;
use crate::folders::kept_code::KeptCode;

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// How long a backup waits for keys that the member may be about to get from the others.
const KEY_TIMEOUT: Duration = Duration::from_secs(10);

/// Model versions get at least this long before the next backup interrupts their copying.
const MIN_COPYING_TIME: Duration = Duration::from_secs(60);

/// Where and how often a member writes backups.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The folder of the backups, or the URL of a bucket.
    pub folder: PathBuf,
    /// The time between two backups.
    pub interval: Duration,
    /// How many backups the member keeps.
    pub keep: NonZeroUsize,
    /// The file with the key that backups are encrypted with. It is read for each backup.
    pub key_file: Option<PathBuf>,
}

/// The metrics of scheduled backups. All are 0 without a schedule.
#[derive(Debug, Clone, Default)]
pub(crate) struct BackupMetrics {
    timestamp: Gauge,
    interval: Gauge,
    missing_versions: Gauge,
}

impl BackupMetrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_with_unit(
            "backup_timestamp",
            "Time of this member's latest scheduled backup, in Unix time",
            Unit::Seconds,
            metrics.timestamp.clone(),
        );
        registry.register_with_unit(
            "backup_interval",
            "Time between this member's scheduled backups",
            Unit::Seconds,
            metrics.interval.clone(),
        );
        registry.register(
            "backup_missing_model_versions",
            "Model versions that this member could not add to its latest scheduled backup",
            metrics.missing_versions.clone(),
        );
        metrics
    }

    fn record(&self, written: SystemTime) {
        self.timestamp.set(whole_seconds(written.duration_since(UNIX_EPOCH).unwrap_or_default()));
    }
}

fn whole_seconds(duration: Duration) -> i64 {
    i64::try_from(duration.as_secs()).unwrap_or(i64::MAX)
}

impl BackupSchedule {
    pub(crate) fn key(&self) -> Result<Option<BackupKey>, BackupKeyError> {
        self.key_file.as_deref().map(BackupKey::read).transpose()
    }

    /// Writes a backup of the state.
    async fn write(&self, series: &Series, driver: &Driver, store: &Store) -> io::Result<Written> {
        let key = self.key().map_err(io::Error::other)?;
        let is_readable = |state: &Arc<State>| state.unreadable_secrets().next().is_none();
        let _ = tokio::time::timeout(KEY_TIMEOUT, driver.states().wait_for(is_readable)).await;

        let state = driver.applied();
        let name = series.name(state.applied().0);
        let secrets = state.secrets().count();
        let unreadable = state.unreadable_secrets().count();
        let is_encrypted = key.is_some();
        let digests = crate::folders::of_models(&state).collect();
        let versions = Versions {
            storage: series.storage.clone(),
            cluster: series.cluster.clone(),
            key: key.clone(),
        };

        let store = store.clone();
        let reading = move || (KeptCode::find(&state, &store).parts, state.decrypted());
        let (code_parts, state) = tokio::task::spawn_blocking(reading).await?;
        let source = BackupSource { state, term: driver.role().term, key };
        series.storage.write(name.clone(), source).await?;

        info!(%name, secrets, is_encrypted, "wrote a backup");
        if unreadable > 0 {
            warn!(%name, unreadable, "some Secrets in this backup need a key that is missing; the \
                backups from before its loss are kept");
        }
        Ok(Written { name, unreadable_secrets: unreadable, versions, digests, code_parts })
    }

    /// Writes backups until the driver stops.
    pub(crate) async fn run(
        self,
        storage: Storage,
        store: Store,
        driver: Driver,
        cluster: String,
        metrics: BackupMetrics,
    ) -> Result<Infallible, DriverError> {
        metrics.interval.set(whole_seconds(self.interval));

        // A member that has just joined knows neither the state nor its epoch.
        let member = driver.role().member;
        let has_state = |state: &Arc<State>| state.member(MemberId(member)).is_some();
        driver.states().wait_for(has_state).await.map_err(|_| DriverError::Stopping)?;
        let epoch = driver.read_applied(State::epoch);
        let series = Series { storage, cluster, epoch, member };

        if let Some(written) = series.latest().await {
            metrics.record(written);
            // A file from the future says nothing about its age.
            let age = written.elapsed().unwrap_or(self.interval);
            tokio::time::sleep(self.interval.saturating_sub(age)).await;
        }

        loop {
            // A member that is cut off would pass off an old state as new.
            driver.leader_known().await?;

            let folder = self.folder.display();
            let written = match self.write(&series, &driver, &store).await {
                Ok(written) => written,
                Err(error) => {
                    error!(%folder, %error, "cannot write a backup; check --backup-dir and its \
                        key");
                    tokio::time::sleep(self.interval.min(RETRY_INTERVAL)).await;
                    continue;
                }
            };
            metrics.record(SystemTime::now());
            let began = Instant::now();
            let retained =
                written.versions.retain(&written.name, &written.digests, &written.code_parts).await;

            // The backups from before a key was lost may have the only copies of its Secrets.
            let oldest = if written.unreadable_secrets > 0 { self.keep.get() } else { 0 };
            let retention = Retention { oldest, newest: self.keep.get() };
            if let Err(error) = series.delete_surplus(retention).await {
                warn!(%folder, %error, "cannot delete old backups");
            }

            let missing = if let Err(error) = retained {
                error!(%folder, %error, "cannot list the model versions of a backup");
                written.digests.len()
            } else {
                if let Err(error) = written.versions.delete_unused().await {
                    warn!(%folder, %error, "cannot delete the model versions of old backups");
                }
                written.save_versions(&store, self.interval.max(MIN_COPYING_TIME)).await
            };
            metrics.missing_versions.set(i64::try_from(missing).unwrap_or(i64::MAX));
            tokio::time::sleep(self.interval.saturating_sub(began.elapsed())).await;
        }
    }
}

/// A backup whose state has been written.
struct Written {
    name: BackupName,
    /// The number of Secrets that it holds without their key.
    unreadable_secrets: usize,
    versions: Versions,
    /// Those of its model versions.
    digests: HashSet<Digest>,
    code_parts: HashSet<Digest>,
}

impl Written {
    /// Copies its model versions and its code, and returns how many versions it still lacks.
    async fn save_versions(&self, store: &Store, limit: Duration) -> usize {
        let mut missing = self.digests.len();
        let copying = async {
            for digest in &self.digests {
                let saved = self.versions.save(store, *digest).await;
                missing -= usize::from(saved.is_ok());
                match saved {
                    Ok(true) => info!(%digest, "added a model version to the backups"),
                    Ok(false) => {}
                    Err(error) => error!(%digest, %error, "cannot back up a model version"),
                }
            }
            if let Err(error) = self.versions.save_code(store, self.code_parts.clone()).await {
                error!(%error, "cannot back up the code of runs");
            }
        };
        if tokio::time::timeout(limit, copying).await.is_err() {
            warn!(missing, "the copying of model versions continues after the next backup");
        }
        missing
    }
}

/// How many backups are kept at each end of a series.
#[derive(Debug, Clone, Copy)]
struct Retention {
    oldest: usize,
    newest: usize,
}

/// The backups of one member.
#[derive(Debug)]
struct Series {
    storage: Storage,
    cluster: String,
    epoch: u64,
    member: u64,
}

impl Series {
    fn name(&self, index: u64) -> BackupName {
        BackupName { cluster: self.cluster.clone(), epoch: self.epoch, index, member: self.member }
    }

    /// Returns the backups, the oldest first.
    async fn list(&self) -> io::Result<Vec<BackupName>> {
        let mut backups = self.storage.list().await?;
        backups.retain(|backup| *backup == self.name(backup.index));
        Ok(backups)
    }

    /// Returns when the newest backup was written.
    async fn latest(&self) -> Option<SystemTime> {
        let newest = self.list().await.ok()?.pop()?;
        self.storage.modified(&newest).await.ok()
    }

    async fn delete_surplus(&self, retention: Retention) -> io::Result<()> {
        let backups = self.list().await?;
        for old in backups.iter().skip(retention.oldest).rev().skip(retention.newest) {
            self.storage.delete(&old.to_string()).await?;
        }
        Ok(())
    }
}
