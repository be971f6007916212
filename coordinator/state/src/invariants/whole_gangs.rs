//! Gangs are all-or-nothing. A placed gang has each of its ranks exactly once, under one fence, and
//! an unplaced gang has no live replica, so a job never has two live attempts. With limited
//! parallelism, the running and succeeded ranks form a range that starts at 0.

use muster_model::{GangPhase, JobId, RankSet, ReplicaId};

use super::{Violation, violated};
use crate::lifecycle::stays_succeeded;
use crate::record::{Replica, Survivor};
use crate::state::State;

const NAME: &str = "gangs are whole";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, gang) in state.tables().gangs.iter() {
        let Some(job) = state.job(*id) else { continue };
        // These replicas belong to no particular generation of the gang.
        let is_independent =
            |replica: &Replica| replica.index.is_some() || stays_succeeded(&job.gang, replica);
        if gang.phase.is_placed() {
            let ranks = || state.replicas_of(*id).map(|(replica, _)| replica.rank);
            let started = match job.gang.parallelism {
                None => job.gang.size(),
                Some(_) => ranks().count() as u32,
            };
            let is_array = job.gang.scheduling.array.is_some();
            let expected = if is_array { started_indexes(state, *id) } else { (0..started).into() };
            if !ranks().eq(expected.iter()) {
                return violated(NAME, format!("job {id} in {:?} lacks ranks", gang.phase));
            }

            let live = state.replicas_of(*id).filter(|(_, record)| !record.phase.is_exited());
            // The indexes of an array run to their end when its parallelism is lowered.
            if !is_array && job.gang.parallelism.is_some_and(|max| live.count() > max as usize) {
                return violated(NAME, format!("job {id} runs too many ranks at a time"));
            }

            let mut others = state.replicas_of(*id).filter(|(_, replica)| !is_independent(replica));
            if let Some((replica, record)) =
                others.find(|(_, record)| record.current_fence() != gang.fence())
            {
                let has = record.current_fence();
                let want = gang.fence();
                return violated(NAME, format!("replica {replica} has fence {has}, not {want}"));
            }
        }

        let is_paused =
            |replica: &Replica| replica.survivor == Survivor::Paused && gang.phase.is_placed();
        let live = state
            .replicas_of(*id)
            .find(|(_, replica)| !replica.phase.is_exited() && !is_paused(replica));
        match (gang.phase, live) {
            (
                GangPhase::Waiting | GangPhase::Released | GangPhase::Backoff { .. },
                Some((r, _)),
            ) => {
                return violated(
                    NAME,
                    format!("replica {r} lives while its gang is {:?}", gang.phase),
                );
            }
            (GangPhase::Waiting, None)
                if state.replicas_of(*id).any(|(_, replica)| !is_independent(replica)) =>
            {
                return violated(NAME, format!("job {id} waits and still has replicas"));
            }
            _ => {}
        }
    }

    Ok(())
}

/// The ranks of an array that must have a record. Only a cancellation leaves a gap.
fn started_indexes(state: &State, job: JobId) -> RankSet {
    let Some(status) = state.status(job) else { return RankSet::default() };
    let cancelled = status.cancelled_indexes.union(&status.reopened_indexes);
    let gaps = cancelled.iter().filter(|&rank| state.replica(ReplicaId { job, rank }).is_none());
    RankSet::from(0..state.next_new_rank(job)).difference(&gaps.collect())
}
