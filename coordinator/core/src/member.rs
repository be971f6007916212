//! A coordinator member: its inputs and its work loop.

use std::collections::VecDeque;

use bytes::Bytes;
use muster_consensus::{
    Committed, ElectionError, Leadership, MemberId, Node, Payload, Position, ProposeError, Role,
    SnapshotMeta, SnapshotOutcome, StepError,
};
use muster_model::{RequestId, Timestamp, seeded_bug};
use muster_state::{Body, Changes, CodecError, Index, Keys, Policy, State, effects};
use thiserror::Error;

use crate::batch::{Batch, QueuedCommand};
use crate::full_disk;
use crate::host::{Host, HostEvent};
use crate::membership;
use crate::reads::Reads;
use crate::refused::{NoRoom, Refused};
use crate::time::{ClockReading, Time, are_far_apart};

/// An error that stops the member. The process must exit, because memory and disk may disagree.
#[derive(Debug, Error)]
pub enum Fatal<E: std::error::Error> {
    /// The disk failed.
    #[error(transparent)]
    Host(E),
    /// A committed entry does not decode.
    #[error("entry {index} cannot be read: {source}")]
    Entry {
        /// The index of the entry.
        index: u64,
        /// The decoding error.
        source: CodecError,
    },
    /// An entry was appended at a different index than it was decided for.
    #[error("an entry was decided for index {decided} and proposed at {proposed}")]
    Index {
        /// The expected index.
        decided: u64,
        /// The actual index.
        proposed: u64,
    },
}

/// A member's view of the current leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoleView {
    /// The id of this member.
    pub member: u64,
    /// The member that leads, if one is known.
    pub leader: Option<u64>,
    /// The current Raft term.
    pub term: u64,
    /// Whether this member leads and has applied everything that was committed before.
    pub leads: bool,
}

/// How long due timers wait before a full disk is checked again.
const DISK_FULL_RETRY_MILLIS: u64 = 500;
/// How often a leader with a full disk hands over. If all disks are full, it must lead for long
/// enough to commit deletions.
const HAND_OVER_INTERVAL_MILLIS: u64 = 10_000;

/// The result of one consensus round: entries to apply, and any leadership change.
type Round = (Vec<Committed>, Option<Leadership>);

/// An entry that is proposed and not committed yet.
struct InFlightEntry<R> {
    position: Position,
    batch: Batch<R>,
    /// The committed state, without this entry.
    before: State,
}

/// The inputs of [`Member::new`].
pub struct Parts {
    /// The recovered Raft node.
    pub node: Node,
    /// The applied state.
    pub state: State,
    /// The position of the entry that was applied last.
    pub applied: Position,
    /// The limits and timeouts with which commands are decided.
    pub policy: Policy,
}

/// One member of the coordinator. See the crate's documentation.
pub struct Member<R, W> {
    pub(crate) node: Node,
    /// The committed state, plus the entry in flight if there is one.
    pub(crate) state: State,
    applied: Position,
    policy: Policy,
    time: Time,
    /// Whether this member has known a leader since it started, and so has the cluster's time.
    has_known_leader: bool,
    pub(crate) queue: VecDeque<QueuedCommand<R>>,
    reads: Reads<W>,
    in_flight: Option<InFlightEntry<R>>,
    role: RoleView,
    /// The index that a new leader must have applied before it decides anything.
    leads_from: Option<u64>,
    /// Whether this leader has found or committed that the state has no old records.
    is_migrated: bool,
    /// While the disk is full, due timers wait until this time.
    disk_full_until: Option<Timestamp>,
    /// When this member last handed over because its disk was full.
    handed_over_at: Option<Timestamp>,
    /// Whether the member is transferring leadership and accepts no more commands.
    retiring: bool,
}

impl<R, W> Member<R, W> {
    /// Creates a member from its recovered state.
    pub fn new(parts: Parts) -> Self {
        let Parts { node, state, applied, policy } = parts;
        Self {
            node,
            state,
            applied,
            policy,
            time: Time::default(),
            has_known_leader: false,
            queue: VecDeque::new(),
            reads: Reads::new(),
            in_flight: None,
            role: RoleView::default(),
            leads_from: None,
            is_migrated: false,
            disk_full_until: None,
            handed_over_at: None,
            retiring: false,
        }
    }

    /// Queues a command.
    pub fn command(&mut self, request: Option<RequestId>, body: Body, reply: R) {
        self.queue.push_back(QueuedCommand { request, body, reply: Some(reply) });
    }

