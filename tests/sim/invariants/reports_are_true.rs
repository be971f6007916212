//! A replica's committed phase is true under its fence: a ready replica was prepared, a running one
//! was started, and an exited one has no process left. A stale report has no effect.

use std::collections::BTreeSet;

use muster_model::ReplicaPhase;
use muster_state::{Change, Changes, Survivor};

use crate::agent::Agent;
use crate::history::History;
use crate::violation::{Violation, ensure};
use crate::wire::Key;

const INVARIANT: &str = "what is committed about a replica is true";

/// The replicas that were actually prepared and started during the run.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) prepared: BTreeSet<Key>,
    pub(crate) started: BTreeSet<Key>,
}

/// Call this after the entry was added to the history.
pub(crate) fn hold(
    facts: &Facts,
    history: &History,
    agents: &[Agent],
    changes: &Changes,
) -> Result<(), Violation> {
    for change in changes.iter() {
        let Change::Replica(id, new) = change else { continue };
        let left = history.before.replica(*id).map(|old| (*id, old.fence));
        let left = left.filter(|(_, fence)| new.as_ref().is_none_or(|new| new.fence != *fence));
        for agent in agents {
            let lives = |key| agent.processes.shims.get(&key).is_some_and(|shim| !shim.has_ended());
            ensure(!left.is_some_and(lives), INVARIANT, || {
                format!("{left:?} is given up, and still lives on {}", agent.name)
            })?;
        }

        let Some(replica) = new else { continue };
        let key = (*id, replica.fence);
        let shims = || agents.iter().filter_map(|agent| agent.processes.shims.get(&key));
        let holds = match &replica.phase {
            ReplicaPhase::Assigned => true,
            ReplicaPhase::Ready { .. } if replica.survivor == Survivor::Paused => {
                shims().all(|shim| shim.under.is_none())
            }
            ReplicaPhase::Ready { .. } => facts.prepared.contains(&key),
            ReplicaPhase::Running { .. } => facts.started.contains(&key),
            ReplicaPhase::Exited { .. } => shims().all(crate::processes::Shim::has_ended),
        };

        ensure(holds, INVARIANT, || {
            let stages: Vec<_> = shims().map(|shim| shim.stage.clone()).collect();
            format!("{id} under {} is {:?}, and really {stages:?}", replica.fence, replica.phase)
        })?;
    }

    Ok(())
}
