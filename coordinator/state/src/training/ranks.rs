//! Sets of ranks that have responded, and names of ranks for messages.

use muster_model::Rank;
use serde::{Deserialize, Serialize};

use super::Edit;
use crate::draft::Draft;
use crate::record::replica_id;

/// Limit for the late ranks that a message lists.
const MAX_LISTED_RANKS: usize = 4;

/// A bit set of ranks. It is compact because the record is rewritten for every response.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Ranks(Vec<u64>);

impl Ranks {
    pub(super) fn contains(&self, rank: Rank) -> bool {
        self.0.get(rank.0 as usize / 64).is_some_and(|word| word >> (rank.0 % 64) & 1 == 1)
    }

    /// Adds a rank and returns whether it was new.
    pub(super) fn insert(&mut self, rank: Rank) -> bool {
        let is_new = !self.contains(rank);
        let word = rank.0 as usize / 64;
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] |= 1 << (rank.0 % 64);
        is_new
    }

    pub(super) fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }
}

/// A replica and its node, such as `worker-1 on gpu7`.
pub(super) fn name(draft: &Draft<'_>, id: muster_model::ReplicaId) -> String {
    let name = draft.expect_job(id.job).gang.rank_name(id.rank);
    match draft.replica(id).and_then(|replica| draft.node(replica.node)) {
        Some(node) => format!("{name} on {}", node.name),
        None => name,
    }
}

impl Edit<'_, '_> {
    pub(super) fn size(&self) -> u32 {
        self.draft.expect_job(self.job).gang.size()
    }

    pub(super) fn name(&self, rank: Rank) -> String {
        name(self.draft, replica_id(self.job, rank))
    }

    /// Lists the ranks that are not in `arrived`, for a message.
    pub(super) fn describe_late_ranks(&self, arrived: &Ranks) -> String {
        let mut late = (0..self.size()).map(Rank).filter(|rank| !arrived.contains(*rank));
        let named: Vec<String> =
            late.by_ref().take(MAX_LISTED_RANKS).map(|rank| self.name(rank)).collect();
        match late.count() {
            0 => named.join(", "),
            more => format!("{} and {more} more", named.join(", ")),
        }
    }
}