    /// Queues a linearizable read.
    pub fn read(&mut self, read: W) {
        self.reads.add(read);
    }

    /// Replaces the keys with which this member decrypts Secrets.
    pub fn set_keys(&mut self, keys: Keys) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.before.set_keys(keys.clone());
        }
        self.state.set_keys(keys);
    }

    /// Advances consensus by one tick.
    pub fn tick(&mut self) {
        self.node.tick();
    }

    /// Handles a message from a peer that the transport has authenticated.
    ///
    /// # Errors
    /// The message was rejected. See [`StepError`].
    pub fn step(&mut self, message: &Bytes) -> Result<(), StepError> {
        self.node.step(message)
    }

    /// Takes note of the [established time](Self::established_time) of another member. If it is
    /// very different, this member's clock was wrong at its start, or the time has been reset.
    pub fn hear_time(&mut self, from: MemberId, time: Timestamp, clock: ClockReading) {
        self.advance_time(clock);
        let is_credible = !self.has_known_leader || self.node.leadership().leader == Some(from);
        if is_credible && are_far_apart(time, self.time.now()) {
            self.time.set(time);
        }
    }

    fn advance_time(&mut self, clock: ClockReading) {
        self.time.advance(clock, self.state_time());
    }

    fn state_time(&self) -> Timestamp {
        self.state.tables().meta.get(&()).map_or(Timestamp(0), |meta| meta.now)
    }

    /// Reports that the transport could not reach a member.
    pub fn report_unreachable(&mut self, member: MemberId) {
        self.node.report_unreachable(member);
    }

    /// Reports the outcome of sending a snapshot to a member.
    pub fn snapshot_sent(&mut self, member: MemberId, outcome: SnapshotOutcome) {
        self.node.report_snapshot(member, outcome);
    }

    /// Prepares to stop by transferring leadership to the most up-to-date voter, if there is one.
    /// Returns whether a transfer is in progress.
    pub fn retire(&mut self) -> bool {
        self.retiring = true;
        self.ensure_leader_transfer()
    }

    /// Starts a leadership transfer unless one is in progress. Returns whether one is in progress
    /// now.
    fn ensure_leader_transfer(&mut self) -> bool {
        let is_under_way = self.node.status().transferring.is_some();
        is_under_way || self.transfer(None).is_ok()
    }

    /// Transfers leadership to the given voter, or to the most up-to-date one.
    ///
    /// # Errors
    /// The transfer was not started.
    pub fn transfer(&mut self, to: Option<MemberId>) -> Result<(), ElectionError> {
        let status = self.node.status();
        let voters = &status.membership.voters;
        let candidates =
            status.peers.iter().filter(|peer| peer.active && voters.contains(&peer.id));
        let most_recent = candidates.max_by_key(|peer| (peer.matched, std::cmp::Reverse(peer.id)));
        let to = to.or(most_recent.map(|peer| peer.id));
        // Without a candidate, pass an invalid id so that consensus returns the error.
        self.node.transfer_leader(to.unwrap_or(MemberId(0)))
    }
}

impl<R, W> Member<R, W> {
    /// Whether this member leads, and its state is complete and in the current form.
    pub fn leads(&self) -> bool {
        self.is_caught_up() && self.is_migrated
    }

    /// Whether this member leads and has applied everything that was committed before.
    fn is_caught_up(&self) -> bool {
        self.leads_from.is_some_and(|index| self.state.applied().0 >= index)
    }

    /// Returns the consensus status.
    pub fn status(&self) -> muster_consensus::Status {
        self.node.status()
    }

    /// Returns the applied state, without the entry in flight.
    pub fn committed_state(&self) -> &State {
        self.in_flight.as_ref().map_or(&self.state, |in_flight| &in_flight.before)
    }

    /// Returns the cluster time at the last clock reading.
    pub fn now(&self) -> Timestamp {
        self.time.now()
    }

    /// Like [`Self::now`], but `None` while this member has only its own clock to go by.
    pub fn established_time(&self) -> Option<Timestamp> {
        self.has_known_leader.then(|| self.now())
    }

    /// Returns the cluster time of the next timer, if this member would act on it.
    pub fn next_due(&self) -> Option<Timestamp> {
        let idle = self.in_flight.is_none() && self.leads();
        let due = self.state.next_due()?;
        if !idle {
            return None;
        }
        Some(self.disk_full_until.map_or(due, |until| due.max(until)))
    }

