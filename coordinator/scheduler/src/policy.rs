//! The constants of the scheduling policy. docs/reference/scheduling/policy.md explains them.

use muster_model::Millis;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

/// A job that has waited this long is overdue, and takes turns with the jobs of lighter users.
pub(crate) const OVERDUE_AFTER: Millis = Millis(4 * HOUR);

/// How many overdue jobs go first after one of them has been overtaken.
pub(crate) const OVERDUE_TURNS: u32 = 3;

/// Running jobs count toward their user's usage as if they ran for this much longer, so that users
/// alternate when many GPUs become free at once.
pub(crate) const USAGE_LOOKAHEAD: Millis = Millis(HOUR);

/// How long a job may be overtaken before resources stay idle for a start whose time is unknown. An
/// evicted gang keeps its nodes for as long.
pub(crate) const PATIENCE: Millis = Millis(5 * MINUTE);

/// A job without a time limit is expected to run as long again as it has run, and at least this
/// long.
pub(crate) const MIN_GUESSED_RUN_TIME: Millis = Millis(10 * MINUTE);

/// How long a job runs before it can be preempted, unless the owner sets another time.
pub(crate) const DEFAULT_MIN_RUN_TIME: Millis = Millis(10_000);

/// How long a preemptible job runs before it gives its turn to another preemptible job.
pub(crate) const TIME_SLICE: Millis = Millis(30 * MINUTE);

/// A preemptible job that has waited this long in all no longer gives its turn to new jobs.
pub(crate) const MAX_WAIT_FOR_TURNS: Millis = Millis(7 * 24 * HOUR);

/// What a victim is assumed to lose by stopping and starting, besides its unsaved work.
pub(crate) const RESTART_COST: Millis = Millis(MINUTE);
