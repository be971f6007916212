//! Survivors: replicas whose processes outlive a failed generation (ADR 7).
//!
//! Survivors are ordered to pause instead of stopping. A paused replica counts as ready for the
//! next generation, and runs again once it has acknowledged that generation. A replica that cannot
//! pause in time stops by itself.

use muster_model::{
    AfterStop, ExitStatus, GangPhase, JobId, ReplicaId, ReplicaPhase, Survival, seeded_bug,
};

use super::settle::settle;
use super::{placement, replica, stop};
use crate::draft::Draft;
use crate::record::{Failure, Gang, Replica, Survivor};
use crate::training;

/// Applies a replica's survival report for the current generation.
pub(crate) fn apply_survival_report(draft: &mut Draft<'_>, id: ReplicaId, survival: Survival) {
    let Some(old) = draft.replica(id).cloned() else { return };
    match (draft.expect_gang(id.job).phase, survival) {
        (GangPhase::Running, _) => {
            let (phase, is_adopting) = match old.survivor {
                Survivor::Paused => (ReplicaPhase::Running { since: draft.now }, true),
                _ => (old.phase.clone(), false),
            };
            let is_able = survival != Survival::No && matches!(phase, ReplicaPhase::Running { .. });
            let survivor = if is_able { Survivor::Able } else { Survivor::No };
            replica::write(draft, id, Replica { phase, survivor, ..old });
            if is_adopting {
                replica::mark_running_if_deciding(draft, id);
            }
            if matches!(survival, Survival::Broken | Survival::Paused { .. }) {
                fail_generation(draft, id);
            }
        }
        (GangPhase::Stopping { next: AfterStop::EvaluateFailure }, _)
            if old.survivor == Survivor::Able =>
        {
            let store_port = match survival {
                Survival::Paused { store_port } => store_port,
                _ if seeded_bug("assume_paused") => None,
                _ => return,
            };
            let phase = ReplicaPhase::Ready { store_port, free_port: None };
            replica::write(draft, id, Replica { phase, survivor: Survivor::Paused, ..old });
            training::replica_exited(draft, id);
            settle(draft, id.job);
        }
        _ => {}
    }
}

/// Fails the generation as if the caught exception had ended the process. If the exception was
/// caused by a lost peer, that peer is blamed later.
fn fail_generation(draft: &mut Draft<'_>, id: ReplicaId) {
    let failure =
        Some(Failure { rank: id.rank, status: ExitStatus::Code(1), count: 0, message: None });
    let gang = Gang { failure, ..draft.expect_gang(id.job).clone() };
    draft.set_gang(id.job, Some(gang));
    stop(draft, id.job, AfterStop::EvaluateFailure);
}

/// Clears a replica's survivor status, so that it is stopped like any other.
pub(crate) fn dismiss(draft: &mut Draft<'_>, id: ReplicaId) {
    if let Some(old) = draft.replica(id).cloned() {
        replica::write(draft, id, Replica { survivor: Survivor::No, ..old });
    }
}

/// Dismisses the paused replicas that match a predicate. Returns whether there were any.
fn dismiss_paused(
    draft: &mut Draft<'_>,
    job: JobId,
    should_dismiss: impl Fn(&Draft<'_>, ReplicaId) -> bool,
) -> bool {
    let paused = draft.expect_gang(job).paused;
    if paused > 0 {
        for id in draft.replica_ids(job) {
            if draft.replica(id).is_some_and(|replica| replica.survivor == Survivor::Paused)
                && should_dismiss(draft, id)
            {
                dismiss(draft, id);
            }
        }
    }
    draft.expect_gang(job).paused < paused
}

/// Dismisses the survivors that have not acknowledged the generation that is ending. They may have
/// entered it anyway, so they cannot be treated as paused.
pub(super) fn dismiss_adopting(draft: &mut Draft<'_>, job: JobId) {
    dismiss_paused(draft, job, |_, _| !seeded_bug("keep_adopting"));
}

/// Dismisses the survivors that must leave their node, and the blamed one, whose process may be
/// permanently broken, as after a CUDA error. Returns whether there were any.
pub(super) fn dismiss_unfit(draft: &mut Draft<'_>, job: JobId) -> bool {
    let blamed = draft.expect_gang(job).failure.as_ref().map(|failure| failure.rank);
    dismiss_paused(draft, job, |draft, id| {
        Some(id.rank) == blamed || !placement::may_stay(draft, id)
    })
}
