//! Marks the replicas of an unreachable node as lost once its agent's self-fencing timeout has
//! passed, so that their gangs can restart elsewhere. See
//! `docs/development/adr/0014-cut-off-agents.md`.
//!
//! The leader measures the timeout on its own clock. This module checks the conditions that are
//! visible in the state:
//!
//! * The node has not reconnected since.
//! * Its agent has a self-fencing timeout.
//! * Its agent knows the current members.

use muster_model::{Exit, ExitStatus, ReplicaPhase};

use crate::command::{Accepted, CutOff};
use crate::draft::Draft;
use crate::{lifecycle, messages};

pub(super) fn decide(draft: &mut Draft<'_>, cut: &CutOff) -> Accepted {
    let fencing = draft.base.fencing_timeout(cut.node);
    let is_still_unreachable = fencing.is_some_and(|(since, _)| since == cut.since);
    let node = if is_still_unreachable { draft.node(cut.node) } else { None };
    let Some(name) = node.map(|node| node.name.clone()) else { return Accepted::Done };
    for job in &cut.jobs {
        let on_node: Vec<_> =
            draft.base.replicas_on(cut.node).filter(|id| id.job == *job).collect();
        let live = |id| draft.replica(id).is_some_and(|replica| !replica.phase.is_exited());
        let live: Vec<_> = on_node.into_iter().filter(|id| live(*id)).collect();
        if live.is_empty() {
            continue;
        }
        messages::node_fenced(draft, *job, &name);
        for id in live {
            let exit = Exit { status: ExitStatus::Lost, after_stop: false, message: None };
            let at = draft.now;
            lifecycle::set_replica_phase(draft, id, ReplicaPhase::Exited { exit, at });
        }
    }
    Accepted::Done
}
