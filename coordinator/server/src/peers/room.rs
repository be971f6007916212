//! Which members have room for changes on their disks: each tells it with its messages.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

/// See the module.
#[derive(Debug, Clone)]
pub(crate) struct Room {
    /// This member and the directory of its log.
    member: u64,
    dir: PathBuf,
    full: Arc<Mutex<BTreeSet<u64>>>,
}

impl Room {
    pub(crate) fn new(member: u64, dir: PathBuf) -> Self {
        Self { member, dir, full: Arc::default() }
    }

    /// Whether this member's own disk is full.
    pub(super) fn is_own_full(&self) -> bool {
        !muster_driver::has_room(&self.dir)
    }

    /// A member has told.
    pub(super) fn told(&self, member: u64, is_full: bool) {
        let mut full = self.full.lock();
        if is_full {
            full.insert(member)
        } else {
            full.remove(&member)
        };
    }

    /// Whether a member's disk is full, as far as is known here.
    pub(crate) fn is_full(&self, member: u64) -> bool {
        if member == self.member {
            return self.is_own_full();
        }
        self.full.lock().contains(&member)
    }
}
