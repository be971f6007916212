//! Tests which nodes are eligible.

use muster_model::{Tolerated, Toleration};

use super::*;

fn cordoned(node: NodeView) -> NodeView {
    NodeView { cordoned: true, ..node }
}

fn zone(value: &str) -> NodeRules {
    let selector = BTreeMap::from([("zone".to_owned(), value.to_owned())]);
    NodeRules { selector, ..NodeRules::default() }
}

fn tolerant() -> NodeRules {
    let toleration = Toleration { key: None, value: Tolerated::Any, effect: None, duration: None };
    NodeRules { tolerations: vec![toleration], ..NodeRules::default() }
}

fn workers(replicas: u32, rules: NodeRules) -> [RoleView; 1] {
    [RoleView { rules, ..role("W", replicas, cpu(1)) }]
}

#[test]
fn cordoned_and_tainted_nodes_are_not_used_unless_the_taint_is_tolerated() {
    let mut nodes = cluster([
        cordoned(node(0, cpu(2))),
        tainted(node(1, cpu(2)), "gpu", TaintEffect::NoSchedule),
        tainted(node(2, cpu(2)), "gpu", TaintEffect::NoExecute),
        node(3, cpu(8)),
    ]);
    assert_eq!(nodes.start(&workers(2, NodeRules::default())), [3, 3]);
    assert_eq!(nodes.start(&workers(2, tolerant())), [1, 1]);
}

#[test]
fn a_preferred_node_is_used_while_it_has_room() {
    let roomy = node(1, cpu(4));
    let rules = NodeRules { preferred_node: Some(roomy.name.to_string()), ..NodeRules::default() };
    let avoided = tainted(node(2, cpu(2)), "gpu", TaintEffect::PreferNoSchedule);
    let mut nodes = cluster([node(0, cpu(2)), roomy, avoided]);

    assert_eq!(nodes.start(&workers(2, rules.clone())), [1, 1]);
    assert_eq!(nodes.start(&workers(2, rules.clone())), [1, 1]);
    assert_eq!(nodes.start(&workers(2, rules)), [0, 0]);
}

#[test]
fn avoided_nodes_are_used_only_when_nothing_else_fits_and_then_as_little_as_possible() {
    let start = |replicas, rules| {
        let avoided = tainted(node(0, cpu(4)), "gpu", TaintEffect::PreferNoSchedule);
        cluster([avoided, node(1, cpu(2)), node(2, cpu(2))]).start(&workers(replicas, rules))
    };
    // The tainted node could hold the whole gang, but the two other nodes suffice.
    assert_eq!(start(4, NodeRules::default()), [1, 1, 2, 2]);
    assert_eq!(start(5, NodeRules::default()), [1, 1, 2, 2, 0]);
    assert_eq!(start(4, tolerant()), [0, 0, 0, 0]);
}

#[test]
fn a_role_leaves_another_role_the_only_node_that_it_can_use() {
    let mut nodes = cluster([labelled(node(0, cpu(2)), "zone", "a"), node(1, cpu(2))]);
    let roles =
        [role("Large", 1, cpu(2)), RoleView { rules: zone("a"), ..role("Small", 1, cpu(1)) }];
    assert_eq!(nodes.start(&roles), [1, 0]);
}

#[test]
fn a_changed_label_takes_effect_at_once() {
    let mut nodes = sized([cpu(4)]);
    let shape = nodes.shape(&workers(1, zone("a")), None);
    assert!(!nodes.could_fit_empty(&shape) && !nodes.fits(&shape, FOREVER));
    nodes.set_node(labelled(node(0, cpu(4)), "zone", "a"));
    assert!(nodes.could_fit_empty(&shape) && nodes.fits(&shape, FOREVER));
    assert!(nodes.can_use(&shape, NodeId(0)));
}

#[test]
fn a_flavor_adds_its_selector_and_tolerations() {
    let in_zone = |id, value| labelled(node(id, cpu(2)), "zone", value);
    let mut nodes =
        cluster([in_zone(0, "a"), tainted(in_zone(1, "b"), "gpu", TaintEffect::NoSchedule)]);
    let flavor = NodeRules { tolerations: tolerant().tolerations, ..zone("b") };
    for (rules, expected) in [(zone("a"), &[][..]), (NodeRules::default(), &[1])] {
        let shape = nodes.shape(&workers(1, rules), None);
        let shape = nodes.with_flavor(&shape, &flavor, &[]);
        assert_eq!(ids(&nodes.start_shape(&shape)), expected);
    }
}

#[test]
fn a_gang_that_no_node_can_take_is_told_what_keeps_it_off_each() {
    let mut nodes = cluster([
        cordoned(node(0, cpu(4))),
        cordoned(labelled(node(1, cpu(4)), "zone", "a")),
        tainted(node(2, cpu(4)), "gpu", TaintEffect::NoSchedule),
        labelled(node(3, cpu(4)), "zone", "b"),
    ]);
    assert_eq!(
        nodes.wait(&workers(1, zone("a"))).to_string(),
        "no node can take role W: 2 nodes cordoned, 1 with taint gpu=a100:NoSchedule not \
         tolerated, 1 without label zone=a"
    );
}

#[test]
fn explanations_name_the_nodes_that_are_closed() {
    let mut nodes = cluster([cordoned(node(0, cpu(4))), node(1, cpu(4))]);
    assert_eq!(
        nodes.wait(&[role("W", 8, cpu(1))]).to_string(),
        "only 4 of 8 replicas would fit into the nodes that can be used now; not used: 1 node \
         cordoned"
    );
    nodes.occupy(1, cpu(3));
    assert_eq!(
        nodes.wait(&[role("W", 1, cpu(2))]).to_string(),
        "needs 2 cpu on one node for role W; largest free block is 1 (node n1); not used: 1 node \
         cordoned"
    );
    nodes.set_node(NodeView { usable: false, ..node(1, cpu(4)) });
    assert_eq!(
        nodes.wait(&[role("W", 1, cpu(1))]).to_string(),
        "none of the 2 known nodes can be used now: 1 node unreachable, 1 cordoned; see `muster \
         nodes`"
    );
}
