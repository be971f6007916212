//! Tracks an agent's lease with the leader, and the deadlines at which it must fence its own
//! replicas.
//!
//! There are two conflicting guarantees, and `docs/development/adr/0014-cut-off-agents.md` explains
//! how both are kept: training continues through any coordinator outage, and no job ever has two
//! live attempts. Every replica therefore has a deadline, which is extended
//!
//! * by a leader's reply to a heartbeat, to the fencing timeout after the heartbeat was *sent*;
//! * by a query round that finds no leader, to the fencing timeout after the round *began*. All
//!   members must have reported no leader or, for a gang on several nodes, all of its witnesses.
//!
//! A member or witness that does not respond proves nothing: it may be connected to a leader that
//! will place the gang elsewhere. A refused connection does count: a member that is not running is
//! not the leader, and one that starts gives every agent the full timeout again.
//!
//! Times are milliseconds of a clock that keeps running while the host is suspended.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{JobId, Millis, seeded_bug};

/// The self-fencing behavior that the agent has promised its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FencingPromise {
    /// The agent has just started and has never announced a promise.
    #[default]
    Unknown,
    /// The agent does not fence, so its replicas have no deadline.
    Nothing,
    /// The agent stops its replicas this long after the leader's last reply, unless it has
    /// confirmed that there is no leader.
    StopAfter(Millis),
}

/// The time by which a job's replicas must have stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Deadline {
    /// The previous deadline stays in force.
    Unchanged,
    /// There is no deadline.
    Never,
    At(Millis),
}

/// A heartbeat to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sequence number.
    pub number: u64,
    /// Whether the lease is valid, in a session that the leader has accepted.
    pub hearing: bool,
    /// How many times the lease has expired.
    pub lapses: u64,
    /// The number of the newest acknowledged heartbeat.
    pub heard: Option<u64>,
}

/// The peers to ask whether there is a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderQuery {
    /// The round number, to be passed back with each answer.
    pub round: u64,
    /// Addresses of members.
    pub members: Vec<String>,
    /// Addresses of other agents.
    pub witnesses: Vec<String>,
}

/// A peer's answer to a leader query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaderStatus {
    /// There is a leader.
    Leader,
    /// The peer knows no leader, or nothing listens at its address.
    NoLeader,
}

/// One round of leader queries.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Round {
    number: u64,
    began: Millis,
    members: Vec<String>,
    without_leader: BTreeSet<String>,
    leader_seen: bool,
}

/// The lease and fencing state of one agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseTracker {
    /// The length of the lease on the coordinator.
    offered_lease: Millis,
    promise: FencingPromise,
    members: Vec<String>,
    /// The send time of each unacknowledged heartbeat, by number.
    sent: BTreeMap<u64, Millis>,
    beats: u64,
    heard: Option<u64>,
    /// The send time of the newest acknowledged heartbeat.
    alive_at: Option<Millis>,
    lapses: u64,
    lapsed: bool,
    has_session: bool,
    rounds: u64,
    round: Option<Round>,
    /// The start of the last round in which no member knew a leader.
    outage_at: Option<Millis>,
    /// For each job, the start of the last round in which none of its witnesses knew a leader.
    alone_at: BTreeMap<JobId, Millis>,
}

/// How many unacknowledged heartbeats are tracked. Replies to older ones are ignored.
const MAX_PENDING_HEARTBEATS: usize = 64;
/// The ratio of the default fencing timeout to the default lease.
const LEASES_PER_TIMEOUT: u64 = 6;

// Inputs.

impl LeaseTracker {
    /// Creates the state of an agent that has just started. `promise` and `members` are the stored
    /// values from its previous run.
    pub fn new(lease: Millis, promise: FencingPromise, members: Vec<String>) -> Self {
        Self {
            offered_lease: lease,
            promise,
            members,
            sent: BTreeMap::new(),
            beats: 0,
            heard: None,
            alive_at: None,
            lapses: 0,
            // Starting without a lease does not count as a lapse.
            lapsed: true,
            has_session: false,
            rounds: 0,
            round: None,
            outage_at: None,
            alone_at: BTreeMap::new(),
        }
    }

