//! Says whose data fills the disk of a node, and how to free it.

use std::collections::BTreeMap;

use muster_disk::human_size;
use muster_model::data::DataKind;
use muster_model::{Excluded, NodeId, Obstacle, Wait};
use muster_state::{Node, Place, State};

/// The taint of a node whose disk is almost full.
pub const DISK_PRESSURE: &str = "node.kubernetes.io/disk-pressure";

fn has_full_disk(node: &Node) -> bool {
    node.taints.iter().any(|mark| mark.taint.key == DISK_PRESSURE)
}

/// Describes a node with a full disk. Every team may read this, so it names no claim and no job.
pub(crate) fn describe(state: &State, id: NodeId, node: &Node) -> String {
    let mut sizes: BTreeMap<(DataKind, &str), u64> = BTreeMap::new();
    for (key, record) in state.tables().data.iter() {
        // The caches have no owner, are trimmed by the agent, and may be on another disk.
        if key.place == Place::Node(id) && !key.namespace.is_empty() {
            *sizes.entry((key.kind, &key.namespace)).or_default() += record.bytes.unwrap_or(0);
        }
    }

    let name = &node.name;
    let full = format!("the disk of {name} is almost full");
    let listing = "`muster disk --cluster` shows what is there";
    let largest = sizes.into_iter().max_by_key(|(_, bytes)| *bytes);
    let Some(((kind, namespace), bytes)) = largest.filter(|(_, bytes)| *bytes > 0) else {
        return format!("{full}; {listing}");
    };

    let size = human_size(bytes);
    match kind {
        DataKind::Home => format!(
            "{full}, and the home of {namespace} takes {size} of it; `muster disk delete home \
             --node {name} -n {namespace}` frees that"
        ),
        DataKind::DataSet => format!(
            "{full}, and the data sets of {namespace} take {size} of it; `muster data list -n \
             {namespace}` lists them, and `muster data rm` removes versions"
        ),
        _ => format!("{full}, and {kind} data of {namespace} takes {size} of it; {listing}"),
    }
}

/// Describes a node with a full disk if such nodes are excluded for a waiting job.
pub(crate) fn explain_wait(state: &State, wait: &Wait) -> Option<String> {
    if let Wait::MayNotPreempt { cause, .. } = wait {
        return explain_wait(state, cause);
    }
    let (Wait::NoUsableNode { excluded, .. }
    | Wait::NoMatchingNode { excluded, .. }
    | Wait::NotEnoughFree { excluded, .. }
    | Wait::NodesUnavailable { excluded, .. }) = wait
    else {
        return None;
    };

    let is_full = |group: &Excluded| matches!(&group.reason, Obstacle::Taint(taint) if taint.key == DISK_PRESSURE);
    if !excluded.iter().any(is_full) {
        return None;
    }

    let (id, node) = state.tables().nodes.iter().find(|(_, node)| has_full_disk(node))?;
    Some(describe(state, *id, node))
}
