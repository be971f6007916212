//! All or nothing: a placed gang has all its ranks, each once, under one fence; a gang that is not placed has no
//! replica that could run. So a job never has two live attempts. A gang that runs only some at a time has those, and those
//! that have succeeded, without a gap.

use muster_model::{GangPhase, Rank};

use super::{Violation, violated};
use crate::lifecycle::keeps;
use crate::record::{Replica, Survivor};
use crate::state::State;

const NAME: &str = "gangs are whole";

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, gang) in state.tables().gangs.iter() {
        let Some(job) = state.job(*id) else { continue };
        if gang.phase.is_placed() {
            let ranks = || state.replicas_of(*id).map(|(replica, _)| replica.rank);
            let started = match job.gang.at_a_time {
                None => job.gang.size(),
                Some(_) => ranks().count() as u32,
            };
            if !ranks().eq((0..started).map(Rank)) {
                return violated(NAME, format!("job {id} in {:?} lacks ranks", gang.phase));
            }
            let live = state.replicas_of(*id).filter(|(_, record)| !record.phase.is_exited());
            if job.gang.at_a_time.is_some_and(|most| live.count() > most as usize) {
                return violated(NAME, format!("job {id} runs too many ranks at a time"));
            }
            let mut others = state.replicas_of(*id).filter(|(_, one)| !keeps(&job.gang, one));
            if let Some((replica, record)) =
                others.find(|(_, record)| record.current_fence() != gang.fence())
            {
                let (has, want) = (record.current_fence(), gang.fence());
                return violated(NAME, format!("replica {replica} has fence {has}, not {want}"));
            }
        }
        let waits = |one: &Replica| one.survivor == Survivor::Paused && gang.phase.is_placed();
        let live = state.replicas_of(*id).find(|(_, one)| !one.phase.is_exited() && !waits(one));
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
                if state.replicas_of(*id).any(|(_, one)| !keeps(&job.gang, one)) =>
            {
                return violated(NAME, format!("job {id} waits and still has replicas"));
            }
            _ => {}
        }
    }
    Ok(())
}
