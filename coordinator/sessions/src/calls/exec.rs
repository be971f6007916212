//! Programs that a client runs in a replica.
//!
//! Their messages pass through unread. If this member stops, the client resumes through another one
//! (`muster/v1/exec.proto`).

use std::future::ready;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use muster_proto::v1 as wire;
use muster_proto::v1::{call_input, exec_input};
use tonic::{Status, Streaming};

use super::{AgentCalls, Call, CallOutput, until_error};
use crate::location::ReplicaLocation;

/// What a client sends to a program.
pub type ExecInputs = BoxStream<'static, wire::ExecInput>;

/// What a program sends to its client.
pub type ExecOutputs = BoxStream<'static, Result<wire::ExecOutput, Status>>;

impl AgentCalls {
    /// Connects a client to the shim of a replica.
    pub async fn exec(
        self: &Arc<Self>,
        replica: ReplicaLocation,
        inputs: ExecInputs,
    ) -> Result<ExecOutputs, Status> {
        let inputs = inputs.map(call_input::Body::Exec).boxed();
        let outputs = self.open(replica.node, Call::Exec { replica, inputs }).await;
        let outputs = outputs.map_err(|error| {
            Status::unavailable(format!("{error}; the program keeps running if it was started"))
        })?;
        // A client that has not seen the program's end reconnects, whatever has ended the stream.
        Ok(self.until_stop(outputs.filter_map(|output| match output {
            Ok(CallOutput::Exec(output)) => ready(Some(Ok(output))),
            _ => ready(None),
        })))
    }
}

/// Returns a client's first message, and its stream as if that message had not been read.
pub async fn first_input(
    mut inputs: Streaming<wire::ExecInput>,
) -> Result<(wire::ExecOpen, ExecInputs), Status> {
    let first = inputs.message().await?.unwrap_or_default();
    let Some(exec_input::Body::Open(open)) = first.body.clone() else {
        return Err(Status::invalid_argument("the first message must say what to run, and where"));
    };
    Ok((open, stream::iter([first]).chain(until_error(inputs)).boxed()))
}
