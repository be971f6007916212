//! Hang detection. When a process has made no step for too long, all processes report their stacks,
//! the outlier is blamed, and the gang restarts.

use muster_model::{
    AfterStop, ExitStatus, GangPhase, JobId, Millis, Rank, Severity, Stack, StackGroup, StackGroups,
};

use super::ranks::Ranks;
use super::record::Hang;
use super::{Edit, edit};
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::{Failure, Gang, replica_id};

/// Timeout for collecting the stacks of the other replicas.
const STACK_COLLECTION_TIMEOUT: Millis = Millis(15_000);
/// The grace period is short because a hung process is unlikely to handle SIGTERM.
pub(crate) const HANG_STOP_GRACE: Millis = Millis(1000);
const MAX_STACK_GROUPS: usize = 8;

impl Edit<'_, '_> {
    pub(super) fn collect_stacks(&mut self, rank: Rank, stacks: &[Stack]) {
        if stacks.is_empty() || self.draft.expect_gang(self.job).phase != GangPhase::Running {
            return;
        }
        let until = self.draft.now.plus(STACK_COLLECTION_TIMEOUT);
        let new = Hang { arrived: Ranks::default(), groups: StackGroups::default(), until };
        let hang = self.training.hang.get_or_insert(new);
        if hang.arrived.insert(rank) {
            for stack in stacks {
                hang.groups.add(rank, stack.clone());
            }
            // Keep the largest group, or its next member would look like an outlier.
            while hang.groups.0.len() > MAX_STACK_GROUPS {
                hang.groups.0.remove(MAX_STACK_GROUPS - 1);
            }
        }
    }

    /// Once the stacks are complete or the timeout has passed, records a `Hang` event and returns
    /// the failure.
    fn diagnose(&mut self) -> Option<Failure> {
        let size = self.size();
        let now = self.draft.now;
        let mut hang =
            self.training.hang.take_if(|hang| hang.arrived.count() == size || hang.until <= now)?;
        if self.draft.expect_gang(self.job).phase != GangPhase::Running {
            return None;
        }
        // An exited replica has no stack and is not to blame.
        for id in self.draft.replica_ids(self.job) {
            if self.draft.replica(id).is_some_and(|replica| replica.phase.is_exited()) {
                hang.arrived.insert(id.rank);
            }
        }
        let mut parts: Vec<String> =
            hang.groups.0.iter().map(|group| self.describe(group)).collect();
        let silent = (0..size).map(Rank).find(|rank| !hang.arrived.contains(*rank));
        if silent.is_some() {
            parts.insert(0, format!("no report from {}", self.describe_late_ranks(&hang.arrived)));
        }
        let reason =
            format!("no step for {}", self.training.settings.hang_after.unwrap_or_default());
        let message = format!("The gang hangs, with {reason}: {}.", parts.join("; "));
        self.draft.event(self.job, Severity::Warning, "Hang".into(), message);
        let rank = silent.or(Some(hang.groups.0.first()?.named.first()?.replica))?;
        Some(Failure { rank, status: ExitStatus::Unhealthy { reason }, count: 1, message: None })
    }

    fn describe(&self, group: &StackGroup) -> String {
        let first = group.named.first();
        let first =
            first.map(|owner| format!("rank {} ({})", owner.process, self.name(owner.replica)));
        let more =
            if group.count > 1 { format!(" and {} more", group.count - 1) } else { String::new() };
        let processes = first.unwrap_or_default() + &more;
        match &group.frames[..] {
            [] => format!("no answer from {processes}"),
            frames => format!("{processes} at {}", frames.join(" < ")),
        }
    }
}

pub(super) fn restart_if_hung(draft: &mut Draft<'_>, job: JobId) {
    let Some(failure) =
        edit(draft, job, |edit| edit.diagnose().or_else(|| edit.check_join_deadline())).flatten()
    else {
        return;
    };
    restart_hung(draft, job, failure);
}

/// Stops a gang that hangs, and counts that as a failure.
pub(crate) fn restart_hung(draft: &mut Draft<'_>, job: JobId, failure: Failure) {
    // The other replicas cannot pause while they are blocked on this one.
    lifecycle::dismiss(draft, replica_id(job, failure.rank));
    let gang = Gang {
        failure: Some(failure),
        stop_grace: Some(HANG_STOP_GRACE),
        ..draft.expect_gang(job).clone()
    };
    draft.set_gang(job, Some(gang));
    lifecycle::stop(draft, job, AfterStop::EvaluateFailure);
}
