//! One torchft lighthouse as the leader runs it: which replica groups make the next step together.
//!
//! Shims report who is alive and who asks, always all of it. A round answers the calls of one step. Rounds are not
//! committed, so a leader may die when it has answered some groups only. Those wait in a collective for the others and do
//! not ask again. So their shims bring the round to the next leader, which hands it to the rest (ADR 25).

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use bytes::Bytes;
use muster_model::{LighthouseSettings, Millis, QuorumId};
use muster_state::{GroupHost, Quorum};
use thiserror::Error;

/// Names a call. A shim counts up from a random number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId(pub u64);

/// A group asks for the quorum of a step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// Its id.
    pub id: CallId,
    /// No group is to join in this step.
    pub shrink_only: bool,
    /// Its last step has failed, so that all have to connect anew.
    pub has_failed: bool,
    /// What it tells the others.
    pub member: Bytes,
}

/// All that a shim knows.
#[derive(Debug, Clone)]
pub struct Report {
    /// Counts the shim's reports, which may overtake each other on different connections.
    pub number: u64,
    /// What its job asks for.
    pub settings: LighthouseSettings,
    /// The groups that are alive there, by torchft's `replica_id`.
    pub groups: BTreeMap<String, Option<Call>>,
}

/// The answer to the calls of one step. Later rounds are greater.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Round {
    /// The quorum.
    pub quorum: QuorumId,
    /// In the order of the quorum's groups.
    pub calls: Vec<CallId>,
    /// What the callers get.
    pub reply: Bytes,
}

/// Calls that can be answered.
#[derive(Debug)]
pub struct Ready {
    /// In the order of their groups.
    pub calls: Vec<Call>,
    /// Their quorum.
    pub membership: Membership,
}

/// How the quorum of a round relates to the committed one.
#[derive(Debug, PartialEq, Eq)]
pub enum Membership {
    /// It is that one.
    Same(QuorumId),
    /// These groups have to be committed under a new id first.
    New(BTreeMap<String, GroupHost>),
}

/// Why there is no round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum Wait {
    /// See the message.
    #[error("no group asks")]
    Idle,
    /// See the message.
    #[error("groups of the last quorum may be on their way to this leader")]
    Reconnecting,
    /// See the message.
    #[error("fewer groups ask than the {0} of muster.dev/lighthouse-min-replicas")]
    TooFew(usize),
    /// See the message.
    #[error("no majority of the {0} live groups asks")]
    Minority(usize),
    /// See the message.
    #[error("{0} live groups have not asked yet")]
    Stragglers(usize),
}

#[derive(Debug)]
struct Heard {
    at: Millis,
    report: Report,
}

impl Heard {
    fn is_fresh(&self, now: Millis) -> bool {
        now.0 < self.at.0 + self.report.settings.heartbeat_timeout.0
    }
}

#[derive(Debug, Clone, Copy)]
struct Group<'a> {
    host: GroupHost,
    call: Option<&'a Call>,
}

/// See the module. Times are those of a monotonic clock.
#[derive(Debug, Default)]
pub struct Lighthouse {
    hosts: BTreeMap<GroupHost, Heard>,
    latest: Round,
    /// When the first shim spoke after all had been silent, which is more likely the leader's fault than theirs.
    resumed: Millis,
    /// Since when calls wait for the next round.
    asked: Option<Millis>,
}

impl Lighthouse {
    /// How long agents get to find a leader: longer than their pause between attempts plus one attempt.
    const RECONNECT: Millis = Millis(10_000);

    /// A shim has spoken.
    pub fn report(&mut self, now: Millis, host: GroupHost, mut report: Report) {
        if self.hosts.get(&host).is_some_and(|known| known.report.number > report.number) {
            return;
        }
        if !self.hosts.values().any(|heard| heard.is_fresh(now)) {
            self.resumed = now;
        }
        drop_answered(&mut report, &self.latest);
        self.hosts.insert(host, Heard { at: now, report });
    }

    /// Takes a round that this leader has made, or that a shim has from an earlier one. Answers whether it is new, and so
    /// to be sent to all shims.
    pub fn answered(&mut self, round: &Round, committed: Option<&Quorum>) -> bool {
        if *round <= self.latest || committed.is_none_or(|quorum| quorum.id != round.quorum) {
            return false;
        }
        self.hosts.values_mut().for_each(|heard| drop_answered(&mut heard.report, round));
        self.latest = round.clone();
        self.asked = None;
        true
    }

    /// How long the oldest call has waited.
    #[must_use]
    pub fn waited(&self, now: Millis) -> Millis {
        Millis(self.asked.map_or(0, |asked| now.0 - asked.0))
    }

    /// The next round, by torchft's rule. `can_step` says which replicas the state still knows as running.
    ///
    /// # Errors
    /// Why there is none yet.
    pub fn next(
        &mut self,
        now: Millis,
        committed: Option<&Quorum>,
        can_step: impl Fn(GroupHost) -> bool,
    ) -> Result<Ready, Wait> {
        self.hosts.retain(|host, _| can_step(*host));
        let fresh = || self.hosts.iter().filter(|(_, heard)| heard.is_fresh(now));
        let mut live = BTreeMap::new();
        for (host, heard) in fresh() {
            for (name, call) in &heard.report.groups {
                // Of two with one name, the older job's counts.
                live.entry(name).or_insert(Group { host: *host, call: call.as_ref() });
            }
        }
        let anyone_asks = live.values().any(|group| group.call.is_some());
        self.asked = anyone_asks.then(|| self.asked.unwrap_or(now));
        let settings = fresh().map(|(_, heard)| heard.report.settings);
        let settings = settings.reduce(LighthouseSettings::greatest);
        let settings = settings.filter(|_| anyone_asks).ok_or(Wait::Idle)?;

        let none = BTreeMap::new();
        let last = committed.map_or(&none, |quorum| &quorum.groups);
        let is_missed = |host: &GroupHost| {
            self.hosts.get(host).map_or_else(|| can_step(*host), |heard| !heard.is_fresh(now))
        };
        let patience = Self::RECONNECT.max(settings.heartbeat_timeout);
        if now.0 < self.resumed.0 + patience.0 && last.values().any(is_missed) {
            return Err(Wait::Reconnecting);
        }

        let is_member = |name: &String, group: &Group<'_>| last.get(name) == Some(&group.host);
        if live.values().filter_map(|group| group.call).any(|call| call.shrink_only)
            && live.iter().any(|(name, group)| is_member(name, group))
        {
            live.retain(|name, group| is_member(name, group));
        }
        let asking = || live.iter().filter(|(_, group)| group.call.is_some());
        let members = asking().filter(|(name, group)| is_member(name, group)).count();
        let count = asking().count();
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
            _ => Membership::New(asking().map(|(name, one)| ((*name).clone(), one.host)).collect()),
        };
        Ok(Ready { calls, membership })
    }
}

fn drop_answered(report: &mut Report, round: &Round) {
    for call in report.groups.values_mut() {
        call.take_if(|call| round.calls.contains(&call.id));
    }
}
