//! The tally of a placed gang matches its replicas.

use super::{Violation, violated};
use crate::record::{RoleTally, Survivor};
use crate::state::State;

pub(super) fn check(state: &State) -> Result<(), Violation> {
    for (id, gang) in state.tables().gangs.iter().filter(|(_, gang)| gang.phase.is_placed()) {
        let mut counted = vec![RoleTally::default(); gang.tally.len()];
        for (_, replica) in state.replicas_of(*id) {
            *counted[replica.role.0].slot(&replica.phase) += 1;
        }
        let paused =
            state.replicas_of(*id).filter(|(_, replica)| replica.survivor == Survivor::Paused);
        if counted != gang.tally || paused.count() != gang.paused as usize {
            return violated(
                "tallies match the replicas",
                format!("job {id}: tally {:?}, counted {counted:?}", gang.tally),
            );
        }
    }
    Ok(())
}
