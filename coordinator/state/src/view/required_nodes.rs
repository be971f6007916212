//! Tells the scheduler that some ranks must get particular nodes, by giving each a role of its own.

use muster_model::{NameRule, NodeId, NodeTerm, RoleName, RoleView, TopologyRequest};

use crate::record::Node;
use crate::state::State;

/// Splits the roles of a waiting gang, keeping the order of ranks. `required` has the node that
/// each rank must get, if any.
pub(super) fn split_roles(
    state: &State,
    roles: Vec<RoleView>,
    required: &[Option<NodeId>],
) -> Vec<RoleView> {
    let mut required = required.iter().map(|id| state.node((*id)?));
    let mut parts = Vec::new();
    for mut role in roles {
        let nodes: Vec<Option<&Node>> = required.by_ref().take(role.replicas as usize).collect();

        // The scheduler would choose a domain for each part.
        if let Some(TopologyRequest::Required(label)) = &role.topology
            && let Some(domain) = nodes.iter().flatten().find_map(|node| node.label(label))
        {
            role.rules.selector.insert(label.clone(), domain.clone());
        }

        for ranks in nodes.chunk_by(|first, second| first.is_none() && second.is_none()) {
            parts.push(match ranks[0] {
                Some(node) => on_node(&role, node),
                None => RoleView { replicas: ranks.len() as u32, ..role.clone() },
            });
        }
    }
    parts
}

/// Returns a role with one replica that may use only `node`, even if that is a hot spare.
fn on_node(role: &RoleView, node: &Node) -> RoleView {
    let mut rules = role.rules.clone().tolerating_spares();
    for term in rules.affinity.get_or_insert_with(|| vec![NodeTerm::default()]) {
        term.names.push(NameRule::Is(node.name.to_string()));
    }

    // The scheduler's explanations quote the name.
    let name = RoleName(format!("{} (its checkpoints are on {})", role.name, node.name));
    RoleView { name, replicas: 1, rules, ..role.clone() }
}
