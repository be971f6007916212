//! The files of data sets. They are on the nodes, and only pass through the coordinator's memory.

mod copies;
mod plan;
pub(crate) mod relay;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_model::NodeId;
use muster_proto::v1::{DataSetCopies, DataSetId, DataSetOrders, answer, question};
use muster_sessions::AgentCalls;
use muster_state::{Node, State};

pub(crate) use self::copies::keep_copies;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// What the nodes that have answered have.
type Survey = BTreeMap<NodeId, DataSetCopies>;

/// Returns the nodes that can be asked for data sets.
fn nodes(state: &State) -> impl Iterator<Item = (NodeId, &Node)> {
    let nodes = state.tables().nodes.iter().map(|(id, node)| (*id, node));
    nodes.filter(|(_, node)| node.stores_data_sets())
}

/// Whether a node should get further copies. A cordoned one may be about to leave.
fn takes_copies(node: &Node) -> bool {
    node.phase.is_ready() && node.cordoned.is_none()
}

/// Asks the nodes for their copies of one data set, or of all.
async fn survey(calls: &Arc<AgentCalls>, state: &State, only: Option<&DataSetId>) -> Survey {
    let question = DataSetOrders { only: only.cloned(), ..DataSetOrders::default() };
    order(calls, nodes(state).map(|(id, _)| (id, question.clone())).collect()).await
}

async fn order(calls: &Arc<AgentCalls>, orders: BTreeMap<NodeId, DataSetOrders>) -> Survey {
    let questions = orders.into_iter().map(|(node, it)| (node, question::About::DataSets(it)));
    let mut survey = Survey::new();
    for (node, answer) in calls.ask_each(questions.collect(), ANSWER_TIMEOUT).await {
        if let answer::What::DataSets(copies) = answer {
            survey.insert(node, copies);
        }
    }
    survey
}
