//! Progress messages of replicas that are being prepared. Agents send them for display, and they
//! are not stored in the state.

use std::collections::BTreeMap;

use muster_model::{Fence, ReplicaId};
use parking_lot::Mutex;

/// The latest progress message of each replica that is being prepared.
#[derive(Debug, Default)]
pub struct PreparationProgress {
    by_replica: Mutex<BTreeMap<ReplicaId, (Fence, String)>>,
}

/// Longer messages are truncated, because they are shown in tables.
const MAX_CHARS: usize = 300;

impl PreparationProgress {
    /// Stores a replica's message, and returns whether it has changed.
    pub fn set(&self, id: ReplicaId, fence: Fence, text: &str) -> bool {
        let text: String = text.chars().take(MAX_CHARS).collect();
        let mut by_replica = self.by_replica.lock();
        let old = by_replica.insert(id, (fence, text.clone()));
        old != Some((fence, text))
    }

    /// Returns a replica's message if it was sent under `fence`.
    pub fn get(&self, id: ReplicaId, fence: Fence) -> Option<String> {
        let by_replica = self.by_replica.lock();
        by_replica.get(&id).filter(|(known, _)| *known == fence).map(|(_, text)| text.clone())
    }

    /// Forgets a replica that is no longer being prepared.
    pub fn forget(&self, id: ReplicaId) {
        self.by_replica.lock().remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use muster_model::{Attempt, Generation, JobId, Rank};

    use super::*;

    #[test]
    fn a_sentence_belongs_to_its_fence() {
        let details = PreparationProgress::default();
        let id = ReplicaId { job: JobId(1), rank: Rank(0) };
        let fence = |generation| Fence { attempt: Attempt(1), generation: Generation(generation) };
        assert!(details.set(id, fence(1), "fetching"));
        assert!(!details.set(id, fence(1), "fetching"));
        assert_eq!(details.get(id, fence(1)).as_deref(), Some("fetching"));
        assert_eq!(details.get(id, fence(2)), None);
        details.forget(id);
        assert_eq!(details.get(id, fence(1)), None);
    }
}
