//! Tests of the placement of gangs.

use std::collections::BTreeMap;

use muster_model::{NodeName, RoleName, Taint, TaintEffect, Wait};

use super::*;

mod brute_force;
mod eligibility;
mod gpu_models;
mod gpus;
mod repair;
mod topology;

fn cpu(cores: u64) -> Resources {
    Resources::new().with("cpu", cores * 1000)
}

fn gpu(cores: u64, gpus: u64) -> Resources {
    cpu(cores).with("nvidia.com/gpu", gpus)
}

fn node(id: u32, capacity: Resources) -> NodeView {
    NodeView {
        id: NodeId(id),
        name: NodeName::new(format!("n{id}")).unwrap(),
        labels: BTreeMap::new(),
        capacity,
        usable: true,
        cordoned: false,
        taints: Vec::new(),
    }
}

fn labelled(mut node: NodeView, key: &str, value: &str) -> NodeView {
    node.labels.insert(key.to_owned(), value.to_owned());
    node
}

fn tainted(node: NodeView, key: &str, effect: TaintEffect) -> NodeView {
    NodeView { taints: vec![Taint::new(key, "a100", effect).unwrap()], ..node }
}

fn role(name: &str, replicas: u32, request: Resources) -> RoleView {
    let name = RoleName(name.into());
    let rules = NodeRules::default();
    RoleView { name, replicas, request, gpu_share: 0, rules, spread: false, topology: None }
}

fn cluster(views: impl IntoIterator<Item = NodeView>) -> Nodes {
    let mut nodes = Nodes::default();
    for view in views {
        nodes.set_node(view);
    }
    nodes
}

/// Returns nodes with these capacities, numbered from 0.
fn sized(capacities: impl IntoIterator<Item = Resources>) -> Nodes {
    cluster((0..).zip(capacities).map(|(id, capacity)| node(id, capacity)))
}

fn ids(slots: &[Slot]) -> Vec<u32> {
    slots.iter().map(|slot| slot.node.0).collect()
}

impl Nodes {
    /// Runs one replica on a node.
    fn occupy(&mut self, node: u32, request: Resources) -> Shape {
        let shape = self.shape(&[role("Other", 1, request)], None);
        self.take(&shape, RoleIndex(0), NodeId(node).into());
        shape
    }

    /// Places a gang, and returns its nodes, or nothing if it does not fit.
    fn start(&mut self, roles: &[RoleView]) -> Vec<u32> {
        let shape = self.shape(roles, None);
        ids(&self.start_shape(&shape))
    }

    fn start_shape(&mut self, shape: &Shape) -> Vec<Slot> {
        let slots = self.fit(shape, 0, FOREVER);
        assert_eq!(self.fits(shape, FOREVER), slots.is_some());
        let slots = slots.unwrap_or_default();
        assert!(self.slots_fit(shape, &slots, FOREVER));
        self.take_gang(shape, &slots);
        slots
    }

    fn wait(&mut self, roles: &[RoleView]) -> Wait {
        let shape = self.shape(roles, None);
        assert_eq!(self.fit(&shape, 0, FOREVER), None);
        self.misfit(&shape)
    }
}

#[test]
fn spread_replicas_share_a_node_only_if_there_is_no_other() {
    for (free, expected) in [
        (&[8, 8, 8][..], [0, 1, 2]),
        (&[8, 8], [0, 0, 1]),
        (&[1, 0, 8], [0, 2, 2]),
        (&[8], [0, 0, 0]),
    ] {
        let worker = RoleView { spread: true, ..role("Worker", 3, cpu(1)) };
        assert_eq!(sized(free.iter().copied().map(cpu)).start(&[worker]), expected, "{free:?}");
    }
}

#[test]
fn spread_roles_avoid_each_others_nodes() {
    for workers in [1, 2] {
        let spread = |name, replicas| RoleView { spread: true, ..role(name, replicas, cpu(1)) };
        let roles = [spread("Master", 1), spread("Worker", workers)];
        let mut nodes = sized([8, 8, 8].map(cpu)).start(&roles);
        nodes.sort_unstable();
        nodes.dedup();
        assert_eq!(nodes.len(), 1 + workers as usize);
    }
}

#[test]
fn a_gang_goes_to_the_smallest_node_that_holds_all_of_it() {
    let roles = [role("Master", 1, cpu(1)), role("Worker", 3, cpu(1))];
    assert_eq!(sized([16, 4, 8].map(cpu)).start(&roles), [1, 1, 1, 1]);
}

#[test]
fn a_large_gang_fills_few_nodes_and_numbers_its_ranks_node_by_node() {
    assert_eq!(sized([2, 4, 4].map(cpu)).start(&[role("Worker", 6, cpu(1))]), [1, 1, 1, 1, 0, 0]);
}

#[test]
fn gangs_without_gpus_leave_gpu_nodes_alone() {
    assert_eq!(sized([gpu(8, 8), cpu(64)]).start(&[role("Worker", 2, cpu(4))]), [1, 1]);
}

