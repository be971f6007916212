//! Replicas whose processes outlive a failed generation (ADR 7).
//!
//! They are asked to pause where others are told to stop. One that has paused is ready for the next generation, and runs
//! again when it has acknowledged that. One that cannot pause in time stops by itself.

use muster_model::{
    AfterStop, ExitStatus, GangPhase, JobId, ReplicaId, ReplicaPhase, Survival, seeded_bug,
};

use super::settle::settle;
use super::{placement, replica, stop};
use crate::draft::Draft;
use crate::record::{Failure, Gang, Replica, Survivor};
use crate::training;

/// Takes what a replica says of itself in the current generation.
pub(crate) fn survival_reported(draft: &mut Draft<'_>, id: ReplicaId, survival: Survival) {
    let Some(old) = draft.replica(id).cloned() else { return };
    match (draft.the_gang(id.job).phase, survival) {
        (GangPhase::Running, _) => {
            let (phase, is_adopting) = match old.survivor {
                Survivor::Paused => (ReplicaPhase::Running { since: draft.now }, true),
                _ => (old.phase.clone(), false),
            };
            let is_able = survival != Survival::No && matches!(phase, ReplicaPhase::Running { .. });
            let survivor = if is_able { Survivor::Able } else { Survivor::No };
            replica::write(draft, id, Replica { phase, survivor, ..old });
            if is_adopting {
                replica::show_running(draft, id);
            }
            if matches!(survival, Survival::Broken | Survival::Paused { .. }) {
                fail_generation(draft, id);
            }
        }
        (GangPhase::Stopping { next: AfterStop::Judge }, _) if old.survivor == Survivor::Able => {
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

/// An exception counts as if it had ended its process. If it only follows from the loss of a peer, the blame moves there.
fn fail_generation(draft: &mut Draft<'_>, id: ReplicaId) {
    let failure =
        Some(Failure { rank: id.rank, status: ExitStatus::Code(1), count: 0, message: None });
    let gang = Gang { failure, ..draft.the_gang(id.job).clone() };
    draft.set_gang(id.job, Some(gang));
    stop(draft, id.job, AfterStop::Judge);
}

/// Lets a replica be stopped like any other.
pub(crate) fn dismiss(draft: &mut Draft<'_>, id: ReplicaId) {
    if let Some(old) = draft.replica(id).cloned() {
        replica::write(draft, id, Replica { survivor: Survivor::No, ..old });
    }
}

/// Dismisses the paused replicas of which something holds. Answers whether there were any.
fn dismiss_paused(
    draft: &mut Draft<'_>,
    job: JobId,
    goes: impl Fn(&Draft<'_>, ReplicaId) -> bool,
) -> bool {
    let paused = draft.the_gang(job).paused;
    if paused > 0 {
        for id in draft.replica_ids(job) {
            if draft.replica(id).is_some_and(|one| one.survivor == Survivor::Paused)
                && goes(draft, id)
            {
                dismiss(draft, id);
            }
        }
    }
    draft.the_gang(job).paused < paused
}

/// An open generation ends. Who has not acknowledged it may have entered it all the same, and so is not paused.
pub(super) fn dismiss_adopting(draft: &mut Draft<'_>, job: JobId) {
    dismiss_paused(draft, job, |_, _| !seeded_bug("keep_adopting"));
}

/// Dismisses those that must leave their node, and the one that is blamed: its error may stick to its process, as those of
/// CUDA do. Answers whether there were any.
pub(super) fn dismiss_unfit(draft: &mut Draft<'_>, job: JobId) -> bool {
    let blamed = draft.the_gang(job).failure.as_ref().map(|failure| failure.rank);
    dismiss_paused(draft, job, |draft, id| {
        Some(id.rank) == blamed || !placement::may_stay(draft, id)
    })
}
