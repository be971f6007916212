//! Queues for messages from the Raft thread to the tasks that talk to peers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use muster_consensus::Message;
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Maximum number of queued messages per peer.
const QUEUE_CAPACITY: usize = 1024;

/// A message for a peer's task to send.
#[derive(Debug)]
pub enum OutgoingMessage {
    /// A message without a snapshot.
    Plain(Bytes),
    /// A message that carries the snapshot at this index.
    WithSnapshot(u64, Bytes),
}

/// The outgoing queues of all peers; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Outbox {
    queues: Arc<Mutex<BTreeMap<u64, mpsc::Sender<OutgoingMessage>>>>,
    /// Peers for which a snapshot message was dropped. Consensus waits for the outcome of each.
    lost: Arc<Mutex<BTreeSet<u64>>>,
}

impl Outbox {
    /// Queues a message, or drops it if the peer's queue is full or closed.
    pub(crate) fn send(&self, message: Message) {
        let outgoing = match message.snapshot {
            None => OutgoingMessage::Plain(message.bytes),
            Some(index) => OutgoingMessage::WithSnapshot(index.0, message.bytes),
        };
        let queues = self.queues.lock();
        let carries_snapshot = message.snapshot.is_some();
        let is_queued =
            queues.get(&message.to.0).is_some_and(|queue| queue.try_send(outgoing).is_ok());
        if carries_snapshot && !is_queued {
            self.lost.lock().insert(message.to.0);
        }
    }

    /// Removes and returns the peers for which a snapshot message was dropped.
    pub(crate) fn lost_snapshots(&self) -> BTreeSet<u64> {
        std::mem::take(&mut *self.lost.lock())
    }

    /// Opens the queue of a peer.
    pub fn open(&self, peer: u64) -> mpsc::Receiver<OutgoingMessage> {
        let (queue, receiver) = mpsc::channel(QUEUE_CAPACITY);
        self.queues.lock().insert(peer, queue);
        receiver
    }

    /// Closes the queue of a peer, which ends its task.
    pub fn close(&self, peer: u64) {
        self.queues.lock().remove(&peer);
    }
}
