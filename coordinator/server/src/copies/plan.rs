//! Chooses the nodes that keep each tree.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_model::{NodeId, ObjectKey};

use super::{Held, Tree};

/// A node with what it holds, and its next orders.
pub(crate) struct Holder {
    pub(crate) node: NodeId,
    takes_copies: bool,
    spare_bytes: u64,
    pub(crate) copies: BTreeMap<Tree, Held>,
    /// The models or data sets of which it has or gets a version.
    owners: BTreeSet<ObjectKey>,
    /// The trees to fetch, and to protect from eviction.
    pub(crate) keep: Vec<Tree>,
    /// The trees that it may evict.
    pub(crate) release: Vec<Tree>,
}

impl Holder {
    pub(crate) fn new(
        node: NodeId,
        takes_copies: bool,
        spare_bytes: u64,
        copies: BTreeMap<Tree, Held>,
    ) -> Self {
        let complete = copies.iter().filter(|(_, copy)| copy.is_complete);
        let owners = complete.map(|(tree, _)| tree.owner.clone()).collect();
        let keep = Vec::new();
        Self { node, takes_copies, spare_bytes, copies, owners, keep, release: Vec::new() }
    }

    pub(crate) fn has(&self, tree: &Tree) -> bool {
        self.copies.get(tree).is_some_and(|copy| copy.is_complete)
    }

    fn keeps(&self, tree: &Tree) -> bool {
        self.copies.get(tree).is_some_and(|copy| copy.is_kept)
    }
}

/// The copies that each tree of a kind should have.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wanted {
    pub(crate) copies: usize,
    /// Whether the members have the files too, so that a node can fetch them from there.
    pub(crate) is_on_members: bool,
    /// Whether the versions of one owner should be on the same nodes, to share their files.
    pub(crate) shares_files: bool,
}

impl Wanted {
    /// The best keeper has the greatest merit.
    fn merit(self, holder: &Holder, tree: &Tree) -> impl Ord + use<> {
        let is_able = holder.copies.get(tree).is_none_or(|copy| copy.error.is_empty());
        let shares_files = self.shares_files && holder.owners.contains(&tree.owner);
        let progress = (holder.has(tree), holder.keeps(tree), shares_files);
        (is_able, holder.takes_copies, progress, holder.spare_bytes)
    }

    /// Adds the orders for one tree. No copy is released before all keepers have theirs.
    pub(crate) fn assign(self, holders: &mut [Holder], tree: &Tree, bytes: u64) {
        if !self.is_on_members && !holders.iter().any(|holder| holder.has(tree)) {
            return;
        }
        holders.sort_by_cached_key(|holder| (Reverse(self.merit(holder, tree)), holder.node));
        let (keepers, others) = holders.split_at_mut(self.copies.min(holders.len()));

        let is_safe = keepers.iter().all(|keeper| keeper.has(tree) && keeper.keeps(tree));
        for keeper in keepers {
            keeper.keep.push(tree.clone());
            let is_shared = !keeper.owners.insert(tree.owner.clone()) && self.shares_files;
            if !is_shared && !keeper.has(tree) {
                keeper.spare_bytes = keeper.spare_bytes.saturating_sub(bytes);
            }
        }

        for other in others.iter_mut().filter(|other| other.copies.contains_key(tree)) {
            if is_safe {
                other.release.push(tree.clone());
            } else if other.has(tree) {
                other.keep.push(tree.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_controllers::model_versions::Model;

    use super::*;

    const TWO_AMONG_NODES: Wanted = Wanted { copies: 2, is_on_members: false, shares_files: true };
    const ONE_FROM_MEMBERS: Wanted = Wanted { copies: 1, is_on_members: true, shares_files: false };

    fn tree(digest: &str) -> Tree {
        Tree { owner: Model::new("team", "churn").key, digest: digest.into() }
    }

    /// Returns what each node is told, given what it has.
    fn orders(wanted: Wanted, nodes: &[&str]) -> Vec<&'static str> {
        let mut holders = Vec::new();
        for (number, state) in (0..).zip(nodes.iter().copied()) {
            let copy = Held {
                is_complete: state != "failed",
                is_kept: matches!(state, "kept" | "cordoned"),
                error: if state == "failed" { "no room".into() } else { String::new() },
            };
            let copies = (state != "none").then(|| (tree("a"), copy)).into_iter().collect();
            holders.push(Holder::new(NodeId(number), state != "cordoned", 0, copies));
        }

        wanted.assign(&mut holders, &tree("a"), 1);
        holders.sort_by_key(|holder| holder.node);
        let describe = |it: &Holder| match (it.keep.len(), it.release.len()) {
            (0, 0) => "",
            (_, 0) => "keep",
            _ => "release",
        };
        holders.iter().map(describe).collect()
    }

    #[test]
    fn two_nodes_keep_a_version_before_any_other_releases_it() {
        let orders = |nodes: &[&str]| orders(TWO_AMONG_NODES, nodes);
        assert_eq!(orders(&["kept"]), ["keep"]);
        assert_eq!(orders(&["none", "none"]), ["", ""]);
        assert_eq!(orders(&["none", "cached", "kept"]), ["", "keep", "keep"]);
        assert_eq!(orders(&["failed", "none", "kept"]), ["", "keep", "keep"]);
        assert_eq!(orders(&["cordoned", "none", "kept"]), ["keep", "keep", "keep"]);
        assert_eq!(orders(&["cordoned", "kept", "kept"]), ["release", "keep", "keep"]);
    }

    #[test]
    fn a_copy_from_the_members_stays_where_it_is_and_leaves_a_failing_node() {
        let orders = |nodes: &[&str]| orders(ONE_FROM_MEMBERS, nodes);
        assert_eq!(orders(&["none", "none"]), ["keep", ""]);
        assert_eq!(orders(&["none", "kept"]), ["", "keep"]);
        assert_eq!(orders(&["failed", "none"]), ["", "keep"]);
        assert_eq!(orders(&["failed"]), ["keep"]);
    }

    #[test]
    fn versions_that_share_no_files_go_to_the_node_with_the_most_room() {
        let mut holders = [1, 2].map(|id| Holder::new(NodeId(id), true, 1000, BTreeMap::new()));
        for (digest, bytes) in [("a", 100), ("b", 10), ("c", 5)] {
            ONE_FROM_MEMBERS.assign(&mut holders, &tree(digest), bytes);
        }
        holders.sort_by_key(|holder| holder.node);
        assert_eq!(holders.map(|it| it.keep), [vec![tree("a")], vec![tree("b"), tree("c")]]);
    }
}
