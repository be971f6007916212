//! The production [`Host`]: connects a member to its disk, its peers and its callers.

use std::sync::Arc;
use std::time::Instant;

use muster_consensus::{Index, Message, Position, Snapshot, SnapshotMeta, Write};
use muster_coordinator_core::{Host, HostEvent, NoRoom, Outcome, Refused, RoleView};
use muster_state::{Change, Changes, Effect, State};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::disk::{Disk, DiskError};
use crate::disk_latency::DiskLatency;
use crate::handle::{AddressBook, Reader, Reply};
use crate::metrics::Metrics;
use crate::outbox::Outbox;

/// Receives notifications of commits before callers get their replies. Its methods run on the Raft
/// thread and must return quickly.
pub trait Subscriber: Send {
    /// Called once an applied entry is visible in [`Driver::applied`](crate::Driver::applied).
    /// `None` means that a snapshot replaced the whole state.
    fn applied(&mut self, changes: Option<&Changes>);

    /// Receives the effects of a commit. They are hints that can be recomputed from the state at
    /// any time.
    fn publish(&mut self, effects: &[Effect]);
}

/// The disk and the channels that the Raft thread writes to.
pub(crate) struct Machine {
    pub(crate) disk: Disk,
    pub(crate) subscriber: Box<dyn Subscriber>,
    pub(crate) metrics: Metrics,
    pub(crate) outbox: Outbox,
    pub(crate) role: watch::Sender<RoleView>,
    pub(crate) members: watch::Sender<AddressBook>,
    pub(crate) join_addresses: AddressBook,
    pub(crate) state: watch::Sender<Arc<State>>,
    pub(crate) purged: watch::Sender<muster_state::Index>,
    /// When the entry in flight was proposed.
    pub(crate) proposed: Option<Instant>,
    pub(crate) latency: DiskLatency,
}

impl Machine {
    /// Publishes the committed state to readers.
    fn publish_state(&mut self, changes: Option<&Changes>, state: &State) {
        self.state.send_replace(Arc::new(state.clone()));
        self.subscriber.applied(changes);
    }

    /// Publishes the committed state after the member has been given other keys.
    pub(crate) fn keys_changed(&mut self, state: &State) {
        let mut effects = vec![Effect::Plan];
        for job in self.state.borrow().jobs_with_unreadable_contents() {
            let replicas = state.replicas_of(job);
            effects.extend(replicas.map(|(id, replica)| Effect::Order(replica.node, id)));
        }
        self.publish_state(Some(&Changes::default()), state);
        self.subscriber.publish(&effects);
    }

    /// Continues to remove the earlier forms of Secrets from the disk.
    pub(crate) fn advance_purge(&mut self, state: &State) -> Result<(), DiskError> {
        self.disk.advance_purge(state)?;
        if *self.purged.borrow() != self.disk.purge.done {
            self.purged.send_replace(self.disk.purge.done);
        }
        Ok(())
    }

    /// Publishes the member addresses.
    pub(crate) fn publish_members(&self, state: &State) {
        let members = state.tables().members.iter();
        let mut book: AddressBook =
            members.map(|(id, member)| (id.0, member.address.clone())).collect();

        // A state from before this member joined may lack the leader, or have an old address of it.
        if state.meta().last_member.0 < self.role.borrow().member {
            book.extend(self.join_addresses.clone());
        }

        if !book.is_empty() {
            self.members.send_if_modified(|old| {
                let changed = *old != book;
                *old = book;
                changed
            });
        }
    }
}

