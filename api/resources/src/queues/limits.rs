//! The limits for jobs and users, which Kueue's schema has no fields for.

use muster_model::annotations::{
    DEFAULT_RUN_TIME, MAX_GPUS_PER_USER, MAX_RUN_TIME, MAX_RUNNING_JOBS_PER_USER,
    MAX_WAITING_JOBS_PER_USER, duration,
};
use muster_model::queues::Limits;

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Reads the limits of a ClusterQueue from its annotations. Unusable values are reported with the
/// other annotations.
pub(super) fn of_queue(queue: &JsonCursor<'_>, findings: &mut Findings) -> Limits {
    let annotations = queue.field("metadata").field("annotations");
    let text = |key: &str| annotations.field(key).text().map(str::trim);
    let count = |key: &str| text(key)?.parse().ok().filter(|count| *count > 0);
    let limits = Limits {
        default_run_time: text(DEFAULT_RUN_TIME).and_then(duration),
        max_run_time: text(MAX_RUN_TIME).and_then(duration),
        gpus_per_user: count(MAX_GPUS_PER_USER),
        running_jobs_per_user: count(MAX_RUNNING_JOBS_PER_USER),
        waiting_jobs_per_user: count(MAX_WAITING_JOBS_PER_USER),
    };
    check_default(&limits, &annotations.field(DEFAULT_RUN_TIME), findings);
    limits
}

/// Refuses a default run time above the maximum. `field` sets the default.
pub(super) fn check_default(limits: &Limits, field: &JsonCursor<'_>, findings: &mut Findings) {
    if limits.default_run_time.zip(limits.max_run_time).is_some_and(|(default, max)| default > max)
    {
        let given = field.text().unwrap_or_default();
        findings.invalid(field.path(), given, "must be at most the maximum run time");
    }
}
