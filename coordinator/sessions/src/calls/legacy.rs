//! Calls over the streams of versions 0.1 and 0.2. [`muster_proto::legacy`] translates the
//! messages.

use std::future::ready;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream};
use muster_proto::legacy::{self, Payload};
use muster_proto::v1 as wire;
use muster_proto::v1::coordinator_message::Body as ToAgent;
use muster_proto::v1::{call_output, exec_input, exec_output};
use tonic::{Status, Streaming};

use super::{
    AgentCalls, Call, CallInputs, CallOrder, CallOutput, CallOutputs, ExecInputs, ExecOutputs,
    decode, first_message, until_error,
};
use crate::location::ReplicaLocation;

impl CallOrder {
    /// Returns the message for the agent that has sent `hello`, if that agent needs one.
    pub fn into_message(self, hello: &wire::Hello) -> Option<ToAgent> {
        match self {
            Self::Ask(question) => Some(ToAgent::Question(question)),
            Self::Open { id, kind } if hello.serves_calls => {
                Some(ToAgent::Call(wire::Call { id, kind: Some(kind) }))
            }
            // The agent sees the end of the call's stream.
            Self::Close { .. } if hello.serves_calls => None,
            Self::Open { id, kind } => Some(legacy::encode_call(id, kind)),
            Self::Close { id } => Some(ToAgent::LogClose(wire::LogClose { stream: id })),
        }
    }
}

impl AgentCalls {
    /// Accepts an old agent's `SendLog` stream, and returns when its caller is done with it.
    pub async fn accept_legacy_log(
        &self,
        mut uploads: Streaming<wire::LogUpload>,
    ) -> Result<(), Status> {
        let Some(first) = uploads.message().await? else { return Ok(()) };
        let id = first.stream;
        let uploads = stream::iter([first]).chain(until_error(uploads));
        let inputs =
            self.connect(id, |payload| {
                decode(uploads.flat_map(move |upload| {
                    stream::iter(legacy::decode_log_upload(payload, upload))
                }))
            })?;
        inputs.count().await;
        Ok(())
    }

    /// Accepts an old agent's `Exec` stream, and returns what its caller sends.
    pub async fn accept_legacy_exec(
        &self,
        mut outputs: Streaming<wire::ExecOutput>,
    ) -> Result<BoxStream<'static, Result<wire::ExecInput, Status>>, Status> {
        let Some(exec_output::Body::Stream(id)) = first_message(&mut outputs).await?.body else {
            return Err(Status::invalid_argument("the first message must name the stream"));
        };
        let inputs = self.connect(id, |payload| decode_exec(payload, outputs.boxed()))?;
        Ok(inputs.map(legacy::encode_exec_input).map(Ok).boxed())
    }

    /// Connects to a port for another member. Members forward ports to the leader through
    /// `Peers.Exec`, as 0.2 does.
    pub async fn port_for_member(
        self: &Arc<Self>,
        replica: ReplicaLocation,
        port: u32,
        inputs: ExecInputs,
    ) -> Result<ExecOutputs, Status> {
        let inputs =
            inputs.filter_map(|input| ready(legacy::decode_exec_input(Payload::Bytes, input)));
        let outputs =
            self.open(replica.node, Call::Port { replica, port, inputs: inputs.boxed() }).await;
        let outputs = outputs.map_err(|error| Status::unavailable(error.to_string()))?;
        let end = |error| call_output::Body::End(wire::CallEnd { error });
        let bodies = outputs.filter_map(move |output| match output {
            Ok(CallOutput::Data(bytes)) => ready(Some(call_output::Body::Data(bytes))),
            Ok(_) => ready(None),
            Err(error) => ready(Some(end(Some(error.to_string())))),
        });
        // The other member stops reading at the first end.
        let bodies = bodies.chain(stream::iter([end(None)]));
        Ok(self
            .until_stop(bodies.filter_map(|body| ready(legacy::encode_exec_output(body).map(Ok)))))
    }
}

/// Returns the request of `Peers.Exec` that makes the leader connect to a port.
pub fn port_to_member(target: wire::ExecTarget, port: u32, inputs: CallInputs) -> ExecInputs {
    let open = wire::ExecOpen { target: Some(target), port, ..wire::ExecOpen::default() };
    let open = wire::ExecInput { body: Some(exec_input::Body::Open(open)) };
    stream::iter([open]).chain(inputs.map(legacy::encode_exec_input)).boxed()
}

/// Reads the leader's response to [`port_to_member`].
pub fn port_from_member(outputs: ExecOutputs) -> CallOutputs {
    decode_exec(Payload::Bytes, outputs)
}

fn decode_exec(payload: Payload, outputs: ExecOutputs) -> CallOutputs {
    decode(
        until_error(outputs)
            .filter_map(move |output| ready(legacy::decode_exec_output(payload, output))),
    )
}
