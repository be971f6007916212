//! Reads the state of a member that is not running, without a majority.

use std::path::Path;

use muster_consensus::{EntryKind, Position};
use muster_state::{Changes, Index, State};
use muster_store::{Batch, ClusterId, HardState, LogStore, SnapshotMeta};

use crate::convert::from_entry;
use crate::disk::DiskError;
use crate::recovery::{Identity, Origin, is_member, load_or_create_identity, log_options};
use crate::snapshot::{from_snapshot, snapshot_chunks};

/// A member that is not running, and cannot start while this exists.
#[derive(Debug)]
pub struct StoppedMember {
    /// The cluster's uid.
    pub cluster: String,
    /// The member's id.
    pub id: u64,
    /// The last entry of its log.
    pub last: Position,
    /// The state after that entry, with old records converted.
    pub state: State,
    log: LogStore,
    hard_state: HardState,
    /// The membership in its snapshot.
    snapshot: SnapshotMeta,
}

impl StoppedMember {
    /// Locks a member's directory and replays its log. Returns `None` if it holds no member's log.
    ///
    /// Entries that are not known to be committed are applied too: the leader may have acknowledged
    /// them before this member learned of it.
    ///
    /// # Errors
    /// The member is running, or its log is damaged.
    pub fn open(dir: &Path) -> Result<Option<Self>, DiskError> {
        Self::open_with_segments(dir, None)
    }

    /// Like [`Self::open`], with another size for the log's new segments.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_segments(dir: &Path, bytes: Option<u64>) -> Result<Option<Self>, DiskError> {
        if !is_member(dir) {
            return Ok(None);
        }
        let Identity { uuid, member } = load_or_create_identity(dir, &Origin::NewCluster)?;
        let options = log_options(ClusterId(uuid.into_bytes()), bytes);
        let (log, recovered) = LogStore::open(&dir.join("log"), &options)?;
        let Some(recovered) = recovered else { return Ok(None) };

        let at = recovered.snapshot.at;
        let mut state = from_snapshot(Index(at.index.0), &log.snapshots().read(at)?.read_all()?)
            .map_err(|problem| DiskError::Snapshot { at: at.index.0, problem })?;
        for entry in recovered.entries.iter().filter(|entry| entry.index > at.index) {
            let entry = from_entry(entry);
            let has_changes = entry.kind == EntryKind::Data && !entry.data.is_empty();
            let changes =
                if has_changes { Changes::decode(&entry.data)? } else { Changes::default() };
            state.apply(Index(entry.index.0), &changes);
        }

        state.migrate();

        let last = log.last();
        let cluster = uuid.to_string();
        let hard_state = recovered.hard_state;
        let snapshot = recovered.snapshot;
        Ok(Some(Self { cluster, id: member, last, state, log, hard_state, snapshot }))
    }

    /// Replaces the log with a snapshot. The member must always have been its cluster's only one,
    /// so that all of its entries count as committed.
    ///
    /// # Errors
    /// A file cannot be written or deleted. The member can start all the same.
    pub fn compact(mut self) -> Result<(), DiskError> {
        let at = self.log.last();
        let hard_state = Some(HardState { commit: at.index, ..self.hard_state });
        self.log.append(&Batch { hard_state, sync: true, ..Batch::default() })?;
        if at != self.snapshot.at {
            let mut writer = self.log.snapshots().begin(&SnapshotMeta { at, ..self.snapshot })?;
            for chunk in snapshot_chunks(&self.state) {
                writer.add(&chunk)?;
            }
            writer.finish()?;
        }
        self.log.start_segment()?;
        self.log.compact(at.index)?;
        Ok(self.log.delete_obsolete(at.index)?)
    }
}
