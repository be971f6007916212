//! The policy for models: one node keeps each version, so that it survives the loss of the members'
//! disks.
//!
//! The model's status names the node. A restored leader takes the files back from there, and
//! until then the status lists the version as missing.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use muster_controllers::model_versions::Model;
use muster_folders::{Digest, Store};
use muster_kinds::models::{Catalog, CopyState, ModelCopies};
use muster_model::NodeId;
use muster_proto::v1::{self as wire, answer, question};
use muster_sessions::AgentCalls;
use muster_state::Node;
use tokio::time::Instant;

use crate::copies::{Held, Holder, Policy, Round, Tree, Wanted, trees_of};
use crate::folders::of_models;

/// How often the leader checks whether it has regained missing versions.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);
/// A node goes on fetching after this time, and reports the result in a later round.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct ModelPolicy {
    calls: Arc<AgentCalls>,
    store: Store,
    /// The versions whose files this member lacks.
    missing: HashSet<Digest>,
    next_search: Instant,
    /// The nodes that have failed to copy a version, so that each gets its turn.
    failures: BTreeMap<Tree, BTreeMap<NodeId, Held>>,
}

impl ModelPolicy {
    pub(crate) fn new(calls: Arc<AgentCalls>, store: Store) -> Self {
        let failures = BTreeMap::new();
        Self { calls, store, missing: HashSet::new(), next_search: Instant::now(), failures }
    }

    /// Returns those of `versions` that are not complete in the store.
    async fn missing_among(&mut self, mut versions: HashSet<Digest>) -> HashSet<Digest> {
        self.next_search = Instant::now() + SEARCH_INTERVAL;
        let store = self.store.clone();
        let checking = tokio::task::spawn_blocking(move || {
            // An error, as on a full disk, does not show that files are missing.
            versions.retain(|version| store.missing(*version).is_ok_and(|it| !it.is_empty()));
            versions
        });
        checking.await.unwrap_or_else(|_| self.missing.clone())
    }
}

fn wire_digest(tree: &Tree) -> Option<Vec<u8>> {
    tree.digest.parse().ok().map(Digest::to_bytes)
}

/// Returns the folders among `named` that every node retains, because no keeper is known to have
/// them yet. That includes those of a model that cannot be read.
fn retained(named: impl Iterator<Item = Digest>, holders: &[Holder]) -> Vec<Vec<u8>> {
    let assigned = || holders.iter().flat_map(|it| it.keep.iter().map(move |tree| (it, tree)));
    let digests = |is_complete: bool| {
        let trees = assigned().filter(move |(holder, tree)| holder.has(tree) == is_complete);
        trees.filter_map(|(_, tree)| wire_digest(tree)).collect::<BTreeSet<_>>()
    };
    let safe = &digests(true) - &digests(false);
    named.map(Digest::to_bytes).filter(|digest| !safe.contains(digest)).collect()
}

impl Policy for ModelPolicy {
    const CATALOG: Catalog = Catalog::Models;
    const WANTED: Wanted = Wanted { copies: 1, is_on_members: true, shares_files: false };
    const MAX_PAUSE: Duration = Duration::from_secs(600);

    /// A node on a member's machine has no address. Its copy would be lost with the member's.
    fn can_hold(node: &Node) -> bool {
        node.phase.is_ready() && !node.peer_address.is_empty()
    }

    async fn has_news(&mut self) -> bool {
        !self.missing.is_empty()
            && self.next_search <= Instant::now()
            && self.missing_among(self.missing.clone()).await != self.missing
    }

