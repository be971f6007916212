use std::collections::BTreeSet;

use muster_model::{PlacedReplica, Rank};

use super::*;

const MODEL: &str = "nvidia.com/gpu.product";

/// Returns nodes with these models and numbers of GPUs, numbered from 0.
fn views(nodes: &[(&str, u64)]) -> Vec<NodeView> {
    let view =
        |(id, (model, gpus)): (u32, &(&str, u64))| labelled(node(id, gpu(8, *gpus)), MODEL, model);
    (0..).zip(nodes).map(view).collect()
}

fn spread(replicas: u32) -> RoleView {
    RoleView { spread: true, ..role("Worker", replicas, gpu(1, 1)) }
}

#[test]
fn a_gang_gets_one_model_whenever_one_has_room_and_starts_whenever_all_have() {
    let models = ["a", "b", "a", "b", "c"];
    // Every way to give five nodes 0 to 2 GPUs.
    for number in 0..3_u64.pow(5) {
        let sizes = (0..5).map(|digit| number / 3_u64.pow(digit) % 3);
        let nodes: Vec<(&str, u64)> = models.into_iter().zip(sizes).collect();
        let room = |model| nodes.iter().filter(|node| node.0 == model).map(|node| node.1).sum();
        let rooms: [u64; 3] = ["a", "b", "c"].map(room);

        for size in 2..=5 {
            let roles = [role("Master", 1, gpu(1, 1)), role("Worker", size - 1, gpu(1, 1))];
            let placed = cluster(views(&nodes)).start(&roles);
            let used: BTreeSet<&str> = placed.iter().map(|id| models[*id as usize]).collect();
            let has_one = rooms.iter().any(|room| *room >= size.into());
            assert_eq!(used.len() == 1, has_one, "{size} on {nodes:?}: {placed:?}");
            assert_eq!(placed.is_empty(), rooms.iter().sum::<u64>() < size.into());
        }
    }
}

#[test]
fn a_role_without_gpus_may_use_a_node_of_another_model() {
    let mut nodes = views(&[("a", 1), ("b", 1), ("b", 1)]);
    nodes[0].capacity = gpu(32, 1);
    let roles = [role("Launcher", 1, cpu(16)), role("Worker", 2, gpu(1, 1))];
    assert_eq!(cluster(nodes).start(&roles), [0, 1, 2]);
}

#[test]
fn spreading_topology_and_avoided_nodes_go_before_one_model() {
    let three = || views(&[("a", 4), ("b", 4), ("b", 4)]);
    assert_eq!(cluster(three()).start(&[spread(2)]), [1, 2]);
    assert_eq!(cluster(three()).start(&[spread(3)]), [0, 1, 2]);

    let mut nodes = three();
    nodes[2] = tainted(nodes[2].clone(), "old", TaintEffect::PreferNoSchedule);
    assert_eq!(cluster(nodes).start(&[spread(2)]), [0, 1]);

    let in_racks = three().into_iter().zip(["r1", "r1", "r2"]);
    let nodes = in_racks.map(|(node, rack)| labelled(node, "rack", rack));
    let topology = Some(TopologyRequest::Preferred("rack".into()));
    let worker = RoleView { topology, ..role("Worker", 2, gpu(1, 4)) };
    assert_eq!(cluster(nodes).start(&[worker]), [0, 1]);
}

#[test]
fn an_elastic_gang_takes_one_model_only_at_its_full_size() {
    let mut nodes = cluster(views(&[("a", 1), ("b", 1), ("b", 1)]));
    let shape = nodes.shape(&[spread(1)], None);
    assert_eq!(ids(&nodes.fit(&shape, 1, FOREVER).unwrap()), [1, 2]);
    assert_eq!(ids(&nodes.fit(&shape, 2, FOREVER).unwrap()), [0, 1, 2]);
}

#[test]
fn a_lost_node_is_replaced_by_one_of_the_same_model() {
    let mut nodes = cluster(views(&[("a", 1), ("b", 1), ("b", 1)]));
    let shape = nodes.shape(&[spread(2)], None);
    let slot = Slot::from(NodeId(1));
    nodes.take(&shape, RoleIndex(0), slot);
    let kept = [PlacedReplica {
        rank: Rank(0),
        role: RoleIndex(0),
        slot,
        since: Timestamp(0),
        is_releasing: false,
    }];
    let repair = Repair { kept: &kept, min_size: 2, max_size: 2, replaceable: 2 };
    assert_eq!(ids(&nodes.repair(&shape, &repair, FOREVER).unwrap()), [1, 2]);
}
