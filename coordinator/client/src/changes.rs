//! Changes of one client travel on one stream, as many at once as there are callers: what a call of its own costs, a
//! client that changes much would pay each time.

use std::collections::HashMap;
use std::sync::Arc;

use muster_proto::v1 as api;
use muster_proto::v1::change_reply::Outcome;
use muster_proto::v1::change_request::Change;
use muster_proto::v1::muster_client::MusterClient;
use muster_trust::is_broken;
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::leader_channel::Connection;

/// What the number of a change takes at most.
const NUMBER_BYTES: usize = 11;

/// The stream to the member that is asked now, if there was any change.
#[derive(Debug, Clone, Default)]
pub(crate) struct Changes(Arc<Mutex<Streams>>);

#[derive(Debug, Default)]
struct Streams {
    current: Option<Stream>,
    /// Who reads the answers, also those of members that were asked before. They end with the last client.
    readers: JoinSet<()>,
}

/// A stream, and where it leads.
#[derive(Debug, Clone)]
struct Stream {
    address: String,
    outbound: mpsc::UnboundedSender<api::ChangeRequest>,
    waiting: Waiting,
}

/// Who waits for answers on a stream.
#[derive(Debug, Clone, Default)]
struct Waiting(Arc<Mutex<Callers>>);

#[derive(Debug, Default)]
struct Callers {
    number: u64,
    waiting: HashMap<u64, oneshot::Sender<Result<Outcome, Status>>>,
    /// Why no answer comes any more.
    ended: Option<Status>,
}

// === impl Changes ===

impl Changes {
    /// Asks the member at `address` for one change.
    pub(crate) async fn ask(
        &self,
        address: &str,
        service: MusterClient<Connection>,
        change: Change,
    ) -> Result<Outcome, Status> {
        let request = api::ChangeRequest { number: 0, change: Some(change) };
        let (length, most) =
            (request.encoded_len(), muster_proto::MAX_MESSAGE_BYTES - NUMBER_BYTES);
        if length > most {
            // It would end the stream for everybody.
            return Err(Status::out_of_range(format!(
                "a change of {length} bytes is too large; {most} is the most"
            )));
        }
        let answer = self.stream(address, service).send(request)?;
        answer.await.map_err(|_| gone())?
    }

    fn stream(&self, address: &str, service: MusterClient<Connection>) -> Stream {
        let mut streams = self.0.lock();
        let goes_on =
            |stream: &&Stream| stream.address == address && stream.waiting.0.lock().ended.is_none();
        if let Some(stream) = streams.current.as_ref().filter(goes_on) {
            return stream.clone();
        }
        let (outbound, requests) = mpsc::unbounded_channel();
        let stream = Stream { address: address.to_owned(), outbound, waiting: Waiting::default() };
        while streams.readers.try_join_next().is_some() {}
        streams.readers.spawn(answer(service, requests, stream.waiting.clone()));
        streams.current.insert(stream).clone()
    }
}

fn gone() -> Status {
    Status::unavailable("the stream of changes has ended")
}

// === impl Stream ===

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
        // When nobody takes it, everybody who waits is told why.
        let _ = self.outbound.send(request);
        Ok(answer)
    }
}

// === impl Waiting ===

impl Waiting {
    /// No answer comes any more.
    fn end(&self, status: Status) {
        let mut callers = self.0.lock();
        for (_, caller) in callers.waiting.drain() {
            let _ = caller.send(Err(status.clone()));
        }
        callers.ended.get_or_insert(status);
    }
}

/// Ends the waiting also when the one who reads the answers is dropped, with the runtime that it was on.
struct Reader(Waiting);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.end(gone());
    }
}

/// Hands answers on until the stream ends; then nobody waits any longer.
async fn answer(
    mut service: MusterClient<Connection>,
    requests: mpsc::UnboundedReceiver<api::ChangeRequest>,
    waiting: Waiting,
) {
    let Reader(waiting) = &Reader(waiting);
    let mut replies = match service.change(UnboundedReceiverStream::new(requests)).await {
        Ok(replies) => replies.into_inner(),
        Err(status) => return waiting.end(status),
    };
    loop {
        let reply = match replies.message().await {
            Ok(Some(reply)) => reply,
            Ok(None) => return waiting.end(gone()),
            Err(status) if is_broken(&status) => return waiting.end(status),
            // It says nothing about any one of them.
            Err(status) => return waiting.end(Status::unavailable(status.message())),
        };
        let outcome = match reply.outcome {
            Some(Outcome::Refused(refusal)) => Err(status(refusal)),
            Some(outcome) => Ok(outcome),
            None => Err(Status::internal("an answer without an outcome")),
        };
        // The caller may have given up.
        if let Some(caller) = waiting.0.lock().waiting.remove(&reply.number) {
            let _ = caller.send(outcome);
        }
    }
}

/// The status that a call of its own would have ended with.
fn status(refusal: api::Refusal) -> Status {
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
