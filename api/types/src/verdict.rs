//! The rules for the end of a generation: which rank is blamed, whether the gang may restart, and
//! whether its job has succeeded. The coordinator and the Kubernetes operator both apply them.

use serde::{Deserialize, Serialize};

use crate::exit::{Cause, ExitStatus};
use crate::gang::{GangSpec, SuccessRule};
use crate::ids::Rank;
use crate::names::JobKind;
use crate::origin::JobOrigin;
use crate::time::Millis;

/// A failure within this time counts as a startup failure: the program has done little more than
/// its imports.
const STARTUP_WINDOW: Millis = Millis(20_000);

/// Errors that gloo and NCCL raise in ranks that wait for a failed peer. torch has no exception
/// class for these.
const PEER_LOSS_ERRORS: [&str; 5] = [
    "Connection closed by peer",
    "Connection reset by peer",
    "Timed out waiting",
    "remote process exit",
    "collective operation timeout",
];

/// Whether a later error is the more likely cause, because the earlier one only reports a lost
/// peer.
pub fn supersedes(later: &str, earlier: &str) -> bool {
    let is_peer_loss =
        |error: &str| PEER_LOSS_ERRORS.iter().any(|fragment| error.contains(fragment));
    is_peer_loss(earlier) && !is_peer_loss(later)
}

/// Why a generation ended before its job did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The blamed rank: the first that failed, unless it only reacted to the failure of a later
    /// one.
    pub rank: Rank,
    /// The blamed rank's exit status.
    pub status: ExitStatus,
    /// How many ranks failed by themselves, the blamed one included.
    pub count: u32,
    /// The start of the blamed rank's termination message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

impl Failure {
    /// Combines this failure with the `earlier` ones of its generation. The first rank that failed
    /// is blamed, unless it only reacted to a later one: its error reports a lost peer, or the
    /// later rank was lost or killed externally.
    #[must_use]
    pub fn after(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        let count = earlier.count + self.count;
        let may_be_secondary =
            earlier.status.cause() == Cause::Program && !earlier.status.is_permanent();
        let reports_peer_loss = earlier.message.as_ref().is_some_and(|earlier| {
            supersedes(self.message.as_deref().unwrap_or_default(), earlier)
        });
        let is_cause =
            may_be_secondary && (reports_peer_loss || self.status.cause() == Cause::Infrastructure);
        Self { count, ..if is_cause { self } else { earlier } }
    }
}

/// Whether two generations failed with the same message, each soon after its start.
pub fn repeats_at_startup(
    before: Option<&str>,
    last: Option<&str>,
    lasted: [Option<Millis>; 2],
) -> bool {
    last.is_some()
        && last == before
        && lasted.iter().all(|lasted| lasted.is_some_and(|lasted| lasted < STARTUP_WINDOW))
}

/// How many generations in a row have failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Streaks {
    /// For any cause.
    pub any: u32,
    /// Because of the program.
    pub program: u32,
}

impl Streaks {
    /// Counts one more failure. A generation that `was_stable` starts new streaks.
    #[must_use]
    pub fn after(self, cause: Cause, was_stable: bool) -> Self {
        let before = if was_stable { Self::default() } else { self };
        Self {
            any: before.any.saturating_add(1),
            program: before.program.saturating_add((cause == Cause::Program).into()),
        }
    }
}

/// The failures of a job, including the one that is being judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartHistory {
    /// How often the gang has been restarted after a failure.
    pub restarts: u32,
    /// See [`Streaks::program`].
    pub program_streak: u32,
    /// See [`repeats_at_startup`].
    pub repeats_at_startup: bool,
}

/// The limit that keeps a gang from restarting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReachedLimit {
    /// The job's `backoffLimit`, with its value.
    BackoffLimit(u32),
    /// The program has failed in the same way soon after each of its last two starts.
    RepeatedAtStartup,
    /// The program has failed this many times in a row.
    ConsecutiveFailures(u32),
}

