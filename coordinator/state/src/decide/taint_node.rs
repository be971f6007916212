//! Adds or removes taints of a node. A new `NoExecute` taint evicts gangs through a timer, which
//! fires immediately unless they tolerate the taint for a limited time.

use muster_model::{Reason, TaintChange};

use super::named_node;
use crate::command::{Accepted, TaintNode};
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::NodeTaint;

pub(super) fn decide(draft: &mut Draft<'_>, change: &TaintNode) -> Result<Accepted, Reason> {
    let (id, mut node) = named_node(draft, &change.name)?;
    let before = node.taints.clone();
    let mut conflicts = Vec::new();
    let mut missing = Vec::new();

    // Apply removals first, so that one command can replace a taint.
    for change in &change.changes {
        let TaintChange::Remove { key, effect } = change else { continue };
        let before = node.taints.len();
        node.taints.retain(|existing| {
            existing.taint.key != *key
                || effect.is_some_and(|effect| existing.taint.effect != effect)
        });
        if node.taints.len() == before {
            let effect = effect.map(|effect| format!(":{}", effect.as_str())).unwrap_or_default();
            missing.push(format!("{key}{effect}"));
        }
    }

    for taint in change.changes.iter().filter_map(|change| match change {
        TaintChange::Set(taint) => Some(taint),
        TaintChange::Remove { .. } => None,
    }) {
        match node.taints.iter_mut().find(|existing| existing.taint.has_same_key_and_effect(taint))
        {
            Some(existing) if existing.taint == *taint => {}
            Some(existing) if change.overwrite => {
                *existing = NodeTaint { taint: taint.clone(), added: draft.now };
            }
            Some(existing) => conflicts.push(format!("taint {}", existing.taint)),
            None => node.taints.push(NodeTaint { taint: taint.clone(), added: draft.now }),
        }
    }

    if !missing.is_empty() {
        return Err(Reason::TaintNotFound { node: node.name, taints: missing });
    }
    if !conflicts.is_empty() {
        return Err(Reason::NodeValueConflict { node: node.name, existing: conflicts });
    }

    node.taints.sort_by(|a, b| (&a.taint.key, a.taint.effect).cmp(&(&b.taint.key, b.taint.effect)));
    let changed = before != node.taints;
    draft.set_node(id, Some(node));
    lifecycle::update_eviction_timers(draft, id);
    Ok(Accepted::NodeChanged { changed })
}
