//! What is found out about the hardware of nodes. It is dropped as long as not every member can read it.

use crate::command::{Accepted, NodeTopology, NodesMeasured};
use crate::draft::Draft;

/// How many measurements a node keeps.
const MEASUREMENTS: usize = 16;

pub(super) fn topology(draft: &mut Draft<'_>, told: &NodeTopology) -> Accepted {
    if draft.require_resources().is_ok()
        && let Some(mut node) = draft.node(told.node).cloned()
    {
        node.topology = Some(told.topology.clone());
        draft.set_node(told.node, Some(node));
    }
    Accepted::Done
}

pub(super) fn measured(draft: &mut Draft<'_>, measured: &NodesMeasured) -> Accepted {
    for id in &measured.nodes {
        if draft.require_resources().is_ok()
            && let Some(mut node) = draft.node(*id).cloned()
        {
            node.all_reduces.insert(0, measured.measurement);
            node.all_reduces.truncate(MEASUREMENTS);
            draft.set_node(*id, Some(node));
        }
    }
    Accepted::Done
}
