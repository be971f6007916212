//! Detects replicas that do not report after a restart. Until a replica has reported, its shim
//! cannot detect a hang.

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
    /// Sets the deadline for all replicas to report: the slowest start so far plus `timeout`.
    /// Applies only if hang detection is on or survivors are waiting.
    pub(super) fn await_replicas(&mut self) {
        let settings = &self.training.settings;
        let is_watched =
            settings.hang_after.is_some() || self.draft.expect_gang(self.job).paused > 0;
        let spans = self.draft.timeline(self.job).into_iter().flat_map(|timeline| &timeline.spans);
        let slowest = spans.filter_map(|span| Some(span.first_step?.since(span.began))).max();
        let until = |slowest: Millis| self.draft.now.plus(slowest).plus(settings.timeout);
        self.training.joining = if is_watched {
            slowest.map(|slowest| Joining { arrived: Ranks::default(), until: until(slowest) })
        } else {
            None
        };
    }

    pub(super) fn on_joined(&mut self, rank: Rank) {
        let size = self.size();
        self.training
            .joining
            .take_if(|joining| joining.arrived.insert(rank) && joining.arrived.count() == size);
    }

    /// Returns the failure of a replica that has not reported by the deadline.
    pub(super) fn check_join_deadline(&mut self) -> Option<Failure> {
        let arrived =
            self.training.joining.take_if(|joining| joining.until <= self.draft.now)?.arrived;
        let message = format!(
            "The gang hangs at its start: {} did not reach muster.init().",
            self.describe_late_ranks(&arrived)
        );
        self.draft.event(self.job, Severity::Warning, "Hang".into(), message);
        // Prefer to blame a new process, because survivors may only be waiting for it.
        let is_survivor = |rank: &Rank| {
            self.draft
                .replica(replica_id(self.job, *rank))
                .is_some_and(|replica| replica.survivor == Survivor::Paused)
        };
        let late = (0..self.size()).map(Rank).filter(|rank| !arrived.contains(*rank));
        let status = ExitStatus::Unhealthy { reason: "no call of muster.init() in time".into() };
        Some(Failure { rank: late.min_by_key(is_survivor)?, status, count: 1, message: None })
    }
}