#[test]
fn the_role_with_devices_is_placed_first_and_the_other_joins_it() {
    let roles = [role("Master", 1, cpu(1)), role("Worker", 2, gpu(3, 4))];
    assert_eq!(sized([cpu(16), gpu(4, 4), gpu(4, 4)]).start(&roles), [1, 1, 2]);
}

#[test]
fn gangs_without_requests_spread() {
    let mut nodes = sized([2, 2].map(cpu));
    let places = [(); 4].map(|()| nodes.start(&[role("Worker", 2, Resources::new())]));
    assert_eq!(places, [[0, 0], [1, 1], [0, 0], [1, 1]]);
}

#[test]
fn an_elastic_gang_gets_what_fits_and_a_node_for_each_optional_replica_that_is_spread() {
    for (spread, optional, expected) in
        [(false, u32::MAX, 6), (false, 2, 4), (true, 100, 3), (false, 0, 2)]
    {
        let mut nodes = sized([2, 2, 2].map(cpu));
        let shape = nodes.shape(&[RoleView { spread, ..role("Worker", 2, cpu(1)) }], None);
        assert_eq!(nodes.fit(&shape, optional, FOREVER).unwrap().len(), expected);
    }
}

#[test]
fn the_explanation_names_what_fits_and_the_largest_free_block() {
    let mut nodes = sized([gpu(8, 4), gpu(8, 4)]);
    nodes.occupy(1, gpu(0, 2));
    assert_eq!(
        nodes.wait(&[role("Worker", 2, gpu(1, 4))]).to_string(),
        "needs 4x nvidia.com/gpu on one node for role Worker; 1 of 2 replicas fit now, then the \
         largest free block is 2 (node n1)"
    );
}

#[test]
fn a_gang_that_can_never_fit_is_told_so() {
    let reason =
        |mut nodes: Nodes, replicas, cores| nodes.wait(&[role("W", replicas, cpu(cores))]).name();
    assert_eq!(reason(sized([]), 1, 1), "NoUsableNode");
    assert_eq!(reason(sized([cpu(4)]), 1, 5), "NeverFits");
    assert_eq!(reason(sized([cpu(4)]), 5, 1), "ClusterTooSmall");
    assert_eq!(reason(sized([cpu(4)]), 1_000_000, 1), "ClusterTooSmall");
}

#[test]
fn nested_marks_undo_takes_releases_and_holds() {
    let mut nodes = sized([cpu(4)]);
    let running = nodes.occupy(0, cpu(3));
    let whole = nodes.shape(&[role("W", 1, cpu(4))], None);
    let outer = nodes.mark();
    nodes.release(&running, RoleIndex(0), NodeId(0).into());
    let inner = nodes.mark();
    nodes.withhold(NodeId(0), &cpu(1), Timestamp(10));
    assert!(!nodes.fits(&whole, FOREVER));
    nodes.undo(inner);
    assert!(nodes.fits(&whole, FOREVER));
    nodes.undo(outer);
    assert!(!nodes.fits(&whole, FOREVER));
    assert_eq!(nodes.free(NodeId(0)), cpu(1));
}

#[test]
fn a_hold_only_applies_to_gangs_that_run_beyond_it() {
    let mut nodes = sized([cpu(4), cpu(1)]);
    let shape = nodes.shape(&[role("W", 1, cpu(2))], None);
    let mark = nodes.mark();
    nodes.withhold(NodeId(0), &cpu(3), Timestamp(10));
    assert!(nodes.fit(&shape, 0, Timestamp(10)).is_some());
    assert_eq!(nodes.fit(&shape, 0, Timestamp(11)), None);
    assert_eq!(nodes.start(&[role("W", 2, cpu(1))]), [0, 1]);
    nodes.undo(mark);
}

#[test]
fn replicas_count_on_nodes_that_are_overcommitted_or_not_yet_known() {
    let mut nodes = Nodes::default();
    let shape = nodes.occupy(7, cpu(3));
    nodes.occupy(7, cpu(3));
    nodes.set_node(node(7, cpu(4)));
    assert_eq!(nodes.free(NodeId(7)), cpu(0));
    nodes.release(&shape, RoleIndex(0), NodeId(7).into());
    assert_eq!(nodes.free(NodeId(7)), cpu(1));
    nodes.remove_node(NodeId(7));
    nodes.release(&shape, RoleIndex(0), NodeId(7).into());
    nodes.set_node(node(8, cpu(2)));
    assert_eq!((nodes.rows.len(), nodes.capacity()), (1, cpu(2)));
    assert_eq!(nodes.start(&[role("W", 2, cpu(1))]), [8, 8]);
}

#[test]
fn unused_shapes_and_resource_names_are_forgotten() {
    let dongles = |count| Resources::new().with("example.com/dongle", count);
    let mut nodes = sized([dongles(2)]);
    let kept = nodes.occupy(0, dongles(1));
    for index in 0..5000 {
        let request = Resources::new().with(format!("example.com/device-{index}").as_str(), 1);
        assert!(nodes.start(&[role("W", 1, request)]).is_empty());
    }
    assert!(nodes.interner.size() < 2048, "{}", nodes.interner.size());
    assert_eq!(nodes.shape(kept.roles(), None), kept);
    assert_eq!(nodes.free(NodeId(0)), dongles(1));
}
