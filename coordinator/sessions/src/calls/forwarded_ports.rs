//! Connections to ports that a follower forwards to the leader.
//!
//! They use `Peers.Exec`, and carry the port's traffic as standard input and output.

use std::future::ready;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use muster_proto::v1 as wire;
use muster_proto::v1::exec_end::How;
use muster_proto::v1::{call_input, call_output, exec_input, exec_output};
use tonic::Status;

use super::{
    AgentCalls, Call, CallInputs, CallOutput, CallOutputs, ExecInputs, ExecOutputs, decode,
    until_error,
};
use crate::location::ReplicaLocation;

impl AgentCalls {
    /// Connects to a port for another member.
    pub async fn port_for_member(
        self: &Arc<Self>,
        replica: ReplicaLocation,
        port: u32,
        inputs: ExecInputs,
    ) -> Result<ExecOutputs, Status> {
        let inputs = inputs.filter_map(|input| {
            ready(match input.body {
                Some(exec_input::Body::Stdin(bytes)) => Some(call_input::Body::Data(bytes)),
                Some(exec_input::Body::StdinEnd(end)) => Some(call_input::Body::DataEnd(end)),
                _ => None,
            })
        });
        let outputs =
            self.open(replica.node, Call::Port { replica, port, inputs: inputs.boxed() }).await;
        let outputs = outputs.map_err(|error| Status::unavailable(error.to_string()))?;
        let end = |how| exec_output::Body::End(wire::ExecEnd { how: Some(how) });
        let bodies = outputs.filter_map(move |output| match output {
            Ok(CallOutput::Data(bytes)) => ready(Some(exec_output::Body::Stdout(bytes))),
            Ok(_) => ready(None),
            Err(error) => ready(Some(end(How::Gone(error.to_string())))),
        });
        // The other member stops reading at the first end.
        let bodies = bodies.chain(stream::iter([end(How::Code(0))]));
        Ok(self.until_stop(bodies.map(|body| Ok(wire::ExecOutput { body: Some(body) }))))
    }
}

/// Returns the request of `Peers.Exec` that makes the leader connect to a port.
pub fn port_to_member(target: wire::ExecTarget, port: u32, inputs: CallInputs) -> ExecInputs {
    let open = wire::ExecOpen { target: Some(target), port, ..wire::ExecOpen::default() };
    let bodies = inputs.map(|input| match input {
        call_input::Body::Data(bytes) => Some(exec_input::Body::Stdin(bytes)),
        call_input::Body::DataEnd(end) => Some(exec_input::Body::StdinEnd(end)),
        call_input::Body::Exec(input) => input.body,
    });
    let bodies = stream::iter([Some(exec_input::Body::Open(open))]).chain(bodies);
    bodies.map(|body| wire::ExecInput { body }).boxed()
}

/// Reads the leader's response to [`port_to_member`].
pub fn port_from_member(outputs: ExecOutputs) -> CallOutputs {
    let end = |error| call_output::Body::End(wire::CallEnd { error });
    decode(until_error(outputs).filter_map(move |output| {
        ready(match output.body {
            Some(exec_output::Body::Stdout(bytes)) => Some(call_output::Body::Data(bytes)),
            Some(exec_output::Body::End(wire::ExecEnd { how: Some(how) })) => Some(match how {
                How::NotStarted(error) | How::Gone(error) => end(Some(error)),
                How::Code(_) | How::Signal(_) => end(None),
            }),
            _ => None,
        })
    }))
}
