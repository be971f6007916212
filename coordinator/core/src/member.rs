//! The member: inputs, and the rounds of work between them.

use std::collections::VecDeque;

use bytes::Bytes;
use muster_consensus::{
    Committed, ElectionError, Leadership, MemberId, Node, Payload, Position, ProposeError, Role,
    SnapshotMeta, SnapshotOutcome, StepError,
};
use muster_model::{RequestId, Timestamp, seeded_bug};
use muster_state::{Body, Changes, CodecError, Index, Policy, State, effects};
use thiserror::Error;

use crate::batch::{Batch, Waiting};
use crate::host::{Host, Note};
use crate::membership;
use crate::reads::Reads;
use crate::refused::Refused;
use crate::time::Time;

/// Why a member cannot go on. The process must end: what is in memory may not be what is on disk.
#[derive(Debug, Error)]
pub enum Fatal<E: std::error::Error> {
    /// The disk.
    #[error(transparent)]
    Host(E),
    /// A committed entry does not decode.
    #[error("entry {index} cannot be read: {source}")]
    Entry {
        /// The entry.
        index: u64,
        /// Why.
        source: CodecError,
    },
    /// An entry came back at another place than it was decided for.
    #[error("an entry was decided for index {decided} and proposed at {proposed}")]
    Index {
        /// Where it was meant to be.
        decided: u64,
        /// Where it is.
        proposed: u64,
    },
}

/// Which role a member has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoleView {
    /// This member.
    pub member: u64,
    /// The member that leads, if one is known.
    pub leader: Option<u64>,
    /// The term.
    pub term: u64,
    /// Whether this member leads and has applied everything that was committed before.
    pub leads: bool,
}

/// How long due timers wait on a full disk before room is looked for again, in milliseconds.
const FULL: u64 = 500;

/// What one round of consensus has made possible: entries to apply, and a changed leadership.
type Round = (Vec<Committed>, Option<Leadership>);

/// An entry that is proposed and not committed yet.
struct Flight<R> {
    position: Position,
    batch: Batch<R>,
    /// The state without it, which is what is committed.
    before: State,
}

/// What a member is made of.
pub struct Parts {
    /// Consensus, as it was recovered.
    pub node: Node,
    /// The applied state.
    pub state: State,
    /// The position of the entry that was applied last.
    pub applied: Position,
    /// The leader's numbers.
    pub policy: Policy,
}

/// One member of the coordinator. See the crate's documentation.
pub struct Member<R, W> {
    pub(crate) node: Node,
    /// The committed state or, while an entry is in flight, that with the entry applied.
    pub(crate) state: State,
    applied: Position,
    policy: Policy,
    time: Time,
    pub(crate) waiting: VecDeque<Waiting<R>>,
    reads: Reads<W>,
    flight: Option<Flight<R>>,
    role: RoleView,
    /// The entry that a new leader must have applied before it decides anything.
    leads_from: Option<u64>,
    /// The disk is full: timers that are due wait until then.
    full_until: Option<Timestamp>,
    /// It hands its leadership over and takes no more commands.
    retiring: bool,
}

// === impl Member: inputs ===