impl Host for Machine {
    type Reply = Reply;
    type Read = Reader;
    type Error = DiskError;

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            self.outbox.send(message);
        }
    }

    fn persist(&mut self, write: &Write) -> Result<(), DiskError> {
        let started = Instant::now();
        self.disk.persist(write)?;
        if write.sync {
            let elapsed = started.elapsed();
            self.metrics.fsync_seconds.observe(elapsed.as_secs_f64());
            self.latency.observe(elapsed);
        }
        Ok(())
    }

    fn install(&mut self, snapshot: &Snapshot, write: &Write) -> Result<State, DiskError> {
        let keys = self.state.borrow().keys().clone();
        let state = self.disk.install(snapshot, write, keys)?;
        info!(index = %snapshot.meta.at.index, "took the state over from the leader's snapshot");
        self.publish_members(&state);
        self.publish_state(None, &state);
        Ok(state)
    }

    fn applied(&mut self, at: Position, changes: &Changes, state: &State) {
        self.disk.record(at, changes, state);
        if changes.iter().any(|change| matches!(change, Change::Member(..))) {
            self.publish_members(state);
        }
        self.publish_state(Some(changes), state);
    }

    fn check_free_space(&mut self) -> Result<(), NoRoom> {
        self.disk.check_free_space()
    }

    fn preallocated_bytes(&self) -> u64 {
        self.disk.log.preallocated_bytes()
    }

    fn snapshot_is_due(&self) -> bool {
        self.disk.snapshot_is_due()
    }

    fn snapshot(&mut self, meta: &SnapshotMeta, state: &State) {
        self.disk.begin_snapshot(meta, state);
    }

    fn snapshot_written(&mut self) -> Result<Option<Index>, DiskError> {
        match self.disk.snapshot_written() {
            // The log stays uncompacted. Later entries trigger another attempt.
            Err(DiskError::Full(reason)) => {
                error!(%reason, "no snapshot could be written");
                Ok(None)
            }
            written => written,
        }
    }

    fn newest_snapshot(&self) -> Option<SnapshotMeta> {
        self.disk.newest_snapshot()
    }

    fn answer(&mut self, reply: Reply, outcome: Outcome) {
        // A caller that has gone away does not need an answer.
        let _ = reply.send(outcome);
    }

    fn answer_read(&mut self, reader: Reader, state: Result<&State, Refused>) {
        let published = || Arc::clone(&self.state.borrow());
        let _ = reader.send(state.map(|_| published()));
    }

    fn publish(&mut self, effects: &[Effect]) {
        self.subscriber.publish(effects);
    }

    fn role_changed(&mut self, view: RoleView) {
        let old = self.role.send_replace(view);
        self.metrics.is_leader.set(i64::from(view.leads));
        if old.leader != view.leader || old.leads != view.leads {
            self.metrics.leader_changes.inc();
        }
        if view.leads && !old.leads {
            info!(term = view.term, "this member leads");
        } else if view.leader != old.leader
            && let Some(leader) = view.leader.filter(|leader| *leader != view.member)
        {
            info!(term = view.term, leader, "this member follows");
        } else if view.leader != old.leader && view.leader.is_none() {
            info!(term = view.term, "no leader is known");
        }
    }

    fn observe(&mut self, event: HostEvent) {
        let to_gauge = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        match event {
            HostEvent::Proposed { commands } => {
                self.proposed = Some(Instant::now());
                self.metrics.batch_commands.observe(commands as f64);
            }
            HostEvent::Committed { index, ours } => {
                if let Some(since) = self.proposed.take_if(|_| ours) {
                    self.metrics.commit_seconds.observe(since.elapsed().as_secs_f64());
                }
                self.metrics.entries.inc();
                self.metrics
                    .log_bytes
                    .set(i64::try_from(self.disk.log_bytes()).unwrap_or(i64::MAX));
                self.metrics.applied_index.set(i64::try_from(index.0).unwrap_or(i64::MAX));
            }
            HostEvent::Refused(count) => {
                self.metrics.refused.inc_by(count as u64);
            }
            HostEvent::Queued(count) => {
                self.metrics.queue_depth.set(to_gauge(count));
            }
            HostEvent::SnapshotWritten => {
                self.metrics.snapshots.inc();
            }
            HostEvent::InFlightLost => {
                warn!("lost the leadership with an entry in flight; undoing it");
            }
        }
    }
}
