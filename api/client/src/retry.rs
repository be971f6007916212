//! The retry policy, and the retry state of a call.

use std::time::{Duration, Instant};

use muster_model::ErrorCode;
use muster_service::Backoff;

use crate::error::Error;
use crate::leader_channel::NextTarget;

/// Used while members do not answer or know no leader. A dead leader is replaced within
/// milliseconds, a silent one within a second.
const ELECTION_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(5), Duration::from_millis(100));

/// How long a call may outlast a shorter timeout to try each member once.
const FIRST_ROUND_TIMEOUT: Duration = Duration::from_secs(15);

/// How often and for how long a call is retried after transient errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The delay after the first reply that asks to retry later. It doubles with each such reply.
    /// Shorter delays apply while there is no leader.
    pub initial_delay: Duration,
    /// The upper bound of the delay.
    pub max_delay: Duration,
    /// The time after which the last error is returned. Unless it is zero, members that have not
    /// been tried still get one attempt during the first 15 seconds.
    pub timeout: Duration,
}

impl RetryPolicy {
    /// No retries.
    pub fn none() -> Self {
        Self { initial_delay: Duration::ZERO, max_delay: Duration::ZERO, timeout: Duration::ZERO }
    }
}

impl Default for RetryPolicy {
    fn default() -> Self {
        Self {
            initial_delay: Duration::from_millis(50),
            max_delay: Duration::from_millis(400),
            timeout: Duration::from_secs(15),
        }
    }
}

/// A callback that is invoked once when a call is still being retried after `RETRY_CALLBACK_DELAY`.
pub type RetryCallback = fn(&Error);

/// How long retries stay silent before the user is told what the client is waiting for.
const RETRY_CALLBACK_DELAY: Duration = Duration::from_secs(1);

/// The retry state of one call.
#[derive(Debug)]
pub(crate) struct RetryState {
    policy: RetryPolicy,
    on_retry: Option<RetryCallback>,
    started_at: Instant,
    /// Used after an answer that asks the client to retry later.
    busy_backoff: Backoff,
    election_backoff: Backoff,
    /// The number of attempts in one round over the members. `attempts_left` counts down to the
    /// next delay.
    members: usize,
    attempts_left: usize,
    is_first_round: bool,
    /// The error of a member that lost leadership during the call, which may therefore have
    /// been applied.
    unknown_outcome: Option<Error>,
}

impl RetryState {
    /// `members` is the number of configured members. A round has at least two attempts, because a
    /// single member may redirect.
    pub(crate) fn new(
        policy: RetryPolicy,
        on_retry: Option<RetryCallback>,
        members: usize,
    ) -> Self {
        let members = members.max(2);
        Self {
            policy,
            on_retry,
            started_at: Instant::now(),
            busy_backoff: Backoff::new(policy.initial_delay, policy.max_delay),
            election_backoff: ELECTION_BACKOFF,
            members,
            attempts_left: members,
            is_first_round: true,
            unknown_outcome: None,
        }
    }

    /// Returns the error to report after the last attempt. An earlier unknown outcome takes
    /// precedence unless the last error is a definite answer.
    pub(crate) fn final_error(self, last: Error) -> Error {
        if last.is_member_unavailable() { self.unknown_outcome.unwrap_or(last) } else { last }
    }

    /// Returns the delay before the next attempt, or `None` to give up.
    pub(crate) fn next_delay(&mut self, error: &Error, next: NextTarget) -> Option<Duration> {
        if error.code() == Some(ErrorCode::OUTCOME_UNKNOWN) {
            self.unknown_outcome = Some(error.clone());
        }
        // One silent member can use up a short timeout, so the others still get their turn.
        let has_untried_member = self.is_first_round
            && self.attempts_left > 1
            && next == NextTarget::OtherMember
            && !self.policy.timeout.is_zero()
            && self.started_at.elapsed() < FIRST_ROUND_TIMEOUT;
        let is_expired = self.started_at.elapsed() >= self.policy.timeout && !has_untried_member;
        if is_expired || !(next == NextTarget::NamedLeader || error.is_transient()) {
            return None;
        }
        if self.started_at.elapsed() >= RETRY_CALLBACK_DELAY
            && let Some(on_retry) = self.on_retry.take()
        {
            on_retry(error);
        }
        // Try each member once, then back off. Redirects count as attempts, so that members that
        // name each other, or a dead leader, do not cause a busy loop.
        self.attempts_left = self.attempts_left.saturating_sub(1);
        if next != NextTarget::SameMember && self.attempts_left > 0 {
            return Some(Duration::ZERO);
        }
        self.attempts_left = self.members;
        self.is_first_round = false;
        let backoff = if error.is_member_unavailable() {
            &mut self.election_backoff
        } else {
            &mut self.busy_backoff
        };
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

    fn pauses(policy: RetryPolicy, error: &Error, next: NextTarget, count: usize) -> Vec<u128> {
        let mut retries = RetryState::new(policy, None, 3);
        let pauses = std::iter::from_fn(|| retries.next_delay(error, next));
        pauses.take(count).map(|pause| pause.as_millis()).collect()
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        let pauses = |policy, kind| pauses(policy, &refused(kind), NextTarget::SameMember, 5);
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
        for next in [NextTarget::OtherMember, NextTarget::NamedLeader] {
            let pauses = pauses(RetryPolicy::default(), &unavailable, next, 30);
            let mut bound = 5;
            for round in pauses.chunks(3) {
                assert_eq!(round[..2], [0, 0], "{pauses:?}");
                assert!((bound / 2..=bound).contains(&round[2]), "{pauses:?}");
                bound = (bound * 2).min(100);
            }
        }
    }

    #[test]
    fn a_silent_member_does_not_use_up_the_turns_of_the_others() {
        let unavailable = refused(Code::Unavailable);
        let policy = RetryPolicy { timeout: Duration::from_secs(2), ..RetryPolicy::default() };
        let mut retries = RetryState::new(policy, None, 3);
        retries.started_at -= policy.timeout;
        let delays =
            std::iter::from_fn(|| retries.next_delay(&unavailable, NextTarget::OtherMember));
        assert_eq!(delays.take(5).count(), 2);

        assert!(pauses(RetryPolicy::none(), &unavailable, NextTarget::OtherMember, 5).is_empty());

        let mut retries = RetryState::new(RetryPolicy::default(), None, 3);
        retries.started_at -= RetryPolicy::default().timeout;
        assert_eq!(retries.next_delay(&unavailable, NextTarget::OtherMember), None);
    }

    #[test]
    fn what_may_be_done_is_not_told_to_be_refused() {
        let unknown_outcome = Error::Refused {
            code: Some(ErrorCode::OUTCOME_UNKNOWN),
            kind: Code::Unavailable,
            message: String::new(),
            leader: None,
        };
        let final_error = |last| {
            let mut retries = RetryState::new(RetryPolicy::default(), None, 3);
            retries.next_delay(&unknown_outcome, NextTarget::OtherMember);
            retries.next_delay(&refused(Code::Unavailable), NextTarget::OtherMember);
            retries.final_error(last)
        };
        assert_eq!(
            final_error(refused(Code::Unavailable)).code(),
            Some(ErrorCode::OUTCOME_UNKNOWN)
        );
        assert_eq!(final_error(refused(Code::NotFound)).code(), None);
    }

    #[test]
    fn a_member_that_is_asked_alone_may_name_the_leader() {
        let mut retries = RetryState::new(RetryPolicy::default(), None, 1);
        let pause = retries.next_delay(&refused(Code::Unavailable), NextTarget::NamedLeader);
        assert_eq!(pause, Some(Duration::ZERO));
    }
}
