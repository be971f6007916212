//! Removes the earlier forms of Secrets from a member's files, once all have been rewritten.
//!
//! 1. The log starts a new segment.
//! 2. A snapshot covers the old segments, and the log is compacted up to it.
//! 3. Those segments, the older snapshots and the applied records are deleted.
//! 4. The file `purged` records the index, so that a member that is killed earlier starts again.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_disk::{Durability, write_atomic};
use muster_state::{Index, State};
use muster_store::{Error as StoreError, LogRange, Opened as Records, RecordStore};
use tracing::{info, warn};

use crate::disk::{Disk, DiskError, unless_disk_full};
use crate::recorder::Recorder;

/// Holds the [`State::purge_index`] that the files have last been purged up to.
const FILE: &str = "purged";
/// The delay after a step that may fail on a full disk.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The progress of a member's purges.
#[derive(Debug)]
pub(crate) struct Purge {
    /// No file holds anything that was replaced up to this index.
    pub(crate) done: Index,
    pending: Option<PendingPurge>,
    retry_at: Instant,
}

#[derive(Debug, Clone, Copy)]
struct PendingPurge {
    index: Index,
    /// The last entry in the segments that must be deleted.
    last_old_entry: u64,
}

impl Purge {
    /// Reads the progress from a member's directory. A missing or damaged file only repeats work.
    pub(crate) fn load(dir: &Path) -> Self {
        let text = fs::read_to_string(dir.join(FILE)).unwrap_or_default();
        let done = Index(text.trim().parse().unwrap_or(0));
        Self { done, pending: None, retry_at: Instant::now() }
    }

    /// Whether the next snapshot must leave no entries in the log.
    pub(crate) fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    pub(crate) fn delay_retry(&mut self) {
        self.retry_at = Instant::now() + RETRY_INTERVAL;
    }
}

impl Disk {
    /// Takes the next step of a purge, if the committed `state` asks for one.
    pub(crate) fn advance_purge(&mut self, state: &State) -> Result<(), DiskError> {
        let Some(index) = state.purge_index().filter(|index| *index > self.purge.done) else {
            self.purge.pending = None;
            return Ok(());
        };

        if self.purge.pending.is_some_and(|pending| pending.index == index) {
            if self.last_entry_to_purge().is_some_and(|last| self.log.base().index.0 >= last) {
                self.finish_purge(index, state)?;
            }
            return Ok(());
        }

        self.purge.pending = None;
        if Instant::now() < self.purge.retry_at {
            return Ok(());
        }
        match self.log.start_segment() {
            Ok(()) => {
                let last_old_entry = self.log.last().index.0;
                self.purge.pending = Some(PendingPurge { index, last_old_entry });
            }
            Err(error @ StoreError::DiskFull { .. }) => self.postpone_purge(&error),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// A new leader may have truncated the log since the purge began.
    fn last_entry_to_purge(&self) -> Option<u64> {
        Some(self.purge.pending?.last_old_entry.min(self.log.last().index.0))
    }

    /// Whether a snapshot of the applied state would let a purge continue.
    pub(crate) fn purge_awaits_snapshot(&self) -> bool {
        let Some(last) = self.last_entry_to_purge() else { return false };
        self.log.base().index.0 < last
            && last <= self.applied.index.0
            && self.writing.is_none()
            && self.purge.retry_at <= Instant::now()
    }

    fn finish_purge(&mut self, index: Index, state: &State) -> Result<(), DiskError> {
        if let Err(error) = self.log.delete_obsolete(muster_store::Index(index.0)) {
            self.postpone_purge(&error);
            return Ok(());
        }

        // sled keeps overwritten values in its files, so it starts anew.
        drop(self.records.take().and_then(Recorder::finish));
        let records = self.dir.join("records");
        if records.exists()
            && let Err(error) = fs::remove_dir_all(&records)
        {
            self.postpone_purge(&error);
            return Ok(());
        }
        let log_range = LogRange { snapshot: self.log.base().index, last: self.log.last().index };
        let opened = RecordStore::open(&records, self.cluster, log_range);
        if let Some(Records::Vacant(target, _)) = unless_disk_full(&self.dir, opened)? {
            self.records = Recorder::start_rebuilding(target, state.clone()).ok();
        }

        match write_atomic(&self.dir.join(FILE), index.to_string().as_bytes(), Durability::Synced) {
            Ok(()) => {
                info!(%index, "no file of this member holds an earlier form of a Secret any more");
                self.purge = Purge { done: index, pending: None, retry_at: Instant::now() };
            }
            Err(error) => self.postpone_purge(&error),
        }
        Ok(())
    }

    fn postpone_purge(&mut self, error: &dyn std::error::Error) {
        warn!(%error, "cannot remove the earlier forms of Secrets from the disk yet");
        self.purge.pending = None;
        self.purge.delay_retry();
    }
}
