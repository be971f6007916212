//! The node and its inputs. Its outputs are in [`crate::Ready`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb as pb;
use raft::{Changer, RaftState, RawNode, SnapshotStatus, StateRole};
use thiserror::Error as ThisError;

use crate::boot::{self, Boot};
use crate::config::{self, Config};
use crate::election::Failover;
use crate::entry::{Entry, EntryKind, HardState, Snapshot};
use crate::error::{ChangeError, CompactError, ProposeError, ReadError, SupplySnapshotError};
use crate::guard;
use crate::ids::{Index, MemberId, Position, ReadId, Term};
use crate::log::MemoryLog;
use crate::membership::{Change, Membership, decode_change};
use crate::ready::Ready;
use crate::status::{Leadership, Status};

/// Why a node cannot start.
#[derive(Debug, Clone, PartialEq, Eq, ThisError)]
pub enum Error {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] config::Error),
    /// The recovered state is inconsistent.
    #[error(transparent)]
    Boot(#[from] boot::Error),
    /// The `raft` crate failed to create the node.
    #[error("Raft cannot start: {0}")]
    Raft(String),
}

/// The result of sending a snapshot to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotOutcome {
    /// The member received the snapshot.
    Delivered,
    /// The transfer failed, or its result is unknown.
    Failed,
}

/// A follower needs a snapshot, because the entries it lacks were compacted away.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The followers that are waiting.
    pub members: BTreeSet<MemberId>,
    /// The minimum index of the snapshot, so that its membership includes those followers.
    pub at_least: Index,
}

/// One member of the Raft group. Inputs are method calls, and outputs come from [`Node::ready`].
///
/// The same sequence of calls produces the same outputs on every machine.
pub struct Node {
    pub(crate) raw: RawNode<MemoryLog>,
    pub(crate) config: Config,
    /// The leadership last reported through [`Ready::leadership`].
    pub(crate) reported_leadership: Leadership,
    /// The hard state last passed to the driver for writing.
    pub(crate) written: HardState,
    /// The index of the entry or snapshot that established the current membership.
    pub(crate) membership_since: Index,
    /// Set when a [`Ready`] was dropped. Its contents are lost, so the node stops responding.
    pub(crate) stopped: bool,
    /// The number of ticks so far. `last_heard` holds the tick of each member's latest message.
    /// Raft's own activity flags are cleared at every quorum check, so they show healthy members as
    /// inactive until their next message.
    pub(crate) ticks: u64,
    last_heard: BTreeMap<MemberId, u64>,
    pub(crate) failover: Failover,
}

impl Node {
    /// Starts a member from the state that its store recovered.
    ///
    /// The only voter of a cluster becomes leader at once. Its first [`Ready`] writes the new term
    /// and that term's first entry.
    ///
    /// # Errors
    /// Fails if the configuration is invalid or the recovered state is inconsistent.
    pub fn new(config: Config, boot: Boot) -> Result<Self, Error> {
        config.validate()?;
        boot.validate()?;
        let hard_state = HardState { commit: boot.commit(), ..boot.hard_state };
        let snapshot = boot.snapshot;
        let start = RaftState::new(hard_state.to_raft(), snapshot.membership.to_raft());
        let entries = boot.entries.iter().map(Entry::to_raft).collect();
        let log = MemoryLog::new(start, boot.base, entries);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raw = RawNode::new(&raft_config(&config, boot.applied), log, &logger)
            .map_err(|error| Error::Raft(error.to_string()))?;
        let reported_leadership = Leadership::of(&raw);

        let mut node = Self {
            raw,
            config,
            reported_leadership,
            written: boot.hard_state,
            membership_since: snapshot.at.index,
            stopped: false,
            ticks: 0,
            last_heard: BTreeMap::new(),
            failover: Failover::default(),
        };

        // The application has already applied the entries up to `applied`, but their membership
        // changes must be replayed.
        let applied = |entry: &&Entry| {
            entry.kind == EntryKind::Membership
                && entry.index > snapshot.at.index
                && entry.index <= boot.applied
        };
        for entry in boot.entries.iter().filter(applied) {
            node.change_membership(entry.index, &entry.data);
        }

        node.campaign_if_sole_voter();
        node.pin_timeout();
        Ok(node)
    }
}

