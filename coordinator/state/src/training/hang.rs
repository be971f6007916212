//! A process has made no step for too long: all say where they are, the odd one is blamed, and the gang starts again.

use muster_model::{
    AfterStop, ExitStatus, GangPhase, JobId, Millis, Rank, Severity, Stack, StackGroup, StackGroups,
};

use super::ranks::Ranks;
use super::record::Hang;
use super::{Edit, edit};
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::{Failure, Gang, replica_id};

/// How long the stacks of the other replicas are waited for.
const STACKS_WITHIN: Millis = Millis(15_000);
/// What hangs is unlikely to handle SIGTERM.
const GRACE: Millis = Millis(1000);
/// How many different stacks are kept.
const GROUPS: usize = 8;

impl Edit<'_, '_> {
    pub(super) fn take_stacks(&mut self, rank: Rank, stacks: &[Stack]) {
        if stacks.is_empty() || self.draft.the_gang(self.job).phase != GangPhase::Running {
            return;
        }
        let until = self.draft.now.plus(STACKS_WITHIN);
        let new = Hang { arrived: Ranks::default(), groups: StackGroups::default(), until };
        let hang = self.training.hang.get_or_insert(new);
        if hang.arrived.insert(rank) {
            for stack in stacks {
                hang.groups.add(rank, stack.clone());
            }
            // The largest stays, or its next member would look odd.
            while hang.groups.0.len() > GROUPS {
                hang.groups.0.remove(GROUPS - 1);
            }
        }
    }

    /// Tells what the stacks show, once they are there.
    fn diagnose(&mut self) -> Option<Failure> {
        let (size, now) = (self.size(), self.draft.now);
        let mut hang =
            self.training.hang.take_if(|hang| hang.arrived.count() == size || hang.until <= now)?;
        if self.draft.the_gang(self.job).phase != GangPhase::Running {
            return None;
        }
        // One that has done its work has no stack, and is not to blame.
        for id in self.draft.replica_ids(self.job) {
            if self.draft.replica(id).is_some_and(|one| one.phase.is_exited()) {
                hang.arrived.insert(id.rank);
            }
        }
        let mut parts: Vec<String> =
            hang.groups.0.iter().map(|group| self.describe(group)).collect();
        let silent = (0..size).map(Rank).find(|rank| !hang.arrived.contains(*rank));
        if silent.is_some() {
            parts.insert(0, format!("nothing is heard of {}", self.late(&hang.arrived)));
        }
        let why = format!("no step for {}", self.training.settings.hang_after.unwrap_or_default());
        let message = format!("The gang hangs, with {why}: {}.", parts.join("; "));
        self.draft.event(self.job, Severity::Warning, "Hang".into(), message);
        let rank = silent.or(Some(hang.groups.0.first()?.named.first()?.replica))?;
        Some(Failure { rank, status: ExitStatus::Unhealthy { why }, count: 1, message: None })
    }

    fn describe(&self, group: &StackGroup) -> String {
        let first = group.named.first();
        let first = first.map(|one| format!("rank {} ({})", one.process, self.name(one.replica)));
        let more =
            if group.count > 1 { format!(" and {} more", group.count - 1) } else { String::new() };
        let who = first.unwrap_or_default() + &more;
        match &group.frames[..] {
            [] => format!("no answer from {who}"),
            frames => format!("{who} at {}", frames.join(" < ")),
        }
    }
}

pub(super) fn restart_when_known(draft: &mut Draft<'_>, job: JobId) {
    let Some(failure) =
        edit(draft, job, |edit| edit.diagnose().or_else(|| edit.missing())).flatten()
    else {
        return;
    };
    // The others cannot pause while they wait for it.
    lifecycle::dismiss(draft, replica_id(job, failure.rank));
    let gang =
        Gang { failure: Some(failure), stop_grace: Some(GRACE), ..draft.the_gang(job).clone() };
    draft.set_gang(job, Some(gang));
    lifecycle::stop(draft, job, AfterStop::Judge);
}