    /// Records a promise that is about to be sent to a leader. The agent may never learn whether it
    /// arrived, so the stricter of the old and the new one holds until a session is opened.
    /// Replicas that had no deadline get one that counts from now.
    pub fn announce_promise(&mut self, promise: FencingPromise, now: Millis) {
        self.promise = match (self.promise, promise) {
            (FencingPromise::StopAfter(old), FencingPromise::StopAfter(new)) => {
                FencingPromise::StopAfter(old.min(new))
            }
            (_, FencingPromise::StopAfter(new)) => {
                self.outage_at = self.outage_at.max(Some(now));
                FencingPromise::StopAfter(new)
            }
            (old, FencingPromise::Nothing | FencingPromise::Unknown) => old,
        };
    }

    /// Returns the members that are queried for a leader.
    pub fn members(&self) -> &[String] {
        &self.members
    }

    pub fn promise(&self) -> FencingPromise {
        self.promise
    }

    /// Records a new session with its lease and promise. A majority has confirmed the leader since
    /// the session's first message, which was sent at `sent`.
    pub fn open_session(
        &mut self,
        lease: Millis,
        promise: FencingPromise,
        sent: Millis,
        now: Millis,
    ) {
        self.check_lease(now);
        self.offered_lease = lease;
        self.promise = promise;
        self.has_session = true;
        self.sent.clear();
        self.renew(sent);
    }

    /// Records that the session has ended. No further heartbeat may be sent in it.
    pub fn end_session(&mut self) {
        self.has_session = false;
    }

    /// Replaces the member list, which invalidates the current query round.
    pub fn set_members(&mut self, members: Vec<String>) {
        self.members = members;
        self.round = None;
    }

    /// Records and returns the next heartbeat.
    pub fn next_heartbeat(&mut self, now: Millis) -> Heartbeat {
        self.check_lease(now);
        self.beats += 1;
        if self.sent.len() >= MAX_PENDING_HEARTBEATS {
            self.sent.pop_first();
        }
        self.sent.insert(self.beats, now);
        Heartbeat {
            number: self.beats,
            hearing: !self.lapsed && self.has_session,
            lapses: self.lapses,
            heard: self.heard,
        }
    }

    /// Records the leader's reply to a heartbeat.
    pub fn record_heartbeat_reply(&mut self, number: u64, now: Millis) {
        self.check_lease(now);
        if let Some(sent) = self.sent.remove(&number) {
            self.sent = self.sent.split_off(&number);
            self.heard = Some(number);
            self.renew(sent);
        }
    }

    fn renew(&mut self, sent: Millis) {
        self.alive_at = self.alive_at.max(Some(sent));
    }

    /// Counts an expiry of the lease. Must be called before any renewal, so that no expiry is
    /// missed.
    fn check_lease(&mut self, now: Millis) {
        let is_valid = self.lease_expiry().is_some_and(|until| now < until);
        if !is_valid && !self.lapsed {
            self.lapses += 1;
        }
        self.lapsed = !is_valid;
    }

    /// Records a peer's answer in the query round `number`.
    pub fn record_answer(&mut self, number: u64, address: &str, answer: LeaderStatus) {
        let Some(round) = self.round.as_mut().filter(|round| round.number == number) else {
            return;
        };
        match answer {
            LeaderStatus::Leader => round.leader_seen = true,
            LeaderStatus::NoLeader => {
                round.without_leader.insert(address.to_owned());
            }
        }
    }
}

// Derived state.

impl LeaseTracker {
    /// Returns when the newest message that a leader has answered was sent.
    pub fn leader_contact(&self) -> Option<Millis> {
        self.alive_at
    }

    /// Returns the time without a reply after which the agent asks whether there is a leader.
    ///
    /// Replicas survive an outage only if the agent notices it well before their deadline. The
    /// result may be shorter than the coordinator's lease, because heartbeats report each expiry.
    pub fn lease(&self) -> Millis {
        match self.promise {
            FencingPromise::StopAfter(timeout) => {
                self.offered_lease.min(Millis(timeout.0 / LEASES_PER_TIMEOUT))
            }
            FencingPromise::Nothing | FencingPromise::Unknown => self.offered_lease,
        }
    }

