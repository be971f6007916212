//! Stores the faults that agents report, and asks agents to clear them.

use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::status_of;
use muster_driver::{Driver, DriverError};
use muster_model::{NodeFault, NodeId, Reason};
use muster_proto::v1::{answer, question};
use muster_sessions::AgentCalls;
use muster_state::{Body, NodeFaults};
use tonic::Status;
use tracing::warn;

/// The agent checks its devices before it answers, and a blocked driver may delay that.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(25);

/// Stores a node's faults if they have changed. After an error, the next heartbeat is the retry.
pub(crate) async fn store(driver: &Driver, node: NodeId, json: &[u8]) {
    let Ok(faults) = serde_json::from_slice::<Vec<NodeFault>>(json) else { return };
    let has_changed =
        driver.read_applied(|state| state.node(node).is_some_and(|node| !node.has_faults(&faults)));
    if has_changed
        && let Err(error) = driver.submit(None, Body::NodeFaults(NodeFaults { node, faults })).await
    {
        warn!(%error, "a node's faults could not be stored");
    }
}

/// Makes a node's agent forget its past faults, and stores those that remain.
pub(crate) async fn clear(
    driver: &Driver,
    calls: &Arc<AgentCalls>,
    name: &str,
) -> Result<(), Status> {
    let wanted = name.to_owned();
    let found = driver.read_linearizable(move |state| state.node_id(&wanted)).await;
    let Some(node) = found.map_err(|error| status_of(&error))? else {
        let reason = Reason::NodeNotFound { node: name.to_owned() };
        return Err(status_of(&DriverError::Rejected(reason)));
    };

    let questions = [(node, question::About::ClearFaults(true))].into();
    let mut answers = calls.ask_each(questions, CLEAR_TIMEOUT).await;
    let Some(answer::What::Faults(json)) = answers.remove(&node) else {
        return Err(Status::failed_precondition(format!(
            "the agent of node {name} does not answer, so its faults are not cleared; start it, \
             and try again"
        )));
    };
    store(driver, node, &json).await;
    Ok(())
}
