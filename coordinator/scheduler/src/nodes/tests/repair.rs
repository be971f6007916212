//! Tests the slots of restarting gangs.

use muster_model::annotations::SPARE;
use muster_model::{PlacedReplica, Rank};

use super::topology::racked;
use super::*;

/// Repairs a gang whose ranks were on `before`. `None` is a rank that has lost its node.
fn repair(
    mut nodes: Nodes,
    role: RoleView,
    before: &[Option<u32>],
    max_size: u32,
) -> Option<Vec<u32>> {
    let min_size = role.replicas;
    let replaceable = before.len() as u32;
    let shape = nodes.shape(&[role], None);
    let replica = |(rank, node): (u32, &Option<u32>)| {
        let rank = Rank(rank);
        let role = RoleIndex(0);
        let since = Timestamp(0);
        Some(PlacedReplica {
            rank,
            role,
            slot: NodeId((*node)?).into(),
            since,
            is_releasing: false,
        })
    };
    let kept: Vec<PlacedReplica> = (0..).zip(before).filter_map(replica).collect();
    for replica in kept.iter() {
        nodes.take(&shape, replica.role, replica.slot);
    }
    let request = Repair { kept: &kept, min_size, max_size, replaceable };
    nodes.repair(&shape, &request, FOREVER).as_deref().map(ids)
}

fn spare(node: NodeView) -> NodeView {
    tainted(node, SPARE, TaintEffect::NoSchedule)
}

/// Returns three regular nodes and the spare 3.
fn with_spare() -> Nodes {
    cluster([node(0, cpu(1)), node(1, cpu(1)), node(2, cpu(1)), spare(node(3, cpu(1)))])
}

fn workers(replicas: u32) -> RoleView {
    role("W", replicas, cpu(1))
}

#[test]
fn a_lost_rank_takes_a_spare_before_a_regular_node() {
    assert_eq!(repair(with_spare(), workers(2), &[None, Some(1)], 2), Some(vec![3, 1]));
    assert_eq!(repair(with_spare(), workers(3), &[None, Some(1), None], 3), Some(vec![3, 1, 0]));
}

#[test]
fn a_gang_that_keeps_nothing_uses_only_spares() {
    assert_eq!(repair(with_spare(), workers(1), &[None], 1), Some(vec![3]));
    assert_eq!(repair(with_spare(), workers(2), &[None, None], 2), None);
}

#[test]
fn an_elastic_gang_shrinks_to_what_fits_and_does_not_grow_onto_spares() {
    assert_eq!(repair(with_spare(), workers(1), &[Some(1)], 8), Some(vec![1, 0, 2]));
    let before = [Some(0), None, Some(1)];
    assert_eq!(repair(sized([1, 1].map(cpu)), workers(2), &before, 3), Some(vec![0, 1]));
    assert_eq!(repair(sized([1, 1].map(cpu)), workers(3), &before, 3), None);
    assert_eq!(repair(sized([1, 1].map(cpu)), workers(1), &before, 1), Some(vec![0]));
}

#[test]
fn spread_replicas_share_a_node_only_to_reach_their_minimum() {
    let spread = |replicas| RoleView { spread: true, ..workers(replicas) };
    let before = [Some(0), None, None];
    assert_eq!(repair(sized([4, 4].map(cpu)), spread(2), &before, 3), Some(vec![0, 1]));
    assert_eq!(repair(sized([4, 4].map(cpu)), spread(3), &before, 3), Some(vec![0, 1, 0]));
}

#[test]
fn a_gang_without_gpus_takes_no_spare_that_has_some() {
    let nodes = cluster([node(0, cpu(1)), spare(node(1, gpu(8, 8)))]);
    assert_eq!(repair(nodes, workers(2), &[Some(0), None], 2), None);
}

#[test]
fn a_repair_keeps_a_required_domain_and_stays_close_to_a_preferred_one() {
    let repair = |places: &[&str], topology: fn(String) -> TopologyRequest| {
        let mut views = racked(places);
        views[1] = spare(views[1].clone());
        let role = RoleView { topology: Some(topology("rack".into())), ..workers(2) };
        repair(cluster(views), role, &[Some(0), None], 2)
    };
    assert_eq!(repair(&["a/1", "a/2", "a/1"], TopologyRequest::Required), Some(vec![0, 2]));
    assert_eq!(repair(&["a/1", "a/2", "a/3"], TopologyRequest::Required), None);
    assert_eq!(repair(&["a/1", "a/2", "a/1"], TopologyRequest::Preferred), Some(vec![0, 2]));
    assert_eq!(repair(&["a/1", "a/2", "a/3"], TopologyRequest::Preferred), Some(vec![0, 1]));
}

#[test]
fn optional_replicas_leave_room_for_a_lost_master() {
    let mut nodes = sized([cpu(2), cpu(4)]);
    let shape = nodes.shape(&[role("Master", 1, cpu(1)), role("Worker", 1, cpu(2))], None);
    let rank = Rank(1);
    let role = RoleIndex(1);
    let slot = NodeId(0).into();
    nodes.take(&shape, role, slot);
    let kept = [PlacedReplica { rank, role, slot, since: Timestamp(0), is_releasing: false }];
    let request = Repair { kept: &kept, min_size: 2, max_size: 4, replaceable: 2 };
    assert_eq!(ids(&nodes.repair(&shape, &request, FOREVER).unwrap()), [1, 0, 1]);
}
