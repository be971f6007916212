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

const MAX_GROUPS: usize = 64;

pub(super) struct Groups {
    groups: Mutex<BTreeMap<String, Group>>,
    next_call: AtomicU64,
    heartbeat_timeout: Millis,
    /// Signals a change that must be reported to the leader immediately.
    pub(super) changed: Notify,
}

struct Group {
    last_heartbeat: Instant,
    /// The group's process counts as dead when the last of these closes.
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
        Self { groups: Mutex::default(), next_call, heartbeat_timeout, changed: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Group>> {
        self.groups.lock()
    }

    pub(super) fn record_heartbeat(
        &self,
        connection: SocketAddr,
        name: String,
        call: Option<Call>,
    ) -> Result<(), Status> {
        if name.is_empty() {
            return Err(Status::invalid_argument("replica_id is empty; name the replica group"));
        }
        let mut groups = self.lock();
        let last_heartbeat = Instant::now();
        let is_new = !groups.contains_key(&name);
        if is_new && groups.len() >= MAX_GROUPS {
            return Err(Status::resource_exhausted(format!(
                "this replica has {MAX_GROUPS} replica groups already; make a job of each"
            )));
        }
        if is_new || call.is_some() {
            self.changed.notify_one();
        }
        let group = groups.entry(name).or_insert(Group {
            last_heartbeat,
            connections: BTreeSet::new(),
            call: None,
        });
        group.last_heartbeat = last_heartbeat;
        group.connections.insert(connection);
        group.call = call.or(group.call.take());
        Ok(())
    }

    /// Waits for a quorum with this group.
    pub(super) async fn wait_for_quorum(
        &self,
        connection: SocketAddr,
        name: String,
        member: Bytes,
    ) -> Result<Bytes, Status> {
        let (reply, quorum) = oneshot::channel();
        let id = self.next_call.fetch_add(1, Ordering::Relaxed);
        self.record_heartbeat(connection, name, Some(Call { id, member, reply }))?;
        quorum.await.map_err(|_| Status::aborted("a later call has the same replica_id"))
    }

    pub(super) fn connection_closed(&self, connection: SocketAddr) {
        self.lock().retain(|_, group| {
            group.connections.remove(&connection);
            !group.connections.is_empty()
        });
        self.changed.notify_one();
    }

    pub(super) fn complete_calls(&self, round: &wire::LighthouseRound) {
        for group in self.lock().values_mut() {
            if let Some(call) = group.call.take_if(|call| round.calls.contains(&call.id)) {
                // The caller may have given up.
                let _ = call.reply.send(round.reply.clone());
            }
        }
    }

    /// Returns the live groups. A group that has timed out keeps its pending call in case it
    /// recovers.
    pub(super) fn live(&self) -> Vec<wire::ReplicaGroup> {
        let mut live = Vec::new();
        self.lock().retain(|name, group| {
            let call = group.call.as_ref().filter(|call| !call.reply.is_closed());
            let is_alive = Millis::from(group.last_heartbeat.elapsed()) < self.heartbeat_timeout;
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
