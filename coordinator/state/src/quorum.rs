//! The quorum of a torchft lighthouse. Only its changes are committed.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{AfterStop, Fence, GangPhase, QuorumId, Reason, ReplicaId, Severity};
use serde::{Deserialize, Serialize};

use crate::command::{Accepted, ChangeQuorum};
use crate::draft::Draft;
use crate::state::State;

/// The replica groups that train together. The record is deleted with the last of their jobs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    /// Groups reconnect when the id changes.
    pub id: QuorumId,
    /// The host of each group, by torchft's `replica_id`.
    pub groups: BTreeMap<String, GroupHost>,
}

/// The replica in which the manager of a replica group runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct GroupHost {
    pub id: ReplicaId,
    pub fence: Fence,
}

impl Quorum {
    fn hosts(&self) -> BTreeSet<GroupHost> {
        self.groups.values().copied().collect()
    }
}

impl State {
    /// Returns the id for a new quorum. It is unique even if earlier records were deleted, because
    /// an id never exceeds the index of the entry that commits it.
    pub fn next_quorum_id(&self) -> QuorumId {
        QuorumId(self.applied().0).next()
    }

    /// Whether a replica can still train: it has not exited, and no rank of its gang has failed.
    pub fn can_step(&self, host: GroupHost) -> bool {
        let failed = GangPhase::Stopping { next: AfterStop::EvaluateFailure };
        self.replica(host.id)
            .is_some_and(|replica| replica.fence == host.fence && !replica.phase.is_exited())
            && self.gang(host.id.job).is_some_and(|gang| gang.phase != failed)
    }
}

pub(crate) fn decide(draft: &mut Draft<'_>, change: &ChangeQuorum) -> Result<Accepted, Reason> {
    let ChangeQuorum { lighthouse, quorum } = change;
    let state = draft.base;
    let quorums = &state.tables().quorums;
    let is_outdated = quorums.version(lighthouse).is_some_and(|written| written.0 >= quorum.id.0);
    if is_outdated || !quorum.groups.values().all(|host| state.can_step(*host)) {
        let reason = format!("the groups of lighthouse {lighthouse} have changed meanwhile");
        return Err(Reason::StalePlan { reason });
    }
    let old = quorums.get(lighthouse).map(Quorum::hosts).unwrap_or_default();
    let new = quorum.hosts();
    for host in old.symmetric_difference(&new).filter(|host| state.job(host.id.job).is_some()) {
        let verb = if new.contains(host) { "Joined" } else { "Left" };
        let size = quorum.groups.len();
        let message = format!("{verb} the quorum of lighthouse {lighthouse}, now of size {size}.");
        draft.event(host.id.job, Severity::Normal, "Quorum".into(), message);
    }
    draft.set_quorum(lighthouse.clone(), quorum.clone());
    Ok(Accepted::Done)
}
