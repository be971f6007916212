//! Cordons or uncordons a node. Replicas that already run there are not affected.

use muster_model::Reason;

use super::named_node;
use crate::command::{Accepted, CordonNode};
use crate::draft::Draft;
use crate::record::Node;

pub(super) fn decide(draft: &mut Draft<'_>, cordon: &CordonNode) -> Result<Accepted, Reason> {
    let (id, node) = named_node(draft, &cordon.name)?;
    // Cordoning a node again keeps the original timestamp.
    let cordoned = cordon.cordon.then(|| node.cordoned.unwrap_or(draft.now));
    let changed = cordoned != node.cordoned;
    draft.set_node(id, Some(Node { cordoned, ..node }));
    Ok(Accepted::NodeChanged { changed })
}