    /// Whether no command or read is queued and no entry is in flight.
    pub fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.reads.is_empty() && self.in_flight.is_none()
    }

    /// Whether every log entry is applied. Only then may a batch be decided: the batch is applied
    /// to the state immediately, so no other entry may be committed before it, including a
    /// membership change or the entry that Raft appends to finish one.
    fn is_fully_applied(&self) -> bool {
        self.node.last() == self.applied.index
    }

    fn not_leader(&self) -> Refused {
        Refused::NotLeader { leader: self.node.leadership().leader, undecided: false }
    }

    /// Returns the error for commands whose entry was proposed and may still be committed by
    /// another leader.
    fn undecided(&self) -> Refused {
        Refused::NotLeader { leader: self.node.leadership().leader, undecided: true }
    }
}

impl<R, W> Member<R, W> {
    /// Does all work that is possible without waiting.
    ///
    /// # Errors
    /// The member must stop. See [`Fatal`].
    pub fn work<H>(&mut self, clock: ClockReading, host: &mut H) -> Result<(), Fatal<H::Error>>
    where
        H: Host<Reply = R, Read = W>,
    {
        self.advance_time(clock);
        loop {
            self.request_read_index(host);
            self.drive(host)?;
            self.answer_reads(host);
            // Do this even with an entry in flight, which may be waiting for a follower that needs
            // a snapshot.
            self.maintain_snapshots(host)?;
            if self.in_flight.is_some() {
                break;
            }
            if self.is_fully_applied() {
                membership::reconcile(self);
            }
            if !self.propose(self.now(), host)? && !self.node.has_ready() {
                break;
            }
        }
        host.observe(HostEvent::Queued(self.queue.len()));
        Ok(())
    }

