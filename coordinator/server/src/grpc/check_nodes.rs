//! The `CheckNodes` call: runs a node check on an operator's request.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use muster_apiserver::{status_of, with_code};
use muster_driver::DriverError;
use muster_model::{ErrorCode, Millis, NodeId, Reason};
use muster_proto::v1 as wire;
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::api::ApiContext;
use crate::checks::Check;

pub(super) type Replies = Pin<Box<dyn Stream<Item = Result<wire::CheckNodesReply, Status>> + Send>>;

pub(super) async fn check(
    context: &ApiContext,
    request: wire::CheckNodesRequest,
) -> Result<Replies, Status> {
    let state = context.driver.snapshot().await.map_err(|error| status_of(&error))?;
    let resolve = |node: String| {
        state
            .node_id(&node)
            .ok_or_else(|| status_of(&DriverError::Rejected(Reason::NodeNotFound { node })))
    };

    let mut nodes: BTreeSet<NodeId> =
        request.names.into_iter().map(resolve).collect::<Result<_, _>>()?;
    if nodes.is_empty() {
        nodes = context.hub.connected();
    }

    if nodes.is_empty() {
        return Err(with_code(
            Code::NotFound,
            ErrorCode::NOT_FOUND,
            "no node is connected; see `muster nodes`",
        ));
    }

    let check = Check {
        agents: Arc::clone(&context.calls),
        state,
        job: None,
        ignores_job_variables: false,
        timeout: request
            .timeout_ms
            .map_or(Check::DEFAULT_TIMEOUT, |ms| Millis(ms.clamp(100, 3_600_000))),
        min_bandwidth: request.min_bandwidth,
    };

    let driver = context.driver.clone();
    Ok(Box::pin(futures_util::stream::once(async move {
        let nodes = Vec::from_iter(nodes);
        let report = check.run(&driver, &nodes).await;
        let name = |node: &NodeId| check.name(*node).to_owned();
        Ok(wire::CheckNodesReply {
            nodes: nodes.iter().map(name).collect(),
            bandwidth: report.bandwidth(),
            bad: report.bad_nodes().iter().map(name).collect(),
            findings: report.describe(&check),
        })
    })))
}
