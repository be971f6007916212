//! Continues from a backup, which is behind what the agents have done since.
//!
//! A replica that runs in the backup may have ended, or been replaced. Its agent then reports it as
//! lost, which is not the job's fault: the gang is evicted and runs again. Agents may also still
//! run replicas under job ids and attempts that the backup has not handed out yet, so both skip
//! ahead. So do the accounts of namespaces, which own files on the nodes.

use muster_model::{
    Attempt, ExitStatus, GangPhase, JobId, MemberId, NAMESPACE_IDS, ReplicaId, ReplicaPhase,
    Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::Survivor;
use crate::state::State;

/// More than the number of attempts that any job is expected to have begun since the backup.
const ATTEMPT_GAP: u32 = 1000;

/// The least number of account ids that a restore skips.
const ACCOUNT_GAP: u64 = 10_000;
/// One more is skipped for each such period since the backup, so that two restores of one backup
/// continue with different ids.
const MILLIS_PER_ACCOUNT: u64 = 10_000;

/// The ids and attempts with which the latest restore continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// Jobs with lower ids come from the backup.
    pub first_job: JobId,
    /// The next attempt of those jobs.
    pub first_attempt: Attempt,
}

impl State {
    /// A number that grows with every restore, and is 0 before the first. It tells a restored
    /// cluster from what is left of the one that it replaces.
    pub fn epoch(&self) -> u64 {
        self.meta().restored.map_or(0, |point| point.first_job.0)
    }
}

pub(crate) fn decide(draft: &mut Draft<'_>, taken: Timestamp) -> Accepted {
    let base = draft.base;
    // The member that starts from the restored state announces its own address.
    let members: Vec<MemberId> = base.tables().members.iter().map(|(id, _)| *id).collect();
    for id in members {
        draft.set_member(id, None);
    }
    let gangs = &base.tables().gangs;
    let last_attempt = gangs.iter().map(|(_, gang)| gang.attempt.0).max().unwrap_or(0);
    draft.set_restore_point(RestorePoint {
        // Ids grow far more slowly than the clock, so this also holds if one backup is restored
        // twice.
        first_job: base.meta().next_job.next().max(JobId(draft.now.0)),
        first_attempt: Attempt((last_attempt / ATTEMPT_GAP + 1) * ATTEMPT_GAP),
    });
    draft.skip_namespace_accounts(account_gap(draft, taken));
    for (job, _) in gangs.iter().filter(|(_, gang)| gang.phase.is_placed()) {
        lifecycle::run_time::skip_since(draft, *job, taken);
        if lifecycle::array::is_array(draft, *job) {
            lifecycle::array::skip_since(draft, *job, taken);
        }
    }
    Accepted::Done
}

/// Returns how many account ids may have been handed out since the backup.
fn account_gap(draft: &Draft<'_>, taken: Timestamp) -> u32 {
    let gap = ACCOUNT_GAP + draft.now.since(taken).0 / MILLIS_PER_ACCOUNT;
    let total = NAMESPACE_IDS.end - NAMESPACE_IDS.start;
    let unused = total.saturating_sub(draft.base.meta().namespace_accounts);
    // A wrong clock must not use up the range.
    u32::try_from(gap).unwrap_or(u32::MAX).min(unused / 2)
}

/// Returns `attempt`, or a later one if the job may have used it between a backup and its restore.
pub(crate) fn unused_attempt(draft: &Draft<'_>, job: JobId, attempt: Attempt) -> Attempt {
    match draft.restore_point() {
        Some(point) if job < point.first_job => attempt.max(point.first_attempt),
        _ => attempt,
    }
}

/// Evicts a gang that was placed before a restore, if the reported phase shows that its node has
/// moved on since the backup. Returns the phase to record.
pub(crate) fn evict_if_outdated(
    draft: &mut Draft<'_>,
    id: ReplicaId,
    mut phase: ReplicaPhase,
) -> ReplicaPhase {
    let Some(replica) = draft.replica(id) else { return phase };
    let gang = draft.expect_gang(id.job);
    let is_live = matches!(gang.phase, GangPhase::Preparing | GangPhase::Running);

    // A lost index of an array runs again anyway.
    if !is_live
        || replica.index.is_some()
        || unused_attempt(draft, id.job, gang.attempt) == gang.attempt
    {
        return phase;
    }

    let is_outdated = match &mut phase {
        ReplicaPhase::Exited { exit, .. } if exit.after_stop || exit.status == ExitStatus::Lost => {
            exit.after_stop = true;
            true
        }
        ReplicaPhase::Running { .. } => {
            gang.phase == GangPhase::Preparing && replica.survivor == Survivor::No
        }
        _ => false,
    };

    if is_outdated {
        let rank = draft.expect_job(id.job).gang.rank_name(id.rank);
        let reason = format!(
            "the coordinator was restored from a backup, and {rank} has ended or restarted since \
             that backup was taken"
        );
        lifecycle::evict(draft, id.job, reason, None);
    }

    phase
}
