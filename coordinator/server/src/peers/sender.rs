//! One task per peer, which keeps a stream to it open and reconnects when the stream breaks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use muster_consensus::SnapshotOutcome;
use muster_driver::{AddressBook, Clock, Driver, DriverError, Outbox, OutgoingMessage, PeerInbox};
use muster_proto::v1 as wire;
use muster_service::Backoff;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::{PeerClient, PeerDialer};
use muster_store::Snapshots;
use muster_trust::is_refused;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Response, Status};
use tracing::{info, warn};

use super::disk_status::DiskStatus;
use super::inbound::InboundStreams;
use super::join::transport_cause;
use super::membership::Exclusion;
use super::{known_epoch, snapshot};

/// A stream that has lasted this long was healthy, so the first reconnect after it is immediate.
const HEALTHY_STREAM_DURATION: Duration = Duration::from_millis(100);
const RECONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), HEALTHY_STREAM_DURATION);
/// The maximum number of Raft messages in a batch.
const MAX_BATCH_MESSAGES: usize = 64;
/// The approximate maximum size of a batch.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// The number of batches buffered for the network.
const CHANNEL_CAPACITY: usize = 4;

/// Runs until the driver has ended, because a leader that is stopping must still
/// transfer leadership.
const PEER: TaskKind = TaskKind { name: "peer", on_stop: OnStop::Wait, on_end: OnEnd::Log };
const SNAPSHOT: TaskKind =
    TaskKind { name: "snapshot-upload", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The state that the sender tasks and the peer service share.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    pub(crate) cluster: String,
    pub(crate) member: u64,
    /// The `HOST:PORT` that this member advertises.
    pub(crate) address: String,
    pub(crate) dialer: PeerDialer,
    pub(crate) inbox: PeerInbox,
    pub(crate) outbox: Outbox,
    pub(crate) inbound: InboundStreams,
    pub(crate) disk_status: DiskStatus,
    pub(crate) snapshots: Snapshots,
    pub(crate) tasks: Tasks,
    /// Stops this member for good.
    pub(crate) exclusions: mpsc::Sender<Exclusion>,
    /// Cancelled when the driver has ended.
    pub(crate) driver_stopped: CancellationToken,
}

/// Keeps one task for each peer of the address book, until the driver stops.
pub(crate) async fn run(context: Context, driver: Driver) -> Result<Infallible, DriverError> {
    let mut address_book = driver.members();
    let mut running: BTreeMap<u64, (String, CancellationToken)> = BTreeMap::new();
    loop {
        let wanted: AddressBook = address_book.borrow_and_update().clone();
        running.retain(|peer, (address, stop)| {
            let is_current = wanted.get(peer) == Some(address);
            if !is_current {
                context.outbox.close(*peer);
                stop.cancel();
            }
            is_current
        });

        for (peer, address) in wanted {
            if peer == context.member || running.contains_key(&peer) {
                continue;
            }
            let stop = context.driver_stopped.child_token();
            let queue = context.outbox.open(peer);
            running.insert(peer, (address.clone(), stop.clone()));
            let sender = Sender { context: context.clone(), driver: driver.clone(), peer, address };
            context.tasks.spawn(PEER, async move {
                tokio::select! {
                    () = sender.run(queue) => {}
                    () = stop.cancelled() => {}
                }
                Ok::<(), Infallible>(())
            });
        }

        address_book.changed().await.map_err(|_| DriverError::Stopping)?;
    }
}

struct Sender {
    context: Context,
    driver: Driver,
    peer: u64,
    address: String,
}

impl Sender {
    async fn run(self, mut queue: mpsc::Receiver<OutgoingMessage>) {
        let Ok(client) = self.context.dialer.client(&self.address) else {
            warn!(member = self.peer, address = %self.address, "a member's address cannot be used");
            return;
        };

        // The last message logged, so that a member that stays down does not flood the log.
        let mut last_logged = "";
        let mut backoff = RECONNECT_BACKOFF;
        let mut delay = Duration::ZERO;
        loop {
            let connected_at = Instant::now();
            let status = match self.stream(&client, &mut queue).await {
                StreamEnd::Closed => return,
                StreamEnd::Broken(status) => status,
            };
            if connected_at.elapsed() > HEALTHY_STREAM_DURATION {
                (last_logged, delay) = ("", Duration::ZERO);
                backoff.reset();
            }

            self.context.inbox.report_unreachable(self.peer);
            let mut message = "a member cannot be reached; retrying";
            if is_refused(&status) && !self.context.inbound.any_from(self.peer) {
                self.context.inbox.report_dead(self.peer);
                message = "the process of a member has died; retrying";
            }

            if std::mem::replace(&mut last_logged, message) != message {
                let reason =
                    transport_cause(&status).unwrap_or_else(|| status.message().to_owned());
                info!(member = self.peer, address = %self.address, reason, "{message}");
            }

            tokio::time::sleep(delay).await;
            delay = backoff.next_delay();
            // Discard the messages queued for the broken stream. They are stale, and Raft resends
            // what is missing.
            while let Ok(outgoing) = queue.try_recv() {
                if matches!(outgoing, OutgoingMessage::WithSnapshot(..)) {
                    self.context.inbox.snapshot_sent(self.peer, SnapshotOutcome::Failed).await;
                }
            }
        }
    }

