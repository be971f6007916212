//! Chooses the nodes that keep each version.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

use muster_kinds::models::KEPT_COPIES;
use muster_model::NodeId;
use muster_proto::v1::{DataSetCopies, DataSetCopy, DataSetId, DataSetOrders};

/// A node that has answered, and its next orders.
pub(super) struct Holder {
    pub(super) node: NodeId,
    takes_copies: bool,
    spare_bytes: u64,
    pub(super) copies: HashMap<DataSetId, DataSetCopy>,
    /// The namespaces and names of which it has or gets a version, whose files others can share.
    sets: HashSet<(String, String)>,
    pub(super) orders: DataSetOrders,
}

fn set_of(id: &DataSetId) -> (String, String) {
    (id.namespace.clone(), id.name.clone())
}

impl Holder {
    pub(super) fn new(node: NodeId, takes_copies: bool, answer: DataSetCopies) -> Self {
        let copies = answer.copies.into_iter().filter_map(|copy| Some((copy.id.clone()?, copy)));
        let copies: HashMap<_, _> = copies.collect();
        let complete = copies.iter().filter(|(_, copy)| copy.is_complete);
        let sets = complete.map(|(id, _)| set_of(id)).collect();
        let orders = DataSetOrders::default();
        Self { node, takes_copies, spare_bytes: answer.spare_bytes, copies, sets, orders }
    }

    fn has(&self, id: &DataSetId) -> bool {
        self.copies.get(id).is_some_and(|copy| copy.is_complete)
    }

    /// The best keeper has the greatest merit.
    fn merit(&self, id: &DataSetId) -> impl Ord + use<> {
        let copy = self.copies.get(id);
        let is_able = copy.is_none_or(|copy| copy.error.is_empty());
        let is_keeper = copy.is_some_and(|copy| copy.is_kept);
        let shares_files = self.sets.contains(&set_of(id));
        (is_able, self.takes_copies, self.has(id), is_keeper, shares_files, self.spare_bytes)
    }
}

/// Adds the orders for one version. No copy is released before all keepers have theirs.
pub(super) fn assign(holders: &mut [Holder], id: &DataSetId, bytes: u64) {
    if !holders.iter().any(|holder| holder.has(id)) {
        return;
    }
    holders.sort_by_cached_key(|holder| (Reverse(holder.merit(id)), holder.node));
    let (keepers, others) = holders.split_at_mut(KEPT_COPIES.min(holders.len()));

    let is_safe =
        keepers.iter().all(|it| it.copies.get(id).is_some_and(|it| it.is_complete && it.is_kept));
    for keeper in keepers {
        keeper.orders.keep.push(id.clone());
        if keeper.sets.insert(set_of(id)) {
            keeper.spare_bytes = keeper.spare_bytes.saturating_sub(bytes);
        }
    }

    for other in others.iter_mut().filter(|other| other.copies.contains_key(id)) {
        if is_safe {
            other.orders.release.push(id.clone());
        } else if other.has(id) {
            other.orders.keep.push(id.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what each node is told, given what it has.
    fn orders(nodes: &[&str]) -> Vec<&'static str> {
        let id = DataSetId::default();
        let mut holders = Vec::new();
        for (number, state) in (0..).zip(nodes.iter().copied()) {
            let copy = DataSetCopy {
                id: (state != "none").then(|| id.clone()),
                is_complete: state != "failed",
                is_kept: matches!(state, "kept" | "cordoned"),
                error: if state == "failed" { "no room".into() } else { String::new() },
                ..DataSetCopy::default()
            };
            let answer = DataSetCopies { copies: vec![copy], spare_bytes: 0 };
            holders.push(Holder::new(NodeId(number), state != "cordoned", answer));
        }

        assign(&mut holders, &id, 1);
        holders.sort_by_key(|holder| holder.node);
        let describe = |it: &Holder| match (it.orders.keep.len(), it.orders.release.len()) {
            (0, 0) => "",
            (_, 0) => "keep",
            _ => "release",
        };
        holders.iter().map(describe).collect()
    }

    #[test]
    fn two_nodes_keep_a_version_before_any_other_releases_it() {
        assert_eq!(orders(&["kept"]), ["keep"]);
        assert_eq!(orders(&["none", "none"]), ["", ""]);
        assert_eq!(orders(&["none", "cached", "kept"]), ["", "keep", "keep"]);
        assert_eq!(orders(&["failed", "none", "kept"]), ["", "keep", "keep"]);
        assert_eq!(orders(&["cordoned", "none", "kept"]), ["keep", "keep", "keep"]);
        assert_eq!(orders(&["cordoned", "kept", "kept"]), ["release", "keep", "keep"]);
    }
}
