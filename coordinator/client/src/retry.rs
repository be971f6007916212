//! Retries as a value.

use std::time::{Duration, Instant};

use muster_model::ErrorCode;
use muster_service::Backoff;

use crate::error::Error;
use crate::leader_channel::Next;

/// Used while members do not answer or know no leader. A dead leader is replaced within
/// milliseconds, a silent one within a second.
const ELECTION_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// How long and how often a call that fails for a passing reason is tried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The pause after the first answer that asks to try again later; doubles with each more. While no leader is found pauses
    /// are shorter.
    pub first: Duration,
    /// The longest pause.
    pub longest: Duration,
    /// After this long the last error is given back.
    pub give_up: Duration,
}

impl RetryPolicy {
    /// No retries.
    #[must_use]
    pub fn none() -> Self {
        Self { first: Duration::ZERO, longest: Duration::ZERO, give_up: Duration::ZERO }
    }
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            first: Duration::from_millis(50),
            longest: Duration::from_millis(400),
            give_up: Duration::from_secs(15),
        }
    }
}

/// What is called once when a call takes longer than `NOTICE_AFTER`, because it fails and is tried again.
pub type Notice = fn(&Error);

/// After this long somebody who waits should know for what.
const NOTICE_AFTER: Duration = Duration::from_secs(1);

/// The tries of one call.
#[derive(Debug)]
pub(crate) struct Tries {
    policy: RetryPolicy,
    notice: Option<Notice>,
    begin: Instant,
    /// Used after an answer that asks the client to retry later.
    busy_backoff: Backoff,
    election_backoff: Backoff,
    /// How many members can be asked one after the other, and how many of them are left until the next pause.
    members: usize,
    left: usize,
    /// The answer of a member that lost its leadership during the call: it may be done.
    undecided: Option<Error>,
}

impl Tries {
    /// `members`: how many the user named. One that is asked alone may name another one.
    pub(crate) fn new(policy: RetryPolicy, notice: Option<Notice>, members: usize) -> Self {
        let members = members.max(2);
        Self {
            policy,
            notice,
            begin: Instant::now(),
            busy_backoff: Backoff::new(policy.first, policy.longest),
            election_backoff: ELECTION_BACKOFF,
            members,
            left: members,
            undecided: None,
        }
    }

    /// What to tell after the last try. Only an answer that judges says more than that it may be done.
    pub(crate) fn verdict(self, last: Error) -> Error {
        if last.is_elsewhere() { self.undecided.unwrap_or(last) } else { last }
    }

    /// The pause before the next try; `None` when there should be none.
    pub(crate) fn after(&mut self, error: &Error, next: Next) -> Option<Duration> {
        if error.code() == Some(ErrorCode::OUTCOME_UNKNOWN) {
            self.undecided = Some(error.clone());
        }
        let is_over = self.begin.elapsed() >= self.policy.give_up;
        if is_over || !(next == Next::NamedLeader || error.is_transient()) {
            return None;
        }
        if self.begin.elapsed() >= NOTICE_AFTER
            && let Some(notice) = self.notice.take()
        {
            notice(error);
        }
        // Every member is asked once before a pause, and a leader that was named is one of them: members that name each other,
        // or one that is dead, are not asked without end.
        self.left = self.left.saturating_sub(1);
        if next != Next::SameMember && self.left > 0 {
            return Some(Duration::ZERO);
        }
        self.left = self.members;
        let backoff =
            if error.is_elsewhere() { &mut self.election_backoff } else { &mut self.busy_backoff };
        Some(backoff.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn refused(kind: Code) -> Error {
        Error::Refused { code: None, kind, message: String::new(), leader: None }
    }

    fn pauses(policy: RetryPolicy, error: &Error, next: Next, count: usize) -> Vec<u128> {
        let mut tries = Tries::new(policy, None, 3);
        let pauses = std::iter::from_fn(|| tries.after(error, next));
        pauses.take(count).map(|pause| pause.as_millis()).collect()
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        let pauses = |policy, kind| pauses(policy, &refused(kind), Next::SameMember, 5);
        let delays = pauses(RetryPolicy::default(), Code::Aborted);
        for (index, bound) in [50, 100, 200, 400, 400].into_iter().enumerate() {
            assert!((bound / 2..=bound).contains(&delays[index]), "{delays:?}");
        }
        assert!(pauses(RetryPolicy::default(), Code::NotFound).is_empty());
        assert!(pauses(RetryPolicy::none(), Code::Unavailable).is_empty());
    }

    #[test]
    fn every_member_is_asked_before_a_pause_and_pauses_stay_short_until_there_is_a_leader() {
        let unavailable = refused(Code::Unavailable);
        for next in [Next::OtherMember, Next::NamedLeader] {
            let pauses = pauses(RetryPolicy::default(), &unavailable, next, 30);
            let mut longest = 5;
            for round in pauses.chunks(3) {
                assert_eq!(round[..2], [0, 0], "{pauses:?}");
                assert!((longest / 2..=longest).contains(&round[2]), "{pauses:?}");
                longest = (longest * 2).min(100);
            }
        }
    }

    #[test]
    fn what_may_be_done_is_not_told_to_be_refused() {
        let undecided = Error::Refused {
            code: Some(ErrorCode::OUTCOME_UNKNOWN),
            kind: Code::Unavailable,
            message: String::new(),
            leader: None,
        };
        let verdict = |last| {
            let mut tries = Tries::new(RetryPolicy::default(), None, 3);
            tries.after(&undecided, Next::OtherMember);
            tries.after(&refused(Code::Unavailable), Next::OtherMember);
            tries.verdict(last)
        };
        assert_eq!(verdict(refused(Code::Unavailable)).code(), Some(ErrorCode::OUTCOME_UNKNOWN));
        assert_eq!(verdict(refused(Code::NotFound)).code(), None);
    }

    #[test]
    fn a_member_that_is_asked_alone_may_name_the_leader() {
        let mut tries = Tries::new(RetryPolicy::default(), None, 1);
        let pause = tries.after(&refused(Code::Unavailable), Next::NamedLeader);
        assert_eq!(pause, Some(Duration::ZERO));
    }
}
