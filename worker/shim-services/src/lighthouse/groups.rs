//! The replica groups whose managers run in this replica, usually one, and their open calls.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use muster_model::Millis;
use muster_proto::v1 as wire;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tonic::Status;

/// How many groups one replica may have.
const MOST: usize = 64;

pub(super) struct Groups {
    all: Mutex<BTreeMap<String, Group>>,
    next_call: AtomicU64,
    heartbeat_timeout: Millis,
    /// There is something that the leader should hear at once.
    pub(super) changed: Notify,
}

struct Group {
    heard: Instant,
    /// Its process has died when the last of them closes.
    connections: BTreeSet<SocketAddr>,
    call: Option<Call>,
}

pub(super) struct Call {
    id: u64,
    member: Bytes,
    reply: oneshot::Sender<Bytes>,
}

impl Groups {
    pub(super) fn new(heartbeat_timeout: Millis) -> Self {
        let next_call = AtomicU64::new(RandomState::new().hash_one(0) >> 1);
        Self { all: Mutex::default(), next_call, heartbeat_timeout, changed: Notify::new() }
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Group>> {
        self.all.lock()
    }

    pub(super) fn heard(
        &self,
        connection: SocketAddr,
        name: String,
        call: Option<Call>,
    ) -> Result<(), Status> {
        if name.is_empty() {
            return Err(Status::invalid_argument("replica_id is empty; name the replica group"));
        }
        let (mut all, heard) = (self.all(), Instant::now());
        let is_new = !all.contains_key(&name);
        if is_new && all.len() >= MOST {
            return Err(Status::resource_exhausted(format!(
                "this replica has {MOST} replica groups already; make a job of each"
            )));
        }
        if is_new || call.is_some() {
            self.changed.notify_one();
        }
        let group =
            all.entry(name).or_insert(Group { heard, connections: BTreeSet::new(), call: None });
        group.heard = heard;
        group.connections.insert(connection);
        group.call = call.or(group.call.take());
        Ok(())
    }

    /// Waits for a quorum with this group.
    pub(super) async fn ask(
        &self,
        connection: SocketAddr,
        name: String,
        member: Bytes,
    ) -> Result<Bytes, Status> {
        let (reply, quorum) = oneshot::channel();
        let id = self.next_call.fetch_add(1, Ordering::Relaxed);
        self.heard(connection, name, Some(Call { id, member, reply }))?;
        quorum.await.map_err(|_| Status::aborted("a later call has the same replica_id"))
    }

    pub(super) fn closed(&self, connection: SocketAddr) {
        self.all().retain(|_, group| {
            group.connections.remove(&connection);
            !group.connections.is_empty()
        });
        self.changed.notify_one();
    }

    pub(super) fn answer(&self, round: &wire::LighthouseRound) {
        for group in self.all().values_mut() {
            if let Some(call) = group.call.take_if(|call| round.calls.contains(&call.id)) {
                // The caller may have given up.
                let _ = call.reply.send(round.reply.clone());
            }
        }
    }

    /// Those that are alive. A silent one keeps its call, in case that it wakes up.
    pub(super) fn live(&self) -> Vec<wire::ReplicaGroup> {
        let mut live = Vec::new();
        self.all().retain(|name, group| {
            let call = group.call.as_ref().filter(|call| !call.reply.is_closed());
            let is_alive = Millis::from(group.heard.elapsed()) < self.heartbeat_timeout;
            live.extend(is_alive.then(|| wire::ReplicaGroup {
                name: name.clone(),
                call: call.map(|call| call.id),
                member: call.map(|call| call.member.clone()).unwrap_or_default(),
            }));
            is_alive || call.is_some()
        });
        live
    }
}
