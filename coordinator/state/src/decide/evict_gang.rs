//! Evicts a gang from a node that is being drained. The gang leaves all its other nodes too, unless
//! it is an array or its checkpoints are on them.
//!
//! The node must be cordoned, or the gang could return immediately. A gang without a live replica
//! on the node is left alone, so that a repeated command does not evict it from its next placement.

use muster_model::{GangPhase, Reason, RestartPolicy};

use super::named_node;
use crate::command::{Accepted, EvictGang};
use crate::draft::Draft;
use crate::lifecycle;

pub(super) fn decide(draft: &mut Draft<'_>, evict: &EvictGang) -> Result<Accepted, Reason> {
    let (id, node) = named_node(draft, &evict.node)?;
    if node.cordoned.is_none() {
        return Err(Reason::NodeNotCordoned { node: node.name });
    }
    let on_node = draft.base.replicas_on(id).filter(|replica| replica.job == evict.job);
    let live: Vec<_> =
        on_node.filter(|id| draft.replica(*id).is_some_and(|r| !r.phase.is_exited())).collect();
    if live.is_empty() {
        return Ok(Accepted::Done);
    }
    let job = draft.expect_job(evict.job);
    let forbids_restart = job.gang.roles.iter().any(|role| role.restart == RestartPolicy::Never);
    let would_restart = !matches!(
        draft.expect_gang(evict.job).phase,
        GangPhase::Draining { .. } | GangPhase::Finishing | GangPhase::Stopping { .. }
    );
    if forbids_restart && would_restart && !evict.force {
        return Err(Reason::RestartForbidden { job: job.key.clone() });
    }
    let reason = format!("node {} is drained", node.name);
    if would_restart && job.gang.scheduling.array.is_some() {
        lifecycle::array::evict(draft, &live, &reason, evict.grace);
    } else {
        lifecycle::evict(draft, evict.job, reason, evict.grace);
    }
    Ok(Accepted::Done)
}
