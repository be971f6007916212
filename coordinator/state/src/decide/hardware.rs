//! The topology and the measured bandwidth of nodes.

use muster_model::{Reason, Transport};

use crate::command::{Accepted, NodeTopology, NodesMeasured};
use crate::draft::Draft;
use crate::level::Feature;

/// How many measurements a node keeps.
const MAX_MEASUREMENTS: usize = 16;

pub(super) fn topology(draft: &mut Draft<'_>, report: &NodeTopology) -> Result<Accepted, Reason> {
    draft.require(Feature::NodeHardware)?;
    if let Some(mut node) = draft.node(report.node).cloned() {
        let mut topology = report.topology.clone();
        if !draft.supports(Feature::EfaPorts) {
            topology.nics.retain(|nic| nic.transport != Transport::Efa);
        }
        node.topology = Some(topology);
        draft.set_node(report.node, Some(node));
    }
    Ok(Accepted::Done)
}

pub(super) fn measured(
    draft: &mut Draft<'_>,
    measured: &NodesMeasured,
) -> Result<Accepted, Reason> {
    draft.require(Feature::NodeHardware)?;
    for id in &measured.nodes {
        if let Some(mut node) = draft.node(*id).cloned() {
            node.all_reduces.insert(0, measured.measurement);
            node.all_reduces.truncate(MAX_MEASUREMENTS);
            draft.set_node(*id, Some(node));
        }
    }
    Ok(Accepted::Done)
}