impl ReachedLimit {
    /// The clause that follows the description of the failure of a job of this kind.
    pub fn describe(self, origin: JobOrigin, kind: &str) -> String {
        let field = match kind {
            "TrainJob" => "failurePolicy.maxRestarts in the runtime",
            JobKind::RAY => "backoffLimit",
            _ => "runPolicy.backoffLimit",
        };
        let setting = origin.choose("backoffLimit", "--max-restarts");
        match self {
            Self::BackoffLimit(0) => origin
                .choose("no restarts are allowed (backoffLimit: 0)", "--max-restarts is 0")
                .to_owned(),
            Self::BackoffLimit(1) => {
                format!("the gang was restarted once, as often as {setting} allows")
            }
            Self::BackoffLimit(limit) => {
                format!("the gang was restarted {limit} times, as often as {setting} allows")
            }
            Self::RepeatedAtStartup => {
                "it is not started again, because the previous start failed the same way".to_owned()
            }
            Self::ConsecutiveFailures(streak) => format!(
                "the program has failed {streak} times in a row. Set {} to allow more",
                origin.choose(field, "--max-restarts")
            ),
        }
    }
}

/// How often and how soon gangs are restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartLimits {
    /// The number of consecutive program failures that are retried if there is no `backoffLimit`.
    /// Infrastructure failures are then retried without limit.
    pub program_restarts: u32,
    /// A generation that runs this long resets the count of consecutive failures.
    pub stable_after: Millis,
    /// The delay before the second consecutive restart; the first has none. It doubles with each
    /// further restart.
    pub backoff_base: Millis,
    /// The longest delay before a restart.
    pub backoff_cap: Millis,
}

impl Default for RestartLimits {
    fn default() -> Self {
        Self {
            program_restarts: 3,
            stable_after: Millis::from_secs(600),
            backoff_base: Millis::from_secs(1),
            backoff_cap: Millis::from_secs(60),
        }
    }
}

impl RestartLimits {
    /// Returns the limit that forbids another restart, if any.
    pub fn reached(
        &self,
        backoff_limit: Option<u32>,
        history: RestartHistory,
    ) -> Option<ReachedLimit> {
        let streak = history.program_streak;
        match backoff_limit {
            Some(limit) if history.restarts >= limit => Some(ReachedLimit::BackoffLimit(limit)),
            None if streak >= 2 && history.repeats_at_startup => {
                Some(ReachedLimit::RepeatedAtStartup)
            }
            None if streak > self.program_restarts => {
                Some(ReachedLimit::ConsecutiveFailures(streak))
            }
            _ => None,
        }
    }

    /// The delay before the restart that follows the `streak`-th failure in a row.
    pub fn backoff(&self, streak: u32) -> Millis {
        match streak {
            0 | 1 => Millis(0),
            streak => {
                let doubled = self.backoff_base.0.checked_shl(streak - 2).unwrap_or(u64::MAX);
                // A shift can silently lose bits. After 20 doublings the delay has reached the cap
                // anyway.
                let doubled = if streak > 22 { u64::MAX } else { doubled };
                Millis(doubled.min(self.backoff_cap.0))
            }
        }
    }
}

impl GangSpec {
    /// Whether the job has succeeded, when `succeeded` replicas of its deciding role have.
    pub fn has_succeeded(&self, succeeded: u32, is_success: impl Fn(Rank) -> bool) -> bool {
        match self.success {
            _ if self.is_service() => false,
            SuccessRule::All(role) => succeeded == self.role(role).replicas,
            SuccessRule::Any(_) => succeeded > 0,
            SuccessRule::First(role) => {
                let first = self.ranks().find(|(_, rank_role, _)| *rank_role == role);
                first.is_some_and(|(rank, ..)| is_success(rank))
            }
            SuccessRule::AllRanks => self.ranks().all(|(rank, ..)| is_success(rank)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_the_cap() {
        let limits = RestartLimits::default();
        let delays: Vec<u64> =
            [1, 2, 3, 4, 7, 8, 9, 60, u32::MAX].map(|streak| limits.backoff(streak).0).into();
        assert_eq!(delays, [0, 1000, 2000, 4000, 32_000, 60_000, 60_000, 60_000, 60_000]);
    }
}
