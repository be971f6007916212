//! A torchft lighthouse, run by the leader: decides which replica groups take the next step
//! together.
//!
//! Each report from a shim lists all its live groups and their quorum calls. A round answers the
//! calls of one step. Rounds are not committed, so a leader may die after answering only some
//! groups. Those groups wait for the others in a collective and do not call again, so their shims
//! pass the round to the next leader, which delivers it to the rest (ADR 25).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use muster_model::{LighthouseSettings, Millis, QuorumId};
use muster_state::{GroupHost, Quorum};
use thiserror::Error;

/// Identifies a call. A shim counts up from a random number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// A group's request for the quorum of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// Identifies the call in a [`Round`].
    pub id: CallId,
    /// No new group may join in this step.
    pub shrink_only: bool,
    /// The group's last step failed, so all groups must reconnect.
    pub has_failed: bool,
    /// Opaque data that is passed to the other groups.
    pub member: Bytes,
}

/// The complete state of one shim.
#[derive(Debug, Clone)]
pub struct Report {
    /// A sequence number, because reports on different connections may be reordered.
    pub number: u64,
    /// The settings of the shim's job.
    pub settings: LighthouseSettings,
    /// The shim's live groups and their pending calls, by torchft's `replica_id`.
    pub groups: BTreeMap<String, Option<Call>>,
}

/// The reply to the calls of one step. Later rounds compare greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Round {
    /// The quorum that takes the step.
    pub quorum: QuorumId,
    /// The answered calls, in the order of the quorum's groups.
    pub calls: Vec<CallId>,
    /// The encoded reply that every caller receives.
    pub reply: Bytes,
}

/// Calls that can be answered.
#[derive(Debug)]
pub struct Ready {
    /// The calls, in the order of their groups.
    pub calls: Vec<Call>,
    /// The quorum that the callers form.
    pub membership: Membership,
}

/// How the quorum of a round relates to the committed one.
#[derive(Debug, PartialEq, Eq)]
pub enum Membership {
    /// The committed quorum is unchanged.
    Same(QuorumId),
    /// These groups have to be committed under a new id first.
    New(BTreeMap<String, GroupHost>),
}

/// Why the next round cannot start yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Wait {
    /// No group has a pending call.
    #[error("no group asks")]
    Idle,
    /// Groups of the last quorum may still be reconnecting.
    #[error("groups of the last quorum may be on their way to this leader")]
    Reconnecting,
    /// Fewer groups have called than the configured minimum.
    #[error("fewer groups ask than the {0} of muster.dev/lighthouse-min-replicas")]
    TooFew(usize),
    /// At most half of the live groups have called.
    #[error("no majority of the {0} live groups asks")]
    Minority(usize),
    /// Some live groups have not called, and the join timeout has not expired.
    #[error("{0} live groups have not asked yet")]
    Stragglers(usize),
}

#[derive(Debug)]
struct ReceivedReport {
    at: Millis,
    report: Report,
}

impl ReceivedReport {
    fn is_fresh(&self, now: Millis) -> bool {
        now.0 < self.at.0 + self.report.settings.heartbeat_timeout.0
    }
}

#[derive(Debug, Clone, Copy)]
struct Group<'a> {
    host: GroupHost,
    call: Option<&'a Call>,
}

/// The state of one lighthouse. Times come from a monotonic clock.
#[derive(Debug, Default)]
pub struct Lighthouse {
    hosts: BTreeMap<GroupHost, ReceivedReport>,
    latest: Round,
    /// When the first report arrived after all shims had been silent. Such a silence is more likely
    /// the leader's fault than theirs.
    resumed: Millis,
    /// When the first call for the next round arrived.
    waiting_since: Option<Millis>,
}

impl Lighthouse {
    /// Time for agents to find a new leader. It exceeds their retry interval plus one attempt.
    const RECONNECT_TIMEOUT: Millis = Millis(10_000);

    /// Records a shim's report.
    pub fn report(&mut self, now: Millis, host: GroupHost, mut report: Report) {
        if self.hosts.get(&host).is_some_and(|known| known.report.number > report.number) {
            return;
        }
        if !self.hosts.values().any(|received| received.is_fresh(now)) {
            self.resumed = now;
        }
        drop_answered(&mut report, &self.latest);
        self.hosts.insert(host, ReceivedReport { at: now, report });
    }

