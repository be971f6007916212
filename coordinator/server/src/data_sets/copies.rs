//! The policy for data sets: two nodes keep each version, and removed versions are deleted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_controllers::model_versions::Model;
use muster_kinds::models::{Catalog, CopyState, DATA_SETS, DataSetStatus, KEPT_COPIES, NodeCopy};
use muster_model::NodeId;
use muster_proto::v1::{DataSetCopies, DataSetCopy, DataSetId, DataSetOrders};
use muster_sessions::AgentCalls;
use muster_state::{Node, State};
use tokio::time::Instant;

use super::{order, survey};
use crate::copies::{Held, Holder, Policy, Round, Tree, Wanted, takes_copies, trees_of};

/// How long a removed version is remembered for nodes that are away. They let it expire later.
const REMOVAL_MEMORY: Duration = Duration::from_secs(7 * 86_400);
/// The limit for the copies of a version in a status.
const MAX_COPIES_SHOWN: usize = 4;

pub(crate) struct DataSetPolicy {
    calls: Arc<AgentCalls>,
    /// When each version was last seen in the state.
    seen: BTreeMap<Tree, Instant>,
}

impl DataSetPolicy {
    pub(crate) fn new(calls: Arc<AgentCalls>) -> Self {
        Self { calls, seen: BTreeMap::new() }
    }
}

fn wire_id(Tree { owner, digest }: &Tree) -> DataSetId {
    let digest = digest.clone();
    DataSetId { namespace: owner.namespace.clone(), name: owner.name.clone(), digest }
}

fn holder(state: &State, node: NodeId, answer: DataSetCopies) -> Holder {
    let held = |DataSetCopy { id, is_complete, is_kept, error, .. }| {
        let DataSetId { namespace, name, digest } = id?;
        let owner = Model::new_in(Catalog::DataSets, &namespace, &name).key;
        Some((Tree { owner, digest }, Held { is_complete, is_kept, error }))
    };
    let copies = answer.copies.into_iter().filter_map(held).collect();
    Holder::new(node, state.node(node).is_some_and(takes_copies), answer.spare_bytes, copies)
}

impl Policy for DataSetPolicy {
    const CATALOG: Catalog = Catalog::DataSets;
    const WANTED: Wanted = Wanted { copies: KEPT_COPIES, is_on_members: false, shares_files: true };
    const MAX_PAUSE: Duration = Duration::from_secs(60);

    fn can_hold(node: &Node) -> bool {
        node.stores_data_sets()
    }

    async fn survey(&mut self, round: &Round<'_>) -> Vec<Holder> {
        let answers = survey(&self.calls, round.state, None).await;
        answers.into_iter().map(|(node, answer)| holder(round.state, node, answer)).collect()
    }

    async fn order(&mut self, round: &Round<'_>, holders: &mut [Holder]) {
        self.seen.extend(round.trees.keys().map(|tree| (tree.clone(), Instant::now())));
        self.seen.retain(|_, time| time.elapsed() < REMOVAL_MEMORY);
        // A data set that cannot be read may have any version.
        let knows_all = round.state.objects_of(DATA_SETS).count() == round.owners.len();

        let mut all = BTreeMap::new();
        for holder in holders.iter() {
            let unused =
                holder.copies.keys().filter(|it| knows_all && !round.trees.contains_key(it));
            let (removed, unknown): (Vec<_>, Vec<_>) =
                unused.partition(|tree| self.seen.contains_key(tree));
            let orders = DataSetOrders {
                keep: holder.keep.iter().map(wire_id).collect(),
                release: holder.release.iter().map(wire_id).collect(),
                remove: removed.into_iter().map(wire_id).collect(),
                expire: unknown.into_iter().map(wire_id).collect(),
                only: None,
            };
            if orders != DataSetOrders::default() {
                all.insert(holder.node, orders);
            }
        }

        let mut answers = order(&self.calls, all).await;
        for earlier in holders {
            if let Some(answer) = answers.remove(&earlier.node) {
                *earlier = holder(round.state, earlier.node, answer);
            }
        }
    }

    fn status(&self, round: &Round<'_>, set: &Model, holders: &[Holder]) -> serde_json::Value {
        let before: DataSetStatus = round.status(&set.key);
        let mut status = DataSetStatus { last_number: set.spec.last_number, ..Default::default() };
        for (tree, _) in trees_of(set) {
            let earlier = before.nodes.get(&tree.digest).map_or(&[][..], Vec::as_slice);
            let copies = describe(round.state, &tree, holders, earlier);
            status.nodes.insert(tree.digest, copies);
        }
        serde_json::json!(status)
    }
}

/// Returns the kept copies of a version. While too few are complete, it includes those that fail,
/// and those of `earlier` whose nodes are away.
fn describe(state: &State, tree: &Tree, holders: &[Holder], earlier: &[NodeCopy]) -> Vec<NodeCopy> {
    let copy_on = |holder: &Holder| holder.copies.get(tree)?.describe(state.node(holder.node)?);
    let mut copies: Vec<NodeCopy> = holders.iter().filter_map(copy_on).collect();
    for NodeCopy { node, .. } in earlier {
        if state.node_id(node).is_some_and(|id| holders.iter().all(|holder| holder.node != id)) {
            let message = "the node does not answer".to_owned();
            copies.push(NodeCopy { node: node.clone(), state: CopyState::Failed, message });
        }
    }

    if copies.iter().filter(|copy| copy.state == CopyState::Complete).count() >= KEPT_COPIES {
        copies.retain(|copy| copy.state != CopyState::Failed);
    }
    copies.sort_by_key(|copy| (copy.state == CopyState::Failed, copy.node.clone()));
    copies.truncate(MAX_COPIES_SHOWN);
    copies
}