    /// Fails all pending commands and reads, because the member is stopping.
    pub fn stop<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        if let Some(in_flight) = self.in_flight.take() {
            in_flight.batch.fail(&self.undecided(), host);
        }
        for command in self.queue.drain(..) {
            if let Some(reply) = command.reply {
                host.answer(reply, Err(Refused::Stopping));
            }
        }
        for read in self.reads.take_all() {
            host.answer_read(read, Err(Refused::Stopping));
        }
    }

    /// Runs consensus rounds until none is ready.
    fn drive<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) -> Result<(), Fatal<H::Error>> {
        while let Some((committed, leadership)) = self.round(host)? {
            if let Some(leadership) = leadership {
                self.leadership_changed(leadership.role == Role::Leader, host);
            }
            for entry in committed {
                self.commit(entry, host)?;
            }
        }
        if self.is_caught_up() && !self.is_migrated && self.in_flight.is_none() {
            self.is_migrated = !self.state.needs_migration();
        }
        self.publish_role(host);
        Ok(())
    }

    /// Runs one consensus round: sends its messages and persists its write.
    fn round<H: Host<Reply = R, Read = W>>(
        &mut self,
        host: &mut H,
    ) -> Result<Option<Round>, Fatal<H::Error>> {
        let Some(mut ready) = self.node.ready() else { return Ok(None) };
        host.send(ready.take_messages());
        let mut committed = ready.take_committed();
        self.reads.confirmed(&ready.take_reads());

        let leadership = ready.leadership();
        let write = ready.write();
        let mut installed = None;
        if let Some(snapshot) = &write.snapshot {
            installed = Some(snapshot.meta.at);
            self.state = host.install(snapshot, write).map_err(Fatal::Host)?;
        } else if !write.is_empty() {
            if seeded_bug("persist_without_sync") {
                let write = muster_consensus::Write { sync: false, ..write.clone() };
                host.persist(&write).map_err(Fatal::Host)?;
            } else {
                host.persist(write).map_err(Fatal::Host)?;
            }
        }

        let persisted = ready.persisted();
        host.send(persisted.messages);
        committed.extend(persisted.committed);
        if let Some(at) = installed {
            self.applied = at;
            if let Some(in_flight) = self.in_flight.take() {
                in_flight.batch.fail(&self.undecided(), host);
            }
        }

        Ok(Some((committed, leadership)))
    }

    fn leadership_changed<H: Host<Reply = R, Read = W>>(&mut self, leader: bool, host: &mut H) {
        if leader {
            if self.leads_from.is_none() {
                self.leads_from = Some(self.node.status().last.0);
            }
            return;
        }
        self.leads_from = None;
        self.is_migrated = false;
        let error = self.not_leader();
        for read in self.reads.take_all() {
            host.answer_read(read, Err(error.clone()));
        }
        if let Some(in_flight) = self.in_flight.take() {
            host.observe(HostEvent::InFlightLost);
            in_flight.batch.fail(&self.undecided(), host);
            if !seeded_bug("keep_lost_flight") {
                self.state = in_flight.before;
            }
        }
    }

    fn publish_role<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        let leadership = self.node.leadership();
        let view = RoleView {
            member: self.node.id().0,
            leader: leadership.leader.map(|member| member.0),
            term: leadership.term.0,
            leads: self.leads(),
        };
        self.has_known_leader |= view.leader.is_some();
        if self.role != view {
            self.role = view;
            host.role_changed(view);
        }
    }

    /// Applies a committed entry. An entry that this member has in flight is already applied.
    fn commit<H: Host<Reply = R, Read = W>>(
        &mut self,
        entry: Committed,
        host: &mut H,
    ) -> Result<(), Fatal<H::Error>> {
        let index = Index(entry.index.0);
        let position = Position::new(entry.index, entry.term);
        let in_flight = self.in_flight.take_if(|in_flight| in_flight.position == position);
        let ours = in_flight.is_some();

        if let Some(InFlightEntry { batch, .. }) = in_flight {
            host.applied(position, &batch.changes, &self.state);
            host.publish(&batch.effects);
            batch.answer(host);
        } else {
            debug_assert!(
                self.in_flight.is_none(),
                "nothing is committed between a decision and its entry"
            );
            let changes = match &entry.payload {
                Payload::Data { data, .. } => Changes::decode(data)
                    .map_err(|source| Fatal::Entry { index: index.0, source })?,
                Payload::Nothing | Payload::Membership { .. } => Changes::default(),
            };
            let entry_effects = effects(&self.state, &changes);
            let time_before = self.state_time();
            self.state.apply(index, &changes);
            if self.state_time() < time_before {
                self.time.rewind(self.state_time());
            }

            host.applied(position, &changes, &self.state);
            host.publish(&entry_effects);
        }

        self.applied = position;
        host.observe(HostEvent::Committed { index: entry.index, ours });
        Ok(())
    }

    /// Decides the queued commands and proposes the entry. Returns whether there is more work.
    fn propose<H: Host<Reply = R, Read = W>>(
        &mut self,
        now: Timestamp,
        host: &mut H,
    ) -> Result<bool, Fatal<H::Error>> {
        if !self.is_caught_up() || self.retiring {
            let error = self.not_leader();
            self.reject_queued(&error, host);
            return Ok(false);
        }

        let has_own_work = !self.is_migrated || self.state.next_due().is_some_and(|due| due <= now);
        if self.queue.is_empty() && !has_own_work || !self.is_fully_applied() {
            return Ok(false);
        }

        let space = host.check_free_space();
        self.disk_full_until = space.is_err().then(|| Timestamp(now.0 + DISK_FULL_RETRY_MILLIS));
        if let Err(full) = &space {
            self.reject_for_full_disk(full, host);
            // Another member may have disk space. Return false, or a due timer would loop here
            // forever; messages of the transfer still trigger another round.
            if self.hand_over_if_due(now) || self.queue.is_empty() && !has_own_work {
                return Ok(false);
            }
        }

        let index = Index(self.node.last().0 + 1);
        let before = self.state.clone();
        let batch = if self.is_migrated {
            Batch::decide(&mut self.queue, &mut self.state, &self.policy, index, now)
        } else {
            Batch::migrate(&mut self.state, &self.policy, index, now)
        };
        if batch.changes.is_empty() {
            // Otherwise a conversion that is refused would be repeated for ever.
            self.is_migrated = true;
            host.observe(HostEvent::Refused(batch.len()));
            batch.answer(host);
            return Ok(true);
        }

        let data = Bytes::from(batch.changes.encode());
        if let Err(full) = space
            && data.len() as u64 > host.preallocated_bytes()
        {
            self.state = before;
            batch.fail(&Refused::DiskFull(full), host);
            return Ok(false);
        }

        match self.node.propose(data, Bytes::new()) {
            Ok(position) if position.index.0 == index.0 => {
                host.observe(HostEvent::Proposed { commands: batch.len() });
                if let Some(time) = batch.new_time {
                    self.time.set(time);
                }
                let is_early = seeded_bug("answer_before_commit");
                let batch = if is_early { batch.answer_now(host) } else { batch };
                self.in_flight = Some(InFlightEntry { position, batch, before });
                Ok(true)
            }
            Ok(position) => Err(Fatal::Index { decided: index.0, proposed: position.index.0 }),
            Err(refused) => {
                // The entry is not in the log and never will be.
                self.state = before;
                let error = match refused {
                    ProposeError::NotLeader { .. } | ProposeError::Transferring { .. } => {
                        self.not_leader()
                    }
                    _ => Refused::Overloaded,
                };
                batch.fail(&error, host);
                Ok(false)
            }
        }
    }

    /// Refuses the queued commands that may not use the log's preallocated space.
    fn reject_for_full_disk<H: Host<Reply = R, Read = W>>(&mut self, full: &NoRoom, host: &mut H) {
        let preallocated_bytes = host.preallocated_bytes();
        for command in std::mem::take(&mut self.queue) {
            if full_disk::admits(&command.body, preallocated_bytes) {
                self.queue.push_back(command);
            } else if let Some(reply) = command.reply {
                host.answer(reply, Err(Refused::DiskFull(full.clone())));
            }
        }
    }

    /// Transfers leadership because the disk is full. Returns whether a transfer has started.
    fn hand_over_if_due(&mut self, now: Timestamp) -> bool {
        let is_recent = |at: Timestamp| now.0.abs_diff(at.0) < HAND_OVER_INTERVAL_MILLIS;
        if self.handed_over_at.is_some_and(is_recent) || !self.ensure_leader_transfer() {
            return false;
        }
        self.handed_over_at = Some(now);
        true
    }

    fn reject_queued<H: Host<Reply = R, Read = W>>(&mut self, error: &Refused, host: &mut H) {
        for command in self.queue.drain(..) {
            if let Some(reply) = command.reply {
                host.answer(reply, Err(error.clone()));
            }
        }
    }

    fn request_read_index<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        let Some(id) = self.reads.next_request_id() else { return };
        if seeded_bug("read_without_majority") && self.leads() {
            self.reads.mark_requested();
            let index = muster_consensus::Index(0);
            self.reads.confirmed(&[muster_consensus::ReadReady { id, index }]);
            return;
        }
        if self.leads() {
            // If this fails, it is retried once the new leader's first entry is committed.
            if self.node.read_index(id).is_ok() {
                self.reads.mark_requested();
            }
        } else if self.leads_from.is_none() {
            let error = self.not_leader();
            for read in self.reads.take_all() {
                host.answer_read(read, Err(error.clone()));
            }
        }
    }

    /// Answers confirmed reads from the committed state. The entry in flight must stay invisible.
    fn answer_reads<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        let committed = self.in_flight.as_ref().map_or(&self.state, |in_flight| &in_flight.before);
        let state = if seeded_bug("read_in_flight") { &self.state } else { committed };
        let applied = muster_consensus::Index(state.applied().0);
        for read in self.reads.take_ready(applied) {
            host.answer_read(read, Ok(state));
        }
    }

    /// Starts a snapshot when one is due or a follower needs one, and offers finished snapshots
    /// to followers.
    fn maintain_snapshots<H: Host<Reply = R, Read = W>>(
        &mut self,
        host: &mut H,
    ) -> Result<(), Fatal<H::Error>> {
        if let Some(compact_to) = host.snapshot_written().map_err(Fatal::Host)? {
            host.observe(HostEvent::SnapshotWritten);
            // Compacting to an older index is a no-op, and unapplied entries are never compacted.
            let _ = self.node.compact(compact_to);
            // The new snapshot replaced the previous one, which a follower would wait for forever.
            self.node.withdraw_snapshot();
        }
        let wanted = self.node.snapshot_request().map(|wanted| wanted.at_least);
        let suitable = wanted
            .and_then(|min_index| host.newest_snapshot().filter(|meta| meta.at.index >= min_index));
        let is_due = self.in_flight.is_none() && host.snapshot_is_due();
        if is_due || wanted.is_some() && suitable.is_none() {
            let meta = SnapshotMeta { at: self.applied, membership: self.node.membership() };
            host.snapshot(&meta, self.committed_state());
        }
        if let Some(meta) = suitable {
            // If a follower cannot continue from this snapshot, it asks again and gets a newer one.
            let supplied =
                self.node.supply_snapshot(muster_consensus::Snapshot { meta, data: Bytes::new() });
            if supplied.is_ok() {
                self.drive(host)?;
            }
        }
        Ok(())
    }
}