impl Node {
    /// Advances the node's clock by one tick.
    pub fn tick(&mut self) {
        // A sole voter would win at once, and a leader's log must be durable up to its election.
        let would_win = guard::is_sole_voter(&self.raw) && self.raw.raft.state != StateRole::Leader;
        if self.stopped || (would_win && !guard::is_log_durable(&self.raw)) {
            return;
        }
        self.ticks += 1;
        self.raw.tick();
        self.campaign_when_due();
        self.pin_timeout();
    }

    /// Handles an encoded message from a peer.
    ///
    /// # Errors
    /// The message was rejected and the node is unchanged. [`guard::Error::LogLost`] needs an
    /// operator's attention; the other errors only need to be counted.
    pub fn step(&mut self, message: &Bytes) -> Result<(), guard::Error> {
        if self.stopped {
            return Err(guard::Error::Stopped);
        }
        let message = guard::decode(message, self.config.max_receive_bytes)?;
        guard::check(&self.raw, &message)?;
        let from = MemberId(message.from);
        self.last_heard.insert(from, self.ticks);
        self.detect_false_report(from);
        self.observe_pre_vote(&message);
        let result = self.raw.step(message);
        self.campaign_when_due();
        self.pin_timeout();
        // The guard has already rejected the messages that cause Raft's other errors.
        result.map_err(|_| guard::Error::NotAMember(from))
    }

    /// Proposes an entry. The proposal succeeded if an entry is later committed at the returned
    /// position, and is lost if an entry of another term is committed at that index.
    ///
    /// # Errors
    /// The entry is not in the log, and never will be.
    pub fn propose(&mut self, data: Bytes, context: Bytes) -> Result<Position, ProposeError> {
        self.check_leader()?;
        let bytes = data.len() + context.len();
        let limit = self.config.max_entry_bytes;
        if bytes == 0 {
            return Err(ProposeError::Empty);
        }
        if bytes > limit {
            return Err(ProposeError::TooLarge { bytes, limit });
        }
        self.propose_entry(pb::Entry { data, context, ..pb::Entry::default() })
    }

    /// Proposes a membership change. It takes effect on each node when that node delivers the entry
    /// as committed.
    ///
    /// # Errors
    /// The change is not in the log, and never will be.
    pub fn propose_membership(
        &mut self,
        change: &Change,
        context: Bytes,
    ) -> Result<Position, ChangeError> {
        // Only the leader knows the latest membership and whether a change is pending.
        self.check_leader()?;
        let raft = &self.raw.raft;
        if raft.has_pending_conf() {
            return Err(ChangeError::Pending { until: Index(raft.pending_conf_index) });
        }
        let change_entry = change.to_raft();
        let changer = || Changer::new(raft.prs());
        let possible = change.check().map_err(str::to_owned).and_then(|()| {
            let result = match change_entry.enter_joint() {
                _ if *change == Change::LeaveJoint => changer().leave_joint(),
                Some(auto_leave) => changer().enter_joint(auto_leave, &change_entry.changes),
                None => changer().simple(&change_entry.changes),
            };
            result.map_err(|error| error.to_string())
        });
        possible.map_err(ChangeError::Impossible)?;
        let data = change_entry.write_to_bytes().expect("encoding into memory cannot fail");
        let mut entry = pb::Entry::default();
        entry.set_entry_type(pb::EntryType::EntryConfChangeV2);
        entry.data = data.into();
        entry.context = context;
        Ok(self.propose_entry(entry)?)
    }

