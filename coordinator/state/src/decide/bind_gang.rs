//! Binds a gang to the nodes that the scheduler chose. The scheduler plans concurrently on a
//! snapshot, so this checks again that the gang is still waiting, every node is usable, and the
//! whole gang fits.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    GangPhase, GangSpec, JobPhase, NodeId, Placement, Rank, Reason, Resources, RoleIndex, Wait,
};

use crate::command::{Accepted, BindGang};
use crate::draft::Draft;
use crate::lifecycle;
use crate::messages;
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
    let sizes = draft.expect_job(id).gang.sizes();
    let size = (placement.nodes.len() as u32).clamp(*sizes.start(), *sizes.end());
    let spec = draft.expect_job(id).gang.resized(size);
    // With limited parallelism, some ranks may have succeeded already.
    let is_pending =
        |rank: &(Rank, RoleIndex, u32)| draft.replica(replica_id(id, rank.0)).is_none();
    let ranks: Vec<_> = spec.ranks().filter(is_pending).collect();
    let succeeded = spec.size() - ranks.len() as u32;
    let places = spec.places(succeeded);
    if placement.nodes.len() != places as usize {
        return Err(stale(format!("{} places for {places} ranks", placement.nodes.len())));
    }
    check_room(draft, &spec, placement)?;
    let contents = lifecycle::next_contents(draft, id);
    let contents =
        contents.map_err(|missing_refs| stale(Wait::MissingRefs { missing_refs }.to_string()))?;

    let fence = lifecycle::next_attempt(draft, id, spec);
    for ((rank, role, _), node) in ranks.into_iter().zip(&placement.nodes) {
        draft.set_replica(replica_id(id, rank), Some(Replica::assigned(role, *node, fence)));
    }
    lifecycle::set_job_phase(draft, id, JobPhase::Starting);
    let mut status = draft.expect_status(id).clone();
    if status.started.is_none() {
        status.started = Some(draft.now);
        draft.set_status(id, Some(status));
        lifecycle::set_deadline(draft, id);
    }
    messages::placed(draft, id, &placement.nodes);
    lifecycle::prepare_generation(draft, id, contents);
    Ok(Accepted::Bound(id))
}

fn stale(reason: String) -> Reason {
    Reason::StalePlan { reason }
}

/// Checks that every node is usable and has room for all the ranks assigned to it.
fn check_room(draft: &Draft<'_>, spec: &GangSpec, placement: &Placement) -> Result<(), Reason> {
    let mut requested: BTreeMap<NodeId, (BTreeSet<RoleIndex>, Resources)> = BTreeMap::new();
    for ((_, role, _), node) in spec.ranks().zip(&placement.nodes) {
        let (roles, sum) = requested.entry(*node).or_default();
        roles.insert(role);
        sum.add(&spec.role(role).pod.request());
    }
    for (id, (roles, requested)) in requested {
        let node = draft.node(id).ok_or_else(|| stale(format!("node {id} is gone")))?;
        if let Some(obstacle) =
            roles.iter().find_map(|role| node.obstacle(&spec.role(*role).pod.node_rules()))
        {
            return Err(stale(format!("node {} cannot be used any more: {obstacle}", node.name)));
        }
        let free = node.capacity.saturating_sub(&draft.base.reserved(id));
        if !free.covers(&requested) {
            return Err(stale(format!(
                "node {} has {free} free, {requested} is needed",
                node.name
            )));
        }
    }
    Ok(())
}