impl<R, W> Member<R, W> {
    /// A member that has been recovered.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        let Parts { node, state, applied, policy } = parts;
        Self {
            node,
            state,
            applied,
            policy,
            time: Time::default(),
            waiting: VecDeque::new(),
            reads: Reads::new(),
            flight: None,
            role: RoleView::default(),
            leads_from: None,
            full_until: None,
            retiring: false,
        }
    }

    /// Somebody asks for a change.
    pub fn command(&mut self, request: Option<RequestId>, body: Body, reply: R) {
        self.waiting.push_back(Waiting { request, body, reply: Some(reply) });
    }

    /// Somebody wants the state, with everything that was acknowledged before.
    pub fn read(&mut self, read: W) {
        self.reads.add(read);
    }

    /// Time passes: one tick of consensus.
    pub fn tick(&mut self) {
        self.node.tick();
    }

    /// A message from a peer, whom the transport has authenticated.
    ///
    /// # Errors
    /// The message was not taken. See [`StepError`].
    pub fn step(&mut self, message: &Bytes) -> Result<(), StepError> {
        self.node.step(message)
    }

    /// The transport could not deliver to a member.
    pub fn unreachable(&mut self, member: MemberId) {
        self.node.report_unreachable(member);
    }

    /// The sending of a snapshot to a member has ended.
    pub fn snapshot_sent(&mut self, member: MemberId, outcome: SnapshotOutcome) {
        self.node.report_snapshot(member, outcome);
    }

    /// The member is about to stop: it hands the leadership to the member that is furthest, if there is one. Answers
    /// whether it has to be waited for.
    pub fn retire(&mut self) -> bool {
        self.retiring = true;
        self.hand_over()
    }

    fn hand_over(&mut self) -> bool {
        let is_under_way = self.node.status().transferring.is_some();
        is_under_way || self.transfer(None).is_ok()
    }

    /// Gives the leadership to a certain voter, or to the one that is furthest.
    ///
    /// # Errors
    /// Nothing was started.
    pub fn transfer(&mut self, to: Option<MemberId>) -> Result<(), ElectionError> {
        let status = self.node.status();
        let voters = &status.membership.voters;
        let fit = status.peers.iter().filter(|peer| peer.active && voters.contains(&peer.id));
        let furthest = fit.max_by_key(|peer| (peer.matched, std::cmp::Reverse(peer.id)));
        let to = to.or(furthest.map(|peer| peer.id));
        // Without anybody else it is this member itself, which is refused.
        self.node.transfer_leader(to.unwrap_or(MemberId(0)))
    }
}

// === impl Member: what it is ===

impl<R, W> Member<R, W> {
    /// Whether this member leads and has applied everything that was committed before.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.leads_from.is_some_and(|index| self.state.applied().0 >= index)
    }

    /// How consensus stands.
    #[must_use]
    pub fn status(&self) -> muster_consensus::Status {
        self.node.status()
    }

    /// The state as far as this member has applied committed entries.
    #[must_use]
    pub fn committed_state(&self) -> &State {
        self.flight.as_ref().map_or(&self.state, |flight| &flight.before)
    }

    /// When the next timer is due, if this member would act on it, by the clock that it works with.
    #[must_use]
    pub fn next_due(&self) -> Option<Timestamp> {
        let idle = self.flight.is_none() && self.leads();
        let due = self.state.next_due().filter(|_| idle)?;
        Some(self.time.shown_at(self.full_until.map_or(due, |until| due.max(until))))
    }

    /// Whether commands or reads wait.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.reads.is_empty() && self.flight.is_none()
    }

    /// Whether every entry of the log is applied. Only then may a batch be decided: its state is that with the entry
    /// applied, so nothing may be committed in between, neither a membership change nor what raft appends to end one.
    fn is_settled(&self) -> bool {
        self.node.last() == self.applied.index
    }

    fn not_leader(&self) -> Refused {
        Refused::NotLeader { leader: self.node.leadership().leader, undecided: false }
    }

    /// For those whose entry was proposed: somebody else may commit it.
    fn undecided(&self) -> Refused {
        Refused::NotLeader { leader: self.node.leadership().leader, undecided: true }
    }
}

// === impl Member: work ===

