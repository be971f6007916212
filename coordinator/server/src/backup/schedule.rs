//! Writes backups to a folder at regular intervals, and deletes the oldest.
//!
//! A file is named after the cluster, its epoch, the member and the log index. So members can share
//! a folder, the order does not depend on the clock, and an idle cluster does not push out older
//! backups. Two restores of one backup repeat member ids and indexes, but not the epoch.

use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::num::NonZeroUsize;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use muster_driver::{Driver, DriverError};
use muster_model::MemberId;
use muster_state::State;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};
use tracing::{error, info};

use super::{create_private_dir, encode_chunks};

const RETRY_INTERVAL: Duration = Duration::from_secs(60);
const EXTENSION: &str = ".backup";

/// Where and how often a member writes backups.
#[derive(Debug, Clone)]
pub struct BackupSchedule {
    /// The folder of the backups.
    pub folder: PathBuf,
    /// The time between two backups.
    pub interval: Duration,
    /// How many backups the member keeps.
    pub keep: NonZeroUsize,
}

/// The metrics of scheduled backups. Both are 0 without a schedule.
#[derive(Debug, Clone, Default)]
pub(crate) struct BackupMetrics {
    timestamp: Gauge,
    interval: Gauge,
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
    /// Writes backups until the driver stops.
    pub(crate) async fn run(
        self,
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
        let prefix = format!("{cluster}-epoch{epoch}-member{member}-");
        let series = Series { schedule: self.clone(), cluster, prefix };

        let existing = series.clone();
        if let Ok(Some(written)) = tokio::task::spawn_blocking(move || existing.latest()).await {
            metrics.record(written);
            // A file from the future says nothing about its age.
            let age = written.elapsed().unwrap_or(self.interval);
            tokio::time::sleep(self.interval.saturating_sub(age)).await;
        }

        loop {
            // A member that is cut off would pass off an old state as new.
            driver.leader_known().await?;

            let state = driver.applied();
            let term = driver.role().term;
            let series = series.clone();
            let written = tokio::task::spawn_blocking(move || series.write(&state, term)).await;
            let pause = match written.map_err(io::Error::other).flatten() {
                Ok(path) => {
                    info!(path = %path.display(), "wrote a backup");
                    metrics.record(SystemTime::now());
                    self.interval
                }
                Err(error) => {
                    error!(folder = %self.folder.display(), %error, "cannot write a backup; check \
                        --backup-dir");
                    self.interval.min(RETRY_INTERVAL)
                }
            };
            tokio::time::sleep(pause).await;
        }
    }
}

/// The backups of one member.
#[derive(Debug, Clone)]
struct Series {
    schedule: BackupSchedule,
    cluster: String,
    /// The start of their file names.
    prefix: String,
}

impl Series {
    /// Returns the files, the oldest first.
    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.schedule.folder)? {
            let entry = entry?;
            let name = entry.file_name();
            let index = name.to_str().and_then(|name| {
                name.strip_prefix(&self.prefix)?.strip_suffix(EXTENSION)?.parse::<u64>().ok()
            });
            files.extend(index.map(|index| (index, entry.path())));
        }
        files.sort();
        Ok(files.into_iter().map(|(_, path)| path).collect())
    }

    /// Returns when the newest file was written.
    fn latest(&self) -> Option<SystemTime> {
        fs::metadata(self.files().ok()?.last()?).ok()?.modified().ok()
    }

    /// Writes a backup, and then deletes those that exceed the limit.
    fn write(&self, state: &State, term: u64) -> io::Result<PathBuf> {
        let folder = &self.schedule.folder;
        create_private_dir(folder)?;
        let temporary = folder.join(format!(".{}new", self.prefix));
        let path = folder.join(format!("{}{:012}{EXTENSION}", self.prefix, state.applied().0));
        write_private(&temporary, encode_chunks(state, &self.cluster, term))
            .and_then(|()| fs::rename(&temporary, &path))
            .inspect_err(|_| drop(fs::remove_file(&temporary)))?;
        File::open(folder)?.sync_all()?;

        for old in self.files()?.iter().rev().skip(self.schedule.keep.get()) {
            fs::remove_file(old)?;
        }
        Ok(path)
    }
}

fn write_private(path: &Path, chunks: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
    // A member that was killed may have left the file.
    let _ = fs::remove_file(path);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    for chunk in chunks {
        file.write_all(&chunk)?;
    }
    file.sync_all()
}
