//! After a restart every replica has to be heard of again. Until then no shim watches its processes for a hang.

use muster_model::{ExitStatus, Millis, Rank, Severity, Timestamp};
use serde::{Deserialize, Serialize};

use super::Edit;
use super::ranks::Ranks;
use crate::record::{Failure, Survivor, replica_id};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Joining {
    arrived: Ranks,
    pub(super) until: Timestamp,
}

impl Edit<'_, '_> {
    /// Gives the replicas `timeout` more than the slowest start so far, if hangs are looked for or survivors wait.
    pub(super) fn await_replicas(&mut self) {
        let settings = &self.training.settings;
        let is_watched = settings.hang_after.is_some() || self.draft.the_gang(self.job).paused > 0;
        let spans = self.draft.timeline(self.job).into_iter().flat_map(|all| &all.spans);
        let slowest = spans.filter_map(|span| Some(span.first_step?.since(span.began))).max();
        let until = |slowest: Millis| self.draft.now.plus(slowest).plus(settings.timeout);
        self.training.joining = slowest
            .filter(|_| is_watched)
            .map(|slowest| Joining { arrived: Ranks::default(), until: until(slowest) });
    }

    pub(super) fn joined(&mut self, rank: Rank) {
        let size = self.size();
        self.training
            .joining
            .take_if(|all| all.arrived.insert(rank) && all.arrived.count() == size);
    }

    /// The failure of a replica that has not joined in time.
    pub(super) fn missing(&mut self) -> Option<Failure> {
        let arrived = self.training.joining.take_if(|all| all.until <= self.draft.now)?.arrived;
        let message = format!(
            "The gang hangs at its start: {} did not reach muster.init().",
            self.late(&arrived)
        );
        self.draft.event(self.job, Severity::Warning, "Hang".into(), message);
        // Survivors may only be waiting for a new process.
        let is_survivor = |rank: &Rank| {
            self.draft
                .replica(replica_id(self.job, *rank))
                .is_some_and(|one| one.survivor == Survivor::Paused)
        };
        let late = (0..self.size()).map(Rank).filter(|rank| !arrived.contains(*rank));
        let status = ExitStatus::Unhealthy { why: "no call of muster.init() in time".into() };
        Some(Failure { rank: late.min_by_key(is_survivor)?, status, count: 1, message: None })
    }
}
