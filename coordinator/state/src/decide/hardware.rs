//! The topology and the measured bandwidth of nodes.

use crate::command::{Accepted, NodeTopology, NodesMeasured};
use crate::draft::Draft;

/// How many measurements a node keeps.
const MAX_MEASUREMENTS: usize = 16;

pub(super) fn topology(draft: &mut Draft<'_>, report: &NodeTopology) -> Accepted {
    if let Some(mut node) = draft.node(report.node).cloned() {
        node.topology = Some(report.topology.clone());
        draft.set_node(report.node, Some(node));
    }
    Accepted::Done
}

pub(super) fn measured(draft: &mut Draft<'_>, measured: &NodesMeasured) -> Accepted {
    for id in &measured.nodes {
        if let Some(mut node) = draft.node(*id).cloned() {
            node.all_reduces.insert(0, measured.measurement);
            node.all_reduces.truncate(MAX_MEASUREMENTS);
            draft.set_node(*id, Some(node));
        }
    }
    Accepted::Done
}
