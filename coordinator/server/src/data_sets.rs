//! The files of data sets. They are on the nodes, and only pass through the coordinator's memory.

mod copies;
pub(crate) mod relay;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_model::NodeId;
use muster_proto::v1::{DataSetCopies, DataSetId, DataSetOrders, answer, question};
use muster_sessions::AgentCalls;
use muster_state::State;

pub(crate) use self::copies::DataSetPolicy;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// What the nodes that have answered have.
type Survey = BTreeMap<NodeId, DataSetCopies>;

/// Asks the nodes for their copies of one data set, or of all.
async fn survey(calls: &Arc<AgentCalls>, state: &State, only: Option<&DataSetId>) -> Survey {
    let question = DataSetOrders { only: only.cloned(), ..DataSetOrders::default() };
    let nodes = state.tables().nodes.iter().filter(|(_, node)| node.stores_data_sets());
    order(calls, nodes.map(|(id, _)| (*id, question.clone())).collect()).await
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