    /// Starts a linearizable read. Once [`Ready::take_reads`] returns the ID, the read can be
    /// served from any state that has applied the accompanying index. Pending reads are dropped
    /// when this node loses leadership. An ID that is already pending is ignored.
    ///
    /// # Errors
    /// The read was not started.
    pub fn read_index(&mut self, read: ReadId) -> Result<(), ReadError> {
        if self.stopped {
            return Err(ReadError::Stopped);
        }
        if self.raw.raft.state != StateRole::Leader {
            return Err(ReadError::NotLeader { leader: self.leader() });
        }
        if !self.raw.raft.commit_to_current_term() {
            return Err(ReadError::NotYet);
        }
        self.raw.read_index(read.to_context());
        self.pin_timeout();
        Ok(())
    }

    /// Reports that the transport could not reach a member, so messages to it are probably lost.
    pub fn report_unreachable(&mut self, member: MemberId) {
        if !self.stopped {
            self.raw.report_unreachable(member.0);
            self.pin_timeout();
        }
    }

    /// Reports the result of a snapshot transfer. Must be called for every [`crate::Message`] that
    /// carries a snapshot, because the member is sent nothing else until then.
    pub fn report_snapshot(&mut self, member: MemberId, outcome: SnapshotOutcome) {
        if !self.stopped {
            let status = match outcome {
                SnapshotOutcome::Delivered => SnapshotStatus::Finish,
                SnapshotOutcome::Failed => SnapshotStatus::Failure,
            };
            self.raw.report_snapshot(member.0, status);
            self.pin_timeout();
        }
    }

    /// Gives the node a durable snapshot to send to followers that need one, replacing any earlier
    /// one. It is kept until it is withdrawn or the log is compacted beyond it.
    ///
    /// # Errors
    /// Fails if a follower could not continue from the snapshot.
    pub fn supply_snapshot(&mut self, snapshot: Snapshot) -> Result<(), SupplySnapshotError> {
        let at = snapshot.meta.at;
        let log = &self.raw.raft.raft_log;
        let base = log.store.base();
        let applied = Index(log.applied);
        let fits = at.index <= applied && log.store.term_at(at.index) == Some(at.term);
        if !fits || at.index == Index(0) || snapshot.meta.membership.validate().is_err() {
            return Err(SupplySnapshotError { at, base, applied });
        }
        let waiting = self.raw.mut_store().offer(snapshot);
        if self.raw.raft.state == StateRole::Leader && !self.stopped {
            for member in waiting {
                if self.raw.raft.prs().get(member.0).is_some() {
                    self.raw.raft.send_append(member.0);
                }
            }
        }
        Ok(())
    }

    /// Withdraws the supplied snapshot. A follower that needs one will request another.
    pub fn withdraw_snapshot(&mut self) {
        self.raw.mut_store().withdraw();
    }

    /// Discards the entries up to and including `to`. The caller must have a durable snapshot at or
    /// after `to`. Does nothing if those entries are already compacted.
    ///
    /// # Errors
    /// Fails if `to` has not been applied.
    pub fn compact(&mut self, to: Index) -> Result<(), CompactError> {
        let applied = Index(self.raw.raft.raft_log.applied);
        if to > applied {
            return Err(CompactError { to, applied });
        }
        let log = self.raw.mut_store();
        if to > log.base().index && to <= log.last().index {
            log.compact(to);
        }
        Ok(())
    }
}