    /// The nodes report only what they are told to keep, so this starts from the statuses.
    async fn survey(&mut self, round: &Round<'_>) -> Vec<Holder> {
        let state = round.state;
        self.missing = self.missing_among(of_models(state).collect()).await;

        let nodes = state.tables().nodes.iter().filter(|(_, node)| Self::can_hold(node));
        let mut held: BTreeMap<_, BTreeMap<_, _>> =
            nodes.map(|(id, _)| (*id, BTreeMap::new())).collect();
        self.failures.retain(|tree, all| round.trees.contains_key(tree) && all.len() < held.len());
        for (tree, failures) in &self.failures {
            for (node, copy) in failures {
                held.entry(*node).and_modify(|it| drop(it.insert(tree.clone(), copy.clone())));
            }
        }
        for model in &round.owners {
            for (digest, copy) in round.status::<ModelCopies>(&model.key).copies {
                let node = state.node_id(&copy.node).and_then(|id| held.get_mut(&id));
                let Some(copies) = node else { continue };
                let is_complete = copy.state == CopyState::Complete;
                let is_kept = copy.state != CopyState::Failed;
                let tree = Tree { owner: model.key.clone(), digest };
                copies.insert(tree, Held { is_complete, is_kept, error: copy.message });
            }
        }

        // The node with the fewest bytes counts as the one with the most room.
        let holder = |(node, copies): (NodeId, BTreeMap<Tree, Held>)| {
            let complete = copies.iter().filter(|(_, copy)| copy.is_complete);
            let bytes: u64 = complete.filter_map(|(tree, _)| round.trees.get(tree)).sum();
            Holder::new(node, true, u64::MAX - bytes, copies)
        };
        held.into_iter().map(holder).collect()
    }

    async fn order(&mut self, round: &Round<'_>, holders: &mut [Holder]) {
        let retained = retained(of_models(round.state), holders);
        let to_keep = |tree: &Tree| {
            Some(wire::FolderToKeep { digest: wire_digest(tree)?, bytes: *round.trees.get(tree)? })
        };
        let questions = holders.iter().map(|holder| {
            let wanted = holder.keep.iter().filter_map(to_keep).collect();
            let request = wire::KeepFolders { wanted, retained: retained.clone() };
            (holder.node, question::About::KeepFolders(request))
        });
        let questions = questions.collect();
        let mut answers = self.calls.ask_each(questions, ANSWER_TIMEOUT).await;

        for holder in holders {
            let errors: BTreeMap<_, _> = match answers.remove(&holder.node) {
                Some(answer::What::KeptFolders(kept)) => {
                    kept.folders.into_iter().map(|it| (it.digest, it.error)).collect()
                }
                _ => BTreeMap::new(),
            };
            let mut copies = BTreeMap::new();
            for tree in &holder.keep {
                let Some(digest) = wire_digest(tree) else { continue };
                let copy = match errors.get(&digest).cloned() {
                    Some(error) => {
                        Held { is_complete: error.is_empty(), is_kept: error.is_empty(), error }
                    }
                    None => {
                        Held { is_complete: holder.has(tree), is_kept: true, ..Held::default() }
                    }
                };
                if copy.is_complete {
                    self.failures.remove(tree);
                } else if !copy.is_kept {
                    self.failures
                        .entry(tree.clone())
                        .or_default()
                        .insert(holder.node, copy.clone());
                }
                copies.insert(tree.clone(), copy);
            }
            holder.copies = copies;
        }
    }

    fn status(&self, round: &Round<'_>, model: &Model, holders: &[Holder]) -> serde_json::Value {
        let state = round.state;
        let mut earlier = round.status::<ModelCopies>(&model.key).copies;
        earlier.retain(|_, copy| state.node_id(&copy.node).is_some());

        let mut status = ModelCopies::default();
        for (tree, _) in trees_of(model) {
            let copy_on = |it: &Holder| it.copies.get(&tree)?.describe(state.node(it.node)?);
            // Without any keeper, the copy on a node that is away still counts.
            let copy = holders.iter().find_map(copy_on).or_else(|| earlier.remove(&tree.digest));
            status.copies.extend(copy.map(|copy| (tree.digest.clone(), copy)));
            if tree.digest.parse().is_ok_and(|folder: Digest| self.missing.contains(&folder)) {
                status.missing.insert(tree.digest);
            }
        }
        serde_json::json!(status)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_is_retained_until_its_keeper_has_it_and_while_its_model_is_unreadable() {
        let [copied, copying, unreadable] = [b"a", b"b", b"c"].map(|bytes| Digest::of(bytes));
        let tree =
            |it: Digest| Tree { owner: Model::new("team", "churn").key, digest: it.to_string() };
        let complete = Held { is_complete: true, is_kept: true, error: String::new() };
        let mut holder = Holder::new(NodeId(1), true, 0, [(tree(copied), complete)].into());
        holder.keep = vec![tree(copied), tree(copying)];

        let found = retained([copied, copying, unreadable].into_iter(), &[holder]);
        assert_eq!(found, [copying.to_bytes(), unreadable.to_bytes()]);
    }
}
