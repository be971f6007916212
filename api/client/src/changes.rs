//! Multiplexes all of a client's mutations on one stream, which saves the per-call overhead for
//! clients that make many changes.

use std::collections::HashMap;
use std::sync::Arc;

use muster_proto::v1 as api;
use muster_proto::v1::change_reply::Outcome;
use muster_proto::v1::change_request::Change;
use muster_proto::v1::muster_client::MusterClient;
use muster_trust::is_transport_error;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::leader_channel::Connection;

/// The maximum encoded size of a change's sequence number.
const MAX_SEQUENCE_NUMBER_BYTES: usize = 11;

/// The change stream to the current member, opened on first use.
#[derive(Debug, Clone, Default)]
pub(crate) struct Changes(Arc<Mutex<Streams>>);

#[derive(Debug, Default)]
struct Streams {
    current: Option<Stream>,
    /// The tasks that read replies, including those of earlier streams. They end with the last
    /// clone of the client.
    readers: JoinSet<()>,
}

/// A change stream and the address of its member.
#[derive(Debug, Clone)]
struct Stream {
    address: String,
    outbound: mpsc::UnboundedSender<api::ChangeRequest>,
    waiting: PendingReplies,
}

/// The callers that are waiting for a reply on one stream.
#[derive(Debug, Clone, Default)]
struct PendingReplies(Arc<Mutex<Callers>>);

#[derive(Debug, Default)]
struct Callers {
    number: u64,
    waiting: HashMap<u64, oneshot::Sender<Result<Outcome, Status>>>,
    /// The status with which the stream ended, once it has.
    ended: Option<Status>,
}

impl Changes {
    /// Sends one change to the member at `address`, and waits for its outcome.
    pub(crate) async fn submit(
        &self,
        address: &str,
        service: MusterClient<Connection>,
        change: Change,
    ) -> Result<Outcome, Status> {
        let request = api::ChangeRequest { number: 0, change: Some(change) };
        let length = request.encoded_len();
        let max_length = muster_proto::MAX_MESSAGE_BYTES - MAX_SEQUENCE_NUMBER_BYTES;
        if length > max_length {
            // An oversized message would end the stream for all callers.
            return Err(Status::out_of_range(format!(
                "a change of {length} bytes is too large; the limit is {max_length}"
            )));
        }
        let answer = self.stream(address, service).send(request)?;
        answer.await.map_err(|_| stream_ended())?
    }

    fn stream(&self, address: &str, service: MusterClient<Connection>) -> Stream {
        let mut streams = self.0.lock();
        let is_usable =
            |stream: &&Stream| stream.address == address && stream.waiting.0.lock().ended.is_none();
        if let Some(stream) = streams.current.as_ref().filter(is_usable) {
            return stream.clone();
        }
        let (outbound, requests) = mpsc::unbounded_channel();
        let stream =
            Stream { address: address.to_owned(), outbound, waiting: PendingReplies::default() };
        while streams.readers.try_join_next().is_some() {}
        streams.readers.spawn(read_replies(service, requests, stream.waiting.clone()));
        streams.current.insert(stream).clone()
    }
}

fn stream_ended() -> Status {
    Status::unavailable("the stream of changes has ended")
}

impl Stream {
    fn send(
        &self,
        mut request: api::ChangeRequest,
    ) -> Result<oneshot::Receiver<Result<Outcome, Status>>, Status> {
        let (caller, answer) = oneshot::channel();
        let mut callers = self.waiting.0.lock();
        if let Some(status) = &callers.ended {
            return Err(status.clone());
        }
        callers.number += 1;
        request.number = callers.number;
        callers.waiting.insert(request.number, caller);
        // If the stream has ended, its reader fails all waiting callers.
        let _ = self.outbound.send(request);
        Ok(answer)
    }
}

impl PendingReplies {
    /// Fails all current and future callers with `status`.
    fn end(&self, status: Status) {
        let mut callers = self.0.lock();
        for (_, caller) in callers.waiting.drain() {
            let _ = caller.send(Err(status.clone()));
        }
        callers.ended.get_or_insert(status);
    }
}

/// Fails the waiting callers if the reader task is dropped, as happens when its runtime shuts down.
struct ReaderGuard(PendingReplies);

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.end(stream_ended());
    }
}

/// Dispatches replies to their callers until the stream ends, then fails the remaining callers.
async fn read_replies(
    mut service: MusterClient<Connection>,
    requests: mpsc::UnboundedReceiver<api::ChangeRequest>,
    waiting: PendingReplies,
) {
    let ReaderGuard(waiting) = &ReaderGuard(waiting);
    let mut replies = match service.change(UnboundedReceiverStream::new(requests)).await {
        Ok(replies) => replies.into_inner(),
        Err(status) => return waiting.end(status),
    };
    loop {
        let reply = match replies.message().await {
            Ok(Some(reply)) => reply,
            Ok(None) => return waiting.end(stream_ended()),
            Err(status) if is_transport_error(&status) => return waiting.end(status),
            // An error of the stream says nothing about the outcome of any single change.
            Err(status) => return waiting.end(Status::unavailable(status.message())),
        };
        let outcome = match reply.outcome {
            Some(Outcome::Refused(refusal)) => Err(refusal_status(refusal)),
            Some(outcome) => Ok(outcome),
            None => Err(Status::internal("an answer without an outcome")),
        };
        // The caller may have given up.
        if let Some(caller) = waiting.0.lock().waiting.remove(&reply.number) {
            let _ = caller.send(outcome);
        }
    }
}

/// Converts a refusal to the status that the equivalent unary call would return.
fn refusal_status(refusal: api::Refusal) -> Status {
    let kind = Code::from(i32::try_from(refusal.kind).unwrap_or_default());
    let mut status = Status::new(kind, refusal.message);
    for (key, value) in [("muster-code", refusal.code), ("muster-leader", refusal.leader)] {
        if let Ok(value) = MetadataValue::try_from(value)
            && !value.is_empty()
        {
            status.metadata_mut().insert(key, value);
        }
    }
    status
}
