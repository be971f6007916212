//! The `Change` stream: multiplexes many mutations, each with the semantics of a separate call but
//! without the per-call overhead.

use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use muster_apiserver::{StreamCaller, audit, stable_code};
use muster_proto::v1 as wire;
use muster_proto::v1::change_reply::Outcome;
use muster_proto::v1::change_request::Change;
use muster_proto::v1::muster_server::Muster;
use muster_trust::leader_of;
use tokio::task::JoinSet;
use tokio_stream::Stream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Request, Status, Streaming};
use tracing::{Instrument as _, debug_span};

use super::api::Api;

/// The maximum number of changes per stream that are running or have an unread reply. Further
/// requests are not read.
const MAX_IN_FLIGHT: usize = 1024;

/// The stream of replies to a client's changes.
pub(crate) struct Changes {
    api: Api,
    stream_caller: StreamCaller,
    /// `None` once the client has closed its side, or this member is stopping.
    inbound: Option<Streaming<wire::ChangeRequest>>,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Each change runs in its own task, so that a client that does not read its replies cannot
    /// block shared resources.
    in_flight: JoinSet<wire::ChangeReply>,
}

impl Changes {
    pub(super) fn new(
        api: Api,
        stop: &CancellationToken,
        request: Request<Streaming<wire::ChangeRequest>>,
    ) -> Result<Self, Status> {
        let stream_caller = request.extensions().get::<StreamCaller>().cloned();
        let stream_caller = stream_caller
            .ok_or_else(|| Status::internal("the stream has no authenticated caller"))?;
        let inbound = Some(request.into_inner());
        let stop = stop.clone().cancelled_owned();
        Ok(Self { api, stream_caller, inbound, stop: Box::pin(stop), in_flight: JoinSet::new() })
    }

    fn spawn_change(&mut self, request: wire::ChangeRequest) {
        let wire::ChangeRequest { number, change } = request;
        let method = change.as_ref().map_or("muster.v1.Muster/Change", method);
        let api = self.api.clone();
        let (entry, caller) = self.stream_caller.admit(method);
        let span = debug_span!(
            "request",
            otel.name = method,
            otel.kind = "server",
            user = caller.as_ref().map(tracing::field::display).ok(),
        );

        let answer = async move {
            let change = change.ok_or_else(|| {
                let text =
                    "this member does not support this kind of change; install the same version on \
                     both";
                Status::unimplemented(text)
            })?;
            let mut envelope = Request::new(());
            envelope.extensions_mut().insert(caller?);
            dispatch(&api, envelope, change).await
        };

        let answer = async move {
            // A panic fails only this change, as it would in a separate call.
            let answer = AssertUnwindSafe(answer).catch_unwind().await;
            let outcome = answer.unwrap_or_else(|_| Err(Status::internal("the change has failed")));
            audit::conclude_grpc(outcome.as_ref().err());
            let outcome = outcome.unwrap_or_else(|status| Outcome::Refused(refusal(&status)));
            wire::ChangeReply { number, outcome: Some(outcome) }
        };

        self.in_flight.spawn(entry.record(answer).instrument(span));
    }
}

impl Stream for Changes {
    type Item = Result<wire::ChangeReply, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.inbound.is_some() && self.stop.as_mut().poll(context).is_ready() {
            // Finish the changes in flight. Clients send the rest to another member.
            self.inbound = None;
        }
        while self.in_flight.len() < MAX_IN_FLIGHT {
            let Some(inbound) = &mut self.inbound else { break };
            match Pin::new(inbound).poll_next(context) {
                Poll::Ready(Some(Ok(request))) => self.spawn_change(request),
                Poll::Ready(Some(Err(status))) => return Poll::Ready(Some(Err(status))),
                Poll::Ready(None) => self.inbound = None,
                Poll::Pending => break,
            }
        }
        match self.in_flight.poll_join_next(context) {
            Poll::Ready(Some(Ok(reply))) => Poll::Ready(Some(Ok(reply))),
            Poll::Ready(Some(Err(_))) => {
                Poll::Ready(Some(Err(Status::unavailable("the member is stopping"))))
            }
            Poll::Ready(None) if self.inbound.is_none() => Poll::Ready(None),
            _ => Poll::Pending,
        }
    }
}

/// Returns the name of the equivalent unary gRPC method.
fn method(change: &Change) -> &'static str {
    match change {
        Change::Apply(_) => "muster.v1.Muster/Apply",
        Change::Delete(_) => "muster.v1.Muster/Delete",
        Change::CordonNode(_) => "muster.v1.Muster/CordonNode",
        Change::LabelNode(_) => "muster.v1.Muster/LabelNode",
        Change::TaintNode(_) => "muster.v1.Muster/TaintNode",
    }
}

async fn dispatch(api: &Api, envelope: Request<()>, change: Change) -> Result<Outcome, Status> {
    macro_rules! call {
        ($method:ident, $message:expr, $outcome:ident) => {
            api.$method(envelope.map(|()| $message))
                .await
                .map(|reply| Outcome::$outcome(reply.into_inner()))
        };
    }
    match change {
        Change::Apply(message) => call!(apply, message, Applied),
        Change::Delete(message) => call!(delete, message, Deleted),
        Change::CordonNode(message) => call!(cordon_node, message, Node),
        Change::LabelNode(message) => call!(label_node, message, Node),
        Change::TaintNode(message) => call!(taint_node, message, Node),
    }
}

fn refusal(status: &Status) -> wire::Refusal {
    wire::Refusal {
        kind: i32::from(status.code()).unsigned_abs(),
        message: status.message().to_owned(),
        code: stable_code(status).unwrap_or_default(),
        leader: leader_of(status).unwrap_or_default(),
    }
}
