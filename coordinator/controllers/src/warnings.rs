//! The warnings of jobs, for the experiments and pipeline runs that own them.

use muster_model::{EventId, JobId, JobPhase, Millis, Timestamp};
use muster_state::State;

/// The maximum number of warnings of an experiment or a run.
pub(crate) const MAX_WARNINGS: usize = 10;

/// The reasons of the events that call for an action. Failures and waits are in the owner's status
/// already, and the warnings about a manifest were shown when it was admitted.
const REASONS: [&str; 5] =
    ["AgentTooOld", "ClaimCopies", "MixedGpuModels", "PackagesDiffer", "Replica"];

/// Returns the warnings of a job without the names of their ranks. What replicas reported while a
/// generation ran is outdated after a restart, unless a later generation repeats it.
pub(crate) fn of_job(state: &State, id: JobId) -> impl Iterator<Item = (EventId, &str)> {
    let events = state.events_of(id).filter(|event| REASONS.contains(&&*event.reason.0));
    let failures = match state.status(id).map(|status| (status.phase, &status.failures[..])) {
        // The warnings of the last generation may explain why the job has failed.
        Some((JobPhase::Failed, [earlier @ .., _])) => earlier,
        Some((_, all)) => all,
        None => &[],
    };
    let current = events.filter(move |event| {
        event.rank.is_none() || !failures.iter().any(|it| is_during(event.last, it.at, it.lasted))
    });

    current.map(|event| match event.message.split_once(": ") {
        Some((_, text)) if event.rank.is_some() => (event.id, text),
        _ => (event.id, event.message.as_str()),
    })
}

/// Whether a generation was running at a time. Its preparation does not count.
fn is_during(time: Timestamp, end: Timestamp, lasted: Option<Millis>) -> bool {
    time <= end && lasted.is_some_and(|lasted| end.since(time) < lasted)
}

/// Adds a warning to a list, unless the list has it or is full.
pub(crate) fn add(warnings: &mut Vec<String>, warning: String) {
    if warnings.len() < MAX_WARNINGS && !warnings.contains(&warning) {
        warnings.push(warning);
    }
}
