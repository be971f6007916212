//! The machine that the member runs on: its disk, its peers, and everybody who waits for it.

use std::sync::Arc;
use std::time::Instant;

use muster_consensus::{Index, Message, Position, Snapshot, SnapshotMeta, Write};
use muster_coordinator_core::{Host, NoRoom, Note, Outcome, Refused, RoleView};
use muster_state::{Change, Changes, Effect, State};
use tokio::sync::watch;
use tracing::{error, info, warn};

use crate::disk::{Disk, DiskError};
use crate::disk_latency::DiskLatency;
use crate::handle::{AddressBook, Reader, Reply};
use crate::metrics::Metrics;
use crate::outbox::Outbox;

/// Who has to hear of commits before callers are answered. It is told on the Raft thread: it takes a note and is done.
pub trait Subscriber: Send {
    /// An entry was applied, and [`Driver::applied`](crate::Driver::applied) has it; `None`: a whole state has replaced the
    /// one before.
    fn applied(&mut self, changes: Option<&Changes>);

    /// What a commit means for others: hints, which can be recomputed from the state at any time.
    fn publish(&mut self, effects: &[Effect]);
}

/// See the module's documentation.
pub(crate) struct Machine {
    pub(crate) disk: Disk,
    pub(crate) subscriber: Box<dyn Subscriber>,
    pub(crate) metrics: Metrics,
    pub(crate) outbox: Outbox,
    pub(crate) role: watch::Sender<RoleView>,
    pub(crate) members: watch::Sender<AddressBook>,
    pub(crate) state: watch::Sender<Arc<State>>,
    /// When the entry in flight was proposed.
    pub(crate) proposed: Option<Instant>,
    pub(crate) latency: DiskLatency,
}

impl Machine {
    /// Hands the committed state to whoever reads it.
    fn show(&mut self, changes: Option<&Changes>, state: &State) {
        self.state.send_replace(Arc::new(state.clone()));
        self.subscriber.applied(changes);
    }

    /// Tells where the members are.
    pub(crate) fn show_members(&self, state: &State) {
        let members = state.tables().members.iter();
        let book: AddressBook =
            members.map(|(id, member)| (id.0, member.address.clone())).collect();
        // A member that has just joined knows some addresses from its sponsor, until the state tells it all.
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
            let took = started.elapsed();
            self.metrics.fsync_seconds.observe(took.as_secs_f64());
            self.latency.wrote(took);
        }
        Ok(())
    }

    fn install(&mut self, snapshot: &Snapshot, write: &Write) -> Result<State, DiskError> {
        let state = self.disk.install(snapshot, write)?;
        info!(index = %snapshot.meta.at.index, "took the state over from the leader's snapshot");
        self.show_members(&state);
        self.show(None, &state);
        Ok(state)
    }

    fn applied(&mut self, at: Position, changes: &Changes, state: &State) {
        self.disk.record(at, changes, state);
        if changes.iter().any(|change| matches!(change, Change::Member(..))) {
            self.show_members(state);
        }
        self.show(Some(changes), state);
    }

    fn room(&mut self) -> Result<(), NoRoom> {
        self.disk.has_room()
    }

    fn snapshot_is_due(&self) -> bool {
        self.disk.snapshot_is_due()
    }

    fn snapshot(&mut self, meta: &SnapshotMeta, state: &State) {
        self.disk.begin_snapshot(meta, state);
    }

    fn snapshot_written(&mut self) -> Result<Option<Index>, DiskError> {
        match self.disk.snapshot_written() {
            // The log stays as it is; the next try comes with the next entries.
            Err(DiskError::Full(why)) => {
                error!(%why, "no snapshot could be written");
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

    fn hand_out(&mut self, reader: Reader, state: Result<&State, Refused>) {
        let shown = || Arc::clone(&self.state.borrow());
        let _ = reader.send(state.map(|_| shown()));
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

    fn note(&mut self, note: Note) {
        let whole = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        match note {
            Note::Proposed { commands } => {
                self.proposed = Some(Instant::now());
                self.metrics.batch_commands.observe(commands as f64);
            }
            Note::Committed { index, ours } => {
                if let Some(since) = self.proposed.take_if(|_| ours) {
                    self.metrics.commit_seconds.observe(since.elapsed().as_secs_f64());
                }
                self.metrics.entries.inc();
                self.metrics
                    .log_bytes
                    .set(i64::try_from(self.disk.log_bytes()).unwrap_or(i64::MAX));
                self.metrics.applied_index.set(i64::try_from(index.0).unwrap_or(i64::MAX));
            }
            Note::Refused(count) => {
                self.metrics.refused.inc_by(count as u64);
            }
            Note::Waiting(count) => {
                self.metrics.queue_depth.set(whole(count));
            }
            Note::SnapshotWritten => {
                self.metrics.snapshots.inc();
            }
            Note::FlightLost => {
                warn!("lost the leadership with an entry in flight; undoing it");
            }
        }
    }
}
