//! A placement from the scheduler. It was planned beside the decide loop on a snapshot, so
//! everything is checked again: the gang still waits, every node is usable, and the whole gang fits.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    GangPhase, GangSpec, JobPhase, NodeId, Placement, Rank, Reason, Resources, RoleIndex, Wait,
};

use crate::command::{Accepted, BindGang};
use crate::draft::Draft;
use crate::lifecycle;
use crate::narrate;
use crate::record::{Replica, replica_id};

pub(super) fn decide(draft: &mut Draft<'_>, bind: &BindGang) -> Result<Accepted, Reason> {
    let placement = &bind.placement;
    let id = placement.job;
    let Some(gang) = draft.gang(id) else {
        return Err(stale(format!("job {id} is gone")));
    };
    if gang.phase != GangPhase::Waiting || gang.attempt != placement.attempt {
        return Err(stale(format!("the gang of job {id} does not wait for this placement")));
    }
    let sizes = draft.the_job(id).gang.sizes();
    let size = (placement.nodes.len() as u32).clamp(*sizes.start(), *sizes.end());
    let spec = draft.the_job(id).gang.resized(size);
    // Some may have run already, if they do not need each other.
    let waits = |rank: &(Rank, RoleIndex, u32)| draft.replica(replica_id(id, rank.0)).is_none();
    let ranks: Vec<_> = spec.ranks().filter(waits).collect();
    let succeeded = spec.size() - ranks.len() as u32;
    let places = spec.places(succeeded);
    if placement.nodes.len() != places as usize {
        return Err(stale(format!("{} places for {places} ranks", placement.nodes.len())));
    }
    check_room(draft, &spec, placement)?;
    let contents = lifecycle::next_contents(draft, id);
    let contents = contents.map_err(|lacks| stale(Wait::Lacks { lacks }.to_string()))?;

    let fence = lifecycle::next_attempt(draft, id, spec);
    for ((rank, role, _), node) in ranks.into_iter().zip(&placement.nodes) {
        draft.set_replica(replica_id(id, rank), Some(Replica::assigned(role, *node, fence)));
    }
    lifecycle::set_job_phase(draft, id, JobPhase::Starting);
    let mut status = draft.the_status(id).clone();
    if status.started.is_none() {
        status.started = Some(draft.now);
        draft.set_status(id, Some(status));
        lifecycle::set_deadline(draft, id);
    }
    narrate::placed(draft, id, &placement.nodes);
    lifecycle::prepare_generation(draft, id, contents);
    Ok(Accepted::Bound(id))
}

fn stale(why: String) -> Reason {
    Reason::StalePlan { why }
}

/// Whether every node is usable and has room for all the ranks that it would get.
fn check_room(draft: &Draft<'_>, spec: &GangSpec, placement: &Placement) -> Result<(), Reason> {
    let mut wanted: BTreeMap<NodeId, (BTreeSet<RoleIndex>, Resources)> = BTreeMap::new();
    for ((_, role, _), node) in spec.ranks().zip(&placement.nodes) {
        let (roles, sum) = wanted.entry(*node).or_default();
        roles.insert(role);
        sum.add(&spec.role(role).pod.request());
    }
    for (id, (roles, wanted)) in wanted {
        let node = draft.node(id).ok_or_else(|| stale(format!("node {id} is gone")))?;
        if let Some(why) =
            roles.iter().find_map(|role| node.obstacle(&spec.role(*role).pod.node_rules()))
        {
            return Err(stale(format!("node {} cannot be used any more: {why}", node.name)));
        }
        let free = node.capacity.saturating_sub(&draft.base.reserved(id));
        if !free.covers(&wanted) {
            return Err(stale(format!("node {} has {free} free, {wanted} is needed", node.name)));
        }
    }
    Ok(())
}
