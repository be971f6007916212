//! What a job remembers of its generations that have failed.

use muster_model::{Cause, Exit, GangPhase, JobId, Millis};

use crate::draft::Draft;
use crate::level::Feature;
use crate::narrate;
use crate::record::{FailedGeneration, JobStatus};

/// How many are kept.
const KEPT: usize = 16;
/// A program that fails sooner has hardly done more than its imports.
const AT_START: Millis = Millis(20_000);
/// How many characters of a program's message go into sentences.
const HEADLINE: usize = 300;

/// What gloo and NCCL raise in the ranks that wait for a failed one. torch has no class for these.
const OF_A_PEER: [&str; 5] = [
    "Connection closed by peer",
    "Connection reset by peer",
    "Timed out waiting",
    "remote process exit",
    "collective operation timeout",
];

/// Whether a later error is the more likely cause: the earlier one only says that a peer is gone.
pub(crate) fn supersedes(later: &str, earlier: &str) -> bool {
    let is_of_a_peer = |error: &str| OF_A_PEER.iter().any(|words| error.contains(words));
    is_of_a_peer(earlier) && !is_of_a_peer(later)
}

/// The beginning of what a program said about its own failure, on one line.
pub(super) fn headline(exit: &Exit) -> Option<String> {
    let message = exit.message.as_ref().filter(|_| exit.status.cause() == Cause::Program)?;
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    Some(message.trim().chars().take(HEADLINE).map(printable).collect())
}

/// Notes the failure of the current generation.
pub(super) fn note(draft: &mut Draft<'_>, job: JobId) {
    let gang = draft.the_gang(job);
    let Some(failure) = gang.failure.as_ref().filter(|_| draft.supports(Feature::FailureHistory))
    else {
        return;
    };
    // The time that the other ranks took to stop is no part of the run.
    let at = if matches!(gang.phase, GangPhase::Stopping { .. }) { gang.since } else { draft.now };
    let first = narrate::blamed_fault(draft, job, failure);
    let mut status = draft.the_status(job).clone();
    if status.failures.len() == KEPT {
        status.failures.remove(0);
    }
    status.failures.push(FailedGeneration {
        generation: gang.generation,
        rank: first.and_then(|first| first.rank).unwrap_or(failure.rank),
        cause: narrate::blamed(draft, job, failure),
        // A program that has made steps is judged by them.
        message: failure
            .message
            .clone()
            .filter(|_| first.is_none_or(|first| first.fault.step.is_none())),
        at,
        lasted: gang.opened.map(|opened| at.since(opened)),
    });
    draft.set_status(job, Some(status));
}

/// Whether the program has failed with the same message soon after each of its last two starts.
pub(super) fn repeats_at_start(status: &JobStatus) -> bool {
    let [.., before, last] = &status.failures[..] else { return false };
    status.program_streak >= 2
        && last.message.is_some()
        && last.message == before.message
        && [before, last].iter().all(|one| one.lasted.is_some_and(|lasted| lasted < AT_START))
}
