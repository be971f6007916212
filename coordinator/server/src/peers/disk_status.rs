//! Tracks which members have a full disk. Each member reports its own status with its
//! Raft messages.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

/// The last known disk status of every member.
#[derive(Debug, Clone)]
pub(crate) struct DiskStatus {
    /// The id of this member. `dir` is the directory of its log.
    member: u64,
    dir: PathBuf,
    full: Arc<Mutex<BTreeSet<u64>>>,
}

impl DiskStatus {
    pub(crate) fn new(member: u64, dir: PathBuf) -> Self {
        Self { member, dir, full: Arc::default() }
    }

    /// Returns whether this member's own disk is full.
    pub(super) fn is_own_full(&self) -> bool {
        !muster_driver::has_room(&self.dir)
    }

    /// Records the status that a member has reported.
    pub(super) fn record(&self, member: u64, is_full: bool) {
        let mut full = self.full.lock();
        if is_full {
            full.insert(member)
        } else {
            full.remove(&member)
        };
    }

    /// Returns whether a member's disk was full at its last report.
    pub(crate) fn is_full(&self, member: u64) -> bool {
        if member == self.member {
            return self.is_own_full();
        }
        self.full.lock().contains(&member)
    }
}