impl Node {
    /// Returns the pending work, if any. Call this after one or more inputs until it returns
    /// `None`. The node accepts no input while the [`Ready`] exists, and dropping it without
    /// calling [`Ready::persisted`] stops the node permanently.
    pub fn ready(&mut self) -> Option<Ready<'_>> {
        if self.stopped || !self.raw.has_ready() {
            return None;
        }
        Some(Ready::take(self))
    }

    /// Returns the followers that are waiting for [`Node::supply_snapshot`], if there are any.
    pub fn snapshot_request(&self) -> Option<SnapshotRequest> {
        let members = self.raw.store().snapshot_requests();
        (!members.is_empty() && !self.stopped)
            .then_some(SnapshotRequest { members, at_least: self.membership_since })
    }

    /// Returns whether [`Node::ready`] would return work.
    pub fn has_ready(&self) -> bool {
        !self.stopped && self.raw.has_ready()
    }

    /// Returns the ID of this member.
    pub fn id(&self) -> MemberId {
        self.config.id
    }

    /// Returns the index of the last entry of the log, whether or not it is durable.
    pub fn last(&self) -> Index {
        Index(self.raw.raft.raft_log.last_index())
    }

    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        let active_window = u64::from(self.config.election_ticks);
        Status::of(&self.raw, |peer| {
            self.last_heard.get(&peer).is_some_and(|at| self.ticks - at < active_window)
        })
    }

    /// Returns the current role, term and leader.
    pub fn leadership(&self) -> Leadership {
        Leadership::of(&self.raw)
    }

    /// Returns the membership as of the last delivered entry.
    pub fn membership(&self) -> Membership {
        Membership::from_raft(&self.raw.raft.prs().conf().to_conf_state())
    }

    /// Returns whether the node has stopped because a write was not completed.
    pub fn has_stopped(&self) -> bool {
        self.stopped
    }
}

impl Node {
    /// Applies a committed membership entry. An entry that is no longer valid or cannot be decoded
    /// changes nothing. That outcome depends only on the log, so all members agree on it.
    pub(crate) fn change_membership(&mut self, at: Index, data: &[u8]) {
        let change = decode_change(data);
        if change.is_some_and(|change| self.raw.apply_conf_change(&change).is_ok()) {
            self.membership_since = at;
        }
    }

    pub(crate) fn leader(&self) -> Option<MemberId> {
        MemberId::some(self.raw.raft.leader_id)
    }

    fn check_leader(&self) -> Result<(), ProposeError> {
        if self.stopped {
            return Err(ProposeError::Stopped);
        }
        if self.raw.raft.state != StateRole::Leader {
            return Err(ProposeError::NotLeader { leader: self.leader() });
        }
        match self.raw.raft.lead_transferee {
            Some(to) => Err(ProposeError::Transferring { to: MemberId(to) }),
            None => Ok(()),
        }
    }

    /// Appends an entry to the log. The caller has checked that this node is the leader.
    fn propose_entry(&mut self, entry: pb::Entry) -> Result<Position, ProposeError> {
        let mut message = pb::Message::default();
        message.set_msg_type(pb::MessageType::MsgPropose);
        message.from = self.config.id.0;
        message.mut_entries().push(entry);
        // The only remaining reason for a leader to drop a proposal is too much uncommitted data.
        self.raw
            .raft
            .step(message)
            .map_err(|_| ProposeError::Busy { waiting: self.raw.raft.uncommitted_size() })?;
        let log = &self.raw.raft.raft_log;
        Ok(Position::new(Index(log.last_index()), Term(log.last_term())))
    }
}

fn raft_config(config: &Config, applied: Index) -> raft::Config {
    raft::Config {
        id: config.id.0,
        election_tick: config.election_ticks as usize,
        heartbeat_tick: config.heartbeat_ticks as usize,
        applied: applied.0,
        max_size_per_msg: config.max_message_bytes as u64,
        max_inflight_msgs: config.max_inflight,
        check_quorum: true,
        pre_vote: true,
        batch_append: true,
        // Followers learn the commit index from the next append or heartbeat. Broadcasting it at
        // once would cost an extra round trip per write and follower. A caller that needs followers
        // to know sooner can start a read, which sends a heartbeat.
        skip_bcast_commit: true,
        max_uncommitted_size: config.max_uncommitted_bytes as u64,
        max_committed_size_per_ready: config.max_apply_bytes as u64,
        ..raft::Config::default()
    }
}
