//! Records the member addresses that an agent knows. The agent contacts them when it loses the
//! leader.

use super::register_node::sorted;
use crate::command::{Accepted, NodeMembers};
use crate::draft::Draft;
use crate::record::Node;

pub(super) fn decide(draft: &mut Draft<'_>, update: &NodeMembers) -> Accepted {
    let members = sorted(&update.members);
    if let Some(node) = draft.node(update.node).filter(|node| node.members != members) {
        let node = Node { members, ..node.clone() };
        draft.set_node(update.node, Some(node));
    }
    Accepted::Done
}
