//! Sets or removes labels of a node. They override the labels that the agent registers with, so
//! they survive its next registration. Removing one of the agent's labels hides it.

use muster_model::Reason;

use super::named_node;
use crate::command::{Accepted, LabelNode};
use crate::draft::Draft;

pub(super) fn decide(draft: &mut Draft<'_>, change: &LabelNode) -> Result<Accepted, Reason> {
    let (id, mut node) = named_node(draft, &change.name)?;
    let conflicts = change.labels.iter().filter_map(|(key, new)| {
        let old = node.label(key)?;
        let new = new.as_ref()?;
        (old != new).then(|| format!("label {key} (it is {old:?}, not {new:?})"))
    });
    let conflicts: Vec<String> = if change.overwrite { Vec::new() } else { conflicts.collect() };
    if !conflicts.is_empty() {
        return Err(Reason::NodeValueConflict { node: node.name, existing: conflicts });
    }
    let changed = change.labels.iter().any(|(key, new)| node.label(key) != new.as_ref());
    for (key, value) in &change.labels {
        match value {
            Some(value) => node.set_labels.insert(key.clone(), Some(value.clone())),
            None if node.labels.contains_key(key) => node.set_labels.insert(key.clone(), None),
            None => node.set_labels.remove(key),
        };
    }
    draft.set_node(id, Some(node));
    Ok(Accepted::NodeChanged { changed })
}