    /// Sends over one stream until it breaks.
    async fn stream(
        &self,
        client: &PeerClient,
        queue: &mut mpsc::Receiver<OutgoingMessage>,
    ) -> StreamEnd {
        let (outbound, stream) = mpsc::channel(CHANNEL_CAPACITY);
        let epoch = self.driver.read_applied(known_epoch);
        let hello = wire::PeerMessages {
            cluster: self.context.cluster.clone(),
            from: self.context.member,
            messages: Vec::new(),
            disk_full: self.context.disk_status.is_own_full(),
            epoch,
            cluster_time_ms: None,
        };
        if outbound.try_send(hello).is_err() {
            return StreamEnd::Closed;
        }

        let mut stream_client = client.clone();
        let mut request = tonic::Request::new(ReceiverStream::new(stream));
        let version = tonic::metadata::MetadataValue::from_static(env!("CARGO_PKG_VERSION"));
        request.metadata_mut().insert(super::VERSION_HEADER, version);
        let mut call = std::pin::pin!(stream_client.deliver(request));
        let mut batch = Vec::with_capacity(MAX_BATCH_MESSAGES);
        loop {
            let received = tokio::select! {
                ended = &mut call => return self.stream_ended(ended),
                received = queue.recv_many(&mut batch, MAX_BATCH_MESSAGES) => received,
            };
            if received == 0 {
                return StreamEnd::Closed;
            }

            let disk_full = self.context.disk_status.is_own_full();
            let cluster_time_ms = Clock.established_time().map(|time| time.0);
            for messages in self.pack(client, &mut batch) {
                let message = wire::PeerMessages {
                    messages,
                    disk_full,
                    cluster_time_ms,
                    ..wire::PeerMessages::default()
                };
                tokio::select! {
                    ended = &mut call => return self.stream_ended(ended),
                    sent = outbound.send(message) => {
                        if sent.is_err() {
                            return StreamEnd::Broken(closed());
                        }
                    }
                }
            }
        }
    }

    fn stream_ended(&self, reply: Result<Response<wire::DeliverReply>, Status>) -> StreamEnd {
        match reply {
            Ok(reply) if reply.get_ref().superseded => {
                let _ = self.context.exclusions.try_send(Exclusion::Superseded);
                StreamEnd::Closed
            }
            Ok(_) => StreamEnd::Broken(closed()),
            Err(status) => StreamEnd::Broken(status),
        }
    }

    /// Groups messages into batches. Messages with a snapshot are sent on a separate stream.
    fn pack(&self, client: &PeerClient, batch: &mut Vec<OutgoingMessage>) -> Vec<Vec<Bytes>> {
        let mut packed = vec![Vec::new()];
        let mut bytes = 0;
        for outgoing in batch.drain(..) {
            match outgoing {
                OutgoingMessage::Plain(message) => {
                    if bytes > 0 && bytes + message.len() > MAX_BATCH_BYTES {
                        packed.push(Vec::new());
                        bytes = 0;
                    }
                    bytes += message.len();
                    if let Some(last) = packed.last_mut() {
                        last.push(message);
                    }
                }
                OutgoingMessage::WithSnapshot(index, message) => {
                    self.send_snapshot(client, index, message)
                }
            }
        }
        packed.retain(|messages| !messages.is_empty());
        packed
    }

    fn send_snapshot(&self, client: &PeerClient, index: u64, message: Bytes) {
        let context = self.context.clone();
        let peer = self.peer;
        let client = client.clone();
        self.context.tasks.spawn(SNAPSHOT, async move {
            let head = wire::SnapshotHead {
                cluster: context.cluster.clone(),
                from: context.member,
                index,
                message: message.to_vec(),
                ..wire::SnapshotHead::default()
            };
            let sent = snapshot::send(client, head, context.snapshots.clone()).await;
            let outcome = match &sent {
                Ok(()) => {
                    info!(member = peer, index, "sent a snapshot to a member that was far behind");
                    SnapshotOutcome::Delivered
                }
                Err(reason) => {
                    warn!(member = peer, index, %reason, "a snapshot could not be sent");
                    SnapshotOutcome::Failed
                }
            };
            context.inbox.snapshot_sent(peer, outcome).await;
            Ok::<(), Infallible>(())
        });
    }
}

/// How a stream to a peer ended.
enum StreamEnd {
    /// The peer's queue was closed, or this member must stop.
    Closed,
    /// The connection failed.
    Broken(Status),
}

fn closed() -> Status {
    Status::unavailable("the stream was closed")
}
