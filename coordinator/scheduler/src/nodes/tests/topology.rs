//! Tests required and preferred topology.

use TopologyRequest::{Preferred, Required};

use super::*;

/// Returns nodes of one core, numbered from 0, at places such as `block/rack`.
pub(super) fn racked(places: &[&str]) -> Vec<NodeView> {
    let at = |(id, place): (u32, &&str)| match place.split_once('/') {
        Some((block, rack)) => labelled(labelled(node(id, cpu(1)), "block", block), "rack", rack),
        None => node(id, cpu(1)),
    };
    (0..).zip(places).map(at).collect()
}

pub(super) fn levels() -> [String; 2] {
    ["block", "rack"].map(String::from)
}

fn workers(replicas: u32, topology: TopologyRequest) -> RoleView {
    RoleView { topology: Some(topology), ..role("W", replicas, cpu(1)) }
}

/// Places a gang under a Topology of blocks and racks.
fn start(places: &[&str], roles: &[RoleView], topology: Option<TopologyRequest>) -> Vec<u32> {
    let mut nodes = cluster(racked(places));
    let shape = nodes.shape(roles, topology.as_ref());
    let shape = nodes.with_flavor(&shape, &NodeRules::default(), &levels());
    ids(&nodes.start_shape(&shape))
}

#[test]
fn a_required_level_takes_the_smallest_domain_that_holds_the_role() {
    let mut nodes = cluster(racked(&["a/1", "a/2", "a/1", "a/3", "a/2", "a/1", "-", "-"]));
    let pair = [workers(2, Required("rack".into()))];
    assert_eq!(nodes.start(&pair), [1, 4]);
    assert_eq!(nodes.start(&pair), [0, 2]);
    assert_eq!(
        nodes.wait(&pair).to_string(),
        "needs room for 2 replicas within one rack; 1 has the most, for 1"
    );
}

#[test]
fn an_impossible_topology_says_what_to_change() {
    let mut nodes = cluster(racked(&["a/1", "a/2", "a/2"]));
    assert_eq!(
        nodes.wait(&[workers(3, Required("rack".into()))]).to_string(),
        "needs room for 3 replicas within one rack; the largest, 2, holds only 2 when it is empty: \
         use fewer replicas, require a higher level, or make the topology preferred"
    );
    assert_eq!(
        nodes.wait(&[workers(1, Required("row".into()))]).to_string(),
        "needs room for 1 replica within one row; no suitable node has this label: correct the \
         topology request, or label the nodes"
    );
}

#[test]
fn racks_of_the_same_name_in_different_blocks_are_different_racks() {
    let pair = [workers(2, Required("rack".into()))];
    assert!(start(&["a/1", "b/1"], &pair, None).is_empty());
    assert_eq!(start(&["a/1", "b/1", "b/1"], &pair, None), [1, 2]);
}

#[test]
fn a_preferred_level_falls_back_level_by_level_and_keeps_neighbouring_ranks_together() {
    let places = ["a/1", "b/1", "a/2", "b/2", "-", "a/1", "b/1", "b/2", "b/2"];
    let start = |replicas| start(&places, &[workers(replicas, Preferred("rack".into()))], None);
    assert_eq!(start(2), [0, 5]);
    assert_eq!(start(4), [3, 7, 8, 1]);
    assert_eq!(start(7), [3, 7, 8, 1, 6, 0, 5]);
    assert_eq!(start(9), [3, 7, 8, 1, 6, 0, 5, 2, 4]);
}

#[test]
fn ranks_follow_the_topology_without_a_request() {
    assert_eq!(start(&["b/1", "a/2", "b/1", "a/1"], &[role("W", 4, cpu(1))], None), [3, 1, 0, 2]);
}

#[test]
fn all_roles_share_the_domain_of_the_gang_and_each_has_its_own_within_it() {
    let places = ["a/1", "a/1", "b/1", "b/2", "b/2", "c/1", "c/2", "c/3"];
    let roles = [role("Master", 1, cpu(1)), workers(2, Required("rack".into()))];
    assert_eq!(start(&places, &roles, Some(Required("block".into()))), [2, 3, 4]);
    assert!(start(&places, &roles, Some(Required("rack".into()))).is_empty());
}

#[test]
fn roles_that_name_one_level_share_a_domain_if_one_has_room() {
    let master =
        RoleView { name: RoleName("Master".into()), ..workers(1, Required("rack".into())) };
    let roles = [master, workers(2, Required("rack".into()))];
    assert_eq!(start(&["a/1", "a/2", "a/2", "a/3", "a/3", "a/3"], &roles, None), [3, 4, 5]);
    assert_eq!(start(&["a/1", "a/2", "a/2"], &roles, None), [0, 1, 2]);
}

#[test]
fn an_elastic_gang_grows_only_within_its_domain() {
    let mut nodes = cluster(racked(&["a/1", "a/2", "a/2", "a/2", "a/1"]));
    let shape = nodes.shape(&[workers(2, Required("rack".into()))], None);
    assert_eq!(ids(&nodes.fit(&shape, 10, FOREVER).unwrap()), [1, 2, 3]);
    assert_ne!(nodes.required_domain(&shape, NodeId(0)), nodes.required_domain(&shape, NodeId(1)));
    assert!(!nodes.slots_fit(&shape, &[NodeId(0).into(), NodeId(1).into()], FOREVER));
}

#[test]
fn a_domain_with_avoided_nodes_is_the_last_resort() {
    let mut views = racked(&["a/1", "a/1", "a/2", "a/2", "a/2"]);
    views[0] = tainted(views[0].clone(), "gpu", TaintEffect::PreferNoSchedule);
    let mut nodes = cluster(views);
    let pair = [workers(2, Required("rack".into()))];
    assert_eq!(nodes.start(&pair), [2, 3]);
    assert_eq!(nodes.start(&pair), [1, 0]);
}