    /// Returns when the lease expires.
    pub fn lease_expiry(&self) -> Option<Millis> {
        self.alive_at.map(|at| Millis(at.0 + self.lease().0))
    }

    /// Returns this agent's answer as a witness. An agent that does not fence cannot rule out a
    /// leader.
    ///
    /// An agent with a shorter timeout cannot wait until this one's lease has expired. So the end
    /// of the session counts too, which is safe because a leader relies on a witness only within
    /// one session.
    pub fn witness(&self, now: Millis) -> LeaderStatus {
        let is_expired = self.lease_expiry().is_none_or(|until| until <= now);
        match self.promise {
            FencingPromise::StopAfter(_) if is_expired || !self.has_session => {
                LeaderStatus::NoLeader
            }
            _ => LeaderStatus::Leader,
        }
    }

    /// Evaluates the last query round for `jobs`, each with its witnesses, and starts a new round
    /// if the lease has expired. Call it several times per lease period.
    pub fn poll<'a>(
        &mut self,
        now: Millis,
        jobs: impl IntoIterator<Item = (JobId, &'a [String])>,
    ) -> Option<LeaderQuery> {
        self.check_lease(now);
        let jobs: BTreeMap<JobId, &[String]> = jobs.into_iter().collect();
        self.evaluate_round(&jobs);
        let should_query = matches!(self.promise, FencingPromise::StopAfter(_)) && self.lapsed;
        let is_due =
            self.round.as_ref().is_none_or(|round| now.0 >= round.began.0 + self.lease().0 / 3);
        if !should_query || !is_due || jobs.is_empty() {
            return None;
        }

        self.rounds += 1;
        self.round = Some(Round {
            number: self.rounds,
            began: now,
            members: self.members.clone(),
            without_leader: BTreeSet::new(),
            leader_seen: false,
        });

        let witnesses: BTreeSet<&String> = jobs
            .values()
            .flat_map(|addresses| addresses.iter())
            .filter(|address| !address.is_empty())
            .collect();

        Some(LeaderQuery {
            round: self.rounds,
            members: self.members.clone(),
            witnesses: witnesses.into_iter().cloned().collect(),
        })
    }

    /// Evaluates the answers received so far.
    pub fn evaluate_round(&mut self, jobs: &BTreeMap<JobId, &[String]>) {
        self.alone_at.retain(|job, _| jobs.contains_key(job));
        let Some(round) = self.round.as_ref().filter(|round| !round.leader_seen) else { return };
        let no_leader_at = |addresses: &[String]| {
            let saw_no_leader = |address: &String| round.without_leader.contains(address);
            !addresses.is_empty()
                && addresses
                    .iter()
                    .all(|address| saw_no_leader(address) || seeded_bug("silence_is_an_answer"))
        };
        if no_leader_at(&round.members) {
            self.outage_at = self.outage_at.max(Some(round.began));
        }
        for (job, witnesses) in jobs {
            if no_leader_at(witnesses) {
                let at = self.alone_at.entry(*job).or_insert(round.began);
                *at = (*at).max(round.began);
            }
        }
    }

    /// Returns the time by which the job's replicas on this node must have stopped.
    pub fn deadline(&self, job: JobId) -> Deadline {
        let fencing_timeout = match self.promise {
            FencingPromise::Unknown => return Deadline::Unchanged,
            FencingPromise::Nothing => return Deadline::Never,
            FencingPromise::StopAfter(after) => after,
        };
        let renewals = [self.alive_at, self.outage_at, self.alone_at.get(&job).copied()];
        let newest = renewals.into_iter().flatten().max();
        // An agent that has had no contact since it started leaves the deadlines unchanged.
        newest.map_or(Deadline::Unchanged, |at| Deadline::At(Millis(at.0 + fencing_timeout.0)))
    }
}

#[cfg(test)]
mod tests;
