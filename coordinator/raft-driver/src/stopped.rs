//! Reads the state of a member that is not running, without a majority.

use std::path::Path;

use muster_consensus::{EntryKind, Position};
use muster_state::{Changes, Index, State};
use muster_store::{ClusterId, LogStore, Options};

use crate::convert::{from_entry, from_position};
use crate::disk::DiskError;
use crate::recovery::{Identity, Origin, is_member, load_or_create_identity};
use crate::snapshot::from_snapshot;

/// A member that is not running, and cannot start while this exists.
#[derive(Debug)]
pub struct StoppedMember {
    /// The cluster's uid.
    pub cluster: String,
    /// The member's id.
    pub id: u64,
    /// The last entry of its log.
    pub last: Position,
    /// The state after that entry.
    pub state: State,
    _log: LogStore,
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
        if !is_member(dir) {
            return Ok(None);
        }
        let Identity { uuid, member } = load_or_create_identity(dir, &Origin::NewCluster)?;
        let options = Options::new(ClusterId(uuid.into_bytes()));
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

        let last = from_position(log.last());
        Ok(Some(Self { cluster: uuid.to_string(), id: member, last, state, _log: log }))
    }
}