impl<R, W> Member<R, W> {
    /// Does everything that can be done without waiting. `clock` is what the machine's clock shows.
    ///
    /// # Errors
    /// The member must stop. See [`Fatal`].
    pub fn work<H>(&mut self, clock: Timestamp, host: &mut H) -> Result<(), Fatal<H::Error>>
    where
        H: Host<Reply = R, Read = W>,
    {
        let seen = self.state.tables().meta.get(&()).map_or(Timestamp(0), |meta| meta.now);
        let now = self.time.look(clock, seen);
        loop {
            self.ask_for_reads(host);
            self.drive(host)?;
            self.answer_reads(host);
            // Also while an entry is in flight: it may wait for a follower that needs a snapshot first.
            self.snapshots(host)?;
            if self.flight.is_some() {
                break;
            }
            if self.is_settled() {
                membership::reconcile(self);
            }
            if !self.propose(now, host)? && !self.node.has_ready() {
                break;
            }
        }
        host.note(Note::Waiting(self.waiting.len()));
        Ok(())
    }

    /// Answers everybody who waits; the member stops.
    pub fn stop<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        if let Some(flight) = self.flight.take() {
            flight.batch.fail(&self.undecided(), host);
        }
        for waiting in self.waiting.drain(..) {
            if let Some(reply) = waiting.reply {
                host.answer(reply, Err(Refused::Stopping));
            }
        }
        for read in self.reads.take_all() {
            host.hand_out(read, Err(Refused::Stopping));
        }
    }

    /// Handles what consensus has to do until it has nothing more.
    fn drive<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) -> Result<(), Fatal<H::Error>> {
        while let Some((committed, leadership)) = self.round(host)? {
            if let Some(leadership) = leadership {
                self.leadership_changed(leadership.role == Role::Leader, host);
            }
            for entry in committed {
                self.commit(entry, host)?;
            }
        }
        self.publish_role(host);
        Ok(())
    }

    /// One round of consensus: write, then hear what that has made possible.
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
            if let Some(flight) = self.flight.take() {
                flight.batch.fail(&self.undecided(), host);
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
        let error = self.not_leader();
        for read in self.reads.take_all() {
            host.hand_out(read, Err(error.clone()));
        }
        if let Some(flight) = self.flight.take() {
            host.note(Note::FlightLost);
            flight.batch.fail(&self.undecided(), host);
            if !seeded_bug("keep_lost_flight") {
                self.state = flight.before;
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
        if self.role != view {
            self.role = view;
            host.role_changed(view);
        }
    }

    /// Applies a committed entry; one of our own is applied already.
    fn commit<H: Host<Reply = R, Read = W>>(
        &mut self,
        entry: Committed,
        host: &mut H,
    ) -> Result<(), Fatal<H::Error>> {
        let index = Index(entry.index.0);
        let position = Position::new(entry.index, entry.term);
        let flight = self.flight.take_if(|flight| flight.position == position);
        let ours = flight.is_some();
        if let Some(Flight { batch, .. }) = flight {
            host.applied(position, &batch.changes, &self.state);
            host.publish(&batch.effects);
            batch.answer(host);
        } else {
            debug_assert!(
                self.flight.is_none(),
                "nothing is committed between a decision and its entry"
            );
            let changes = match &entry.payload {
                Payload::Data { data, .. } => Changes::decode(data)
                    .map_err(|source| Fatal::Entry { index: index.0, source })?,
                Payload::Nothing | Payload::Membership { .. } => Changes::default(),
            };
            let found = effects(&self.state, &changes);
            self.state.apply(index, &changes);
            host.applied(position, &changes, &self.state);
            host.publish(&found);
        }
        self.applied = position;
        host.note(Note::Committed { index: entry.index, ours });
        Ok(())
    }

    /// Decides what waits and proposes it. Answers whether there is more to drive.
    fn propose<H: Host<Reply = R, Read = W>>(
        &mut self,
        now: Timestamp,
        host: &mut H,
    ) -> Result<bool, Fatal<H::Error>> {
        if !self.leads() || self.retiring {
            let error = self.not_leader();
            self.refuse_waiting(&error, host);
            return Ok(false);
        }
        let tick_is_due = self.state.next_due().is_some_and(|due| due <= now);
        if self.waiting.is_empty() && !tick_is_due || !self.is_settled() {
            return Ok(false);
        }
        let room = host.room();
        self.full_until = room.is_err().then(|| Timestamp(now.0 + FULL));
        if let Err(full) = room {
            self.refuse_waiting(&Refused::DiskFull(full), host);
            // Somebody else may have room. What that sends makes for another round; nothing else may, or a timer that
            // is due would bring it here again and again.
            self.hand_over();
            return Ok(false);
        }
        let index = Index(self.node.last().0 + 1);
        let before = self.state.clone();
        let batch = Batch::decide(&mut self.waiting, &mut self.state, &self.policy, index, now);
        if batch.changes.is_empty() {
            host.note(Note::Refused(batch.len()));
            batch.answer(host);
            return Ok(true);
        }
        let data = Bytes::from(batch.changes.encode());
        match self.node.propose(data, Bytes::new()) {
            Ok(position) if position.index.0 == index.0 => {
                host.note(Note::Proposed { commands: batch.len() });
                let is_early = seeded_bug("answer_before_commit");
                let batch = if is_early { batch.answer_now(host) } else { batch };
                self.flight = Some(Flight { position, batch, before });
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

    fn refuse_waiting<H: Host<Reply = R, Read = W>>(&mut self, error: &Refused, host: &mut H) {
        for waiting in self.waiting.drain(..) {
            if let Some(reply) = waiting.reply {
                host.answer(reply, Err(error.clone()));
            }
        }
    }

    fn ask_for_reads<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        let Some(id) = self.reads.to_ask() else { return };
        if seeded_bug("read_without_majority") && self.leads() {
            self.reads.were_asked();
            let index = muster_consensus::Index(0);
            self.reads.confirmed(&[muster_consensus::ReadReady { id, index }]);
            return;
        }
        if self.leads() {
            // Otherwise it is asked again when the new leader's first entry is committed.
            if self.node.read_index(id).is_ok() {
                self.reads.were_asked();
            }
        } else if self.leads_from.is_none() {
            let error = self.not_leader();
            for read in self.reads.take_all() {
                host.hand_out(read, Err(error.clone()));
            }
        }
    }

    /// From the state without the entry in flight, which nobody may be told of.
    fn answer_reads<H: Host<Reply = R, Read = W>>(&mut self, host: &mut H) {
        let committed = self.flight.as_ref().map_or(&self.state, |flight| &flight.before);
        let state = if seeded_bug("read_in_flight") { &self.state } else { committed };
        let applied = muster_consensus::Index(state.applied().0);
        for read in self.reads.take_ready(applied) {
            host.hand_out(read, Ok(state));
        }
    }

    /// Has a snapshot written when one is due or a follower needs one, and supplies followers with what was written.
    fn snapshots<H: Host<Reply = R, Read = W>>(
        &mut self,
        host: &mut H,
    ) -> Result<(), Fatal<H::Error>> {
        if let Some(forget) = host.snapshot_written().map_err(Fatal::Host)? {
            host.note(Note::SnapshotWritten);
            // Going back does nothing, and more than was applied is never forgotten.
            let _ = self.node.compact(forget);
            // It has replaced the one before. A follower that is offered that one would wait for it for ever.
            self.node.withdraw_snapshot();
        }
        let wanted = self.node.snapshot_request().map(|wanted| wanted.at_least);
        let fit =
            wanted.and_then(|least| host.newest_snapshot().filter(|meta| meta.at.index >= least));
        let is_due = self.flight.is_none() && host.snapshot_is_due();
        if is_due || wanted.is_some() && fit.is_none() {
            let meta = SnapshotMeta { at: self.applied, membership: self.node.membership() };
            host.snapshot(&meta, self.committed_state());
        }
        if let Some(meta) = fit {
            // A follower that cannot go on from it asks again, and the next one will be newer.
            let supplied =
                self.node.supply_snapshot(muster_consensus::Snapshot { meta, data: Bytes::new() });
            if supplied.is_ok() {
                self.drive(host)?;
            }
        }
        Ok(())
    }
}