    /// Records a round made by this leader, or by an earlier leader and passed on by a shim.
    /// Returns whether the round is new and must be sent to all shims.
    pub fn record_round(&mut self, round: &Round, committed: Option<&Quorum>) -> bool {
        if *round <= self.latest || committed.is_none_or(|quorum| quorum.id != round.quorum) {
            return false;
        }
        self.hosts.values_mut().for_each(|received| drop_answered(&mut received.report, round));
        self.latest = round.clone();
        self.waiting_since = None;
        true
    }

    /// Returns how long the oldest call has waited.
    pub fn waited(&self, now: Millis) -> Millis {
        Millis(self.waiting_since.map_or(0, |waiting_since| now.0 - waiting_since.0))
    }

    /// Forms the next round by torchft's rule. `can_step` returns whether a replica is still
    /// running according to the state.
    ///
    /// # Errors
    /// The reason why the round cannot start yet.
    pub fn next(
        &mut self,
        now: Millis,
        committed: Option<&Quorum>,
        can_step: impl Fn(GroupHost) -> bool,
    ) -> Result<Ready, Wait> {
        self.hosts.retain(|host, _| can_step(*host));
        let fresh = || self.hosts.iter().filter(|(_, received)| received.is_fresh(now));
        let mut live = BTreeMap::new();
        for (host, received) in fresh() {
            for (name, call) in &received.report.groups {
                // If two groups have the same name, the older job's group wins.
                live.entry(name).or_insert(Group { host: *host, call: call.as_ref() });
            }
        }
        let has_calls = live.values().any(|group| group.call.is_some());
        self.waiting_since = has_calls.then(|| self.waiting_since.unwrap_or(now));
        if !has_calls {
            return Err(Wait::Idle);
        }
        let settings = fresh().map(|(_, received)| received.report.settings);
        let settings = settings.reduce(LighthouseSettings::greatest).ok_or(Wait::Idle)?;

        let empty = BTreeMap::new();
        let last = committed.map_or(&empty, |quorum| &quorum.groups);
        let is_missed = |host: &GroupHost| {
            self.hosts.get(host).map_or_else(|| can_step(*host), |received| !received.is_fresh(now))
        };
        let timeout = Self::RECONNECT_TIMEOUT.max(settings.heartbeat_timeout);
        if now.0 < self.resumed.0 + timeout.0 && last.values().any(is_missed) {
            return Err(Wait::Reconnecting);
        }

        let is_member = |name: &String, group: &Group<'_>| last.get(name) == Some(&group.host);
        if live.values().filter_map(|group| group.call).any(|call| call.shrink_only)
            && live.iter().any(|(name, group)| is_member(name, group))
        {
            live.retain(|name, group| is_member(name, group));
        }
        let callers = || live.iter().filter(|(_, group)| group.call.is_some());
        let members = callers().filter(|(name, group)| is_member(name, group)).count();
        let count = callers().count();
        if last.is_empty() || members < last.len() {
            if count < settings.min_replicas {
                return Err(Wait::TooFew(settings.min_replicas));
            }
            if 2 * count <= live.len() {
                return Err(Wait::Minority(live.len()));
            }
            if count < live.len() && self.waited(now) < settings.join_timeout {
                return Err(Wait::Stragglers(live.len() - count));
            }
        }

        let calls: Vec<Call> = live.values().filter_map(|group| group.call.cloned()).collect();
        let is_same =
            members == last.len() && members == count && !calls.iter().any(|call| call.has_failed);
        let membership = match committed {
            Some(quorum) if is_same => Membership::Same(quorum.id),
            _ => Membership::New(
                callers().map(|(name, group)| ((*name).clone(), group.host)).collect(),
            ),
        };
        Ok(Ready { calls, membership })
    }
}

fn drop_answered(report: &mut Report, round: &Round) {
    for call in report.groups.values_mut() {
        call.take_if(|call| round.calls.contains(&call.id));
    }
}
