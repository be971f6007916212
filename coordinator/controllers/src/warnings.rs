//! The warnings of jobs, for the experiments and pipeline runs that own them.

use muster_model::finding::FindingPhase;
use muster_model::{EventId, Generation, JobId, JobPhase, Millis, Timestamp};
use muster_state::{FailedGeneration, State};

/// The maximum number of warnings of an experiment or a run.
pub(crate) const MAX_WARNINGS: usize = 10;

/// The reasons of the events that call for an action. Failures and waits are in the owner's status
/// already, and the warnings about a manifest were shown when it was admitted.
const REASONS: [&str; 4] = ["ClaimCopies", "MixedGpuModels", "PackagesDiffer", "Replica"];

/// Returns the warnings of a job without the names of their ranks. What replicas reported while a
/// generation ran is outdated after a restart, unless a later generation repeats it.
pub(crate) fn of_job(state: &State, id: JobId) -> impl Iterator<Item = (EventId, &str)> {
    let findings = state.findings(id).filter(|shown| shown.phase == FindingPhase::Current);
    let reasons: Vec<&str> =
        findings.map(|shown| shown.finding.kind.as_str()).chain(REASONS).collect();
    let events = state.events_of(id).filter(move |event| reasons.contains(&&*event.reason.0));
    let failures = match state.status(id).zip(state.gang(id)) {
        Some((status, gang)) => outdated(&status.failures, status.phase, gang.generation),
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

/// Returns the failed generations whose warnings are outdated. Those of a failed job's last
/// generation may explain why it has failed. That generation is not in the list if something else,
/// such as the deadline, has ended it.
fn outdated(
    failures: &[FailedGeneration],
    phase: JobPhase,
    current: Generation,
) -> &[FailedGeneration] {
    match failures {
        [earlier @ .., last] if phase == JobPhase::Failed && last.generation == current => earlier,
        all => all,
    }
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

#[cfg(test)]
mod tests {
    use muster_model::Rank;

    use super::*;

    /// Returns the outdated generations of a job whose first two have failed.
    fn after_two_failures(phase: JobPhase, current: u32) -> Vec<u32> {
        let failures = [1, 2].map(|generation| FailedGeneration {
            generation: Generation(generation),
            rank: Rank(0),
            cause: "exited with code 1".to_owned(),
            message: None,
            exit_code: None,
            at: Timestamp(u64::from(generation) * 1000),
            lasted: Some(Millis(500)),
        });
        outdated(&failures, phase, Generation(current)).iter().map(|it| it.generation.0).collect()
    }

    #[test]
    fn a_failed_job_keeps_the_warnings_of_its_last_generation() {
        assert_eq!(after_two_failures(JobPhase::Failed, 2), [1]);
    }

    #[test]
    fn warnings_stay_outdated_when_a_restarted_job_reaches_its_deadline() {
        assert_eq!(after_two_failures(JobPhase::Running, 3), [1, 2]);
        assert_eq!(after_two_failures(JobPhase::Failed, 3), [1, 2]);
    }
}
