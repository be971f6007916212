//! The mark that keeps a run from being deleted in bulk, and the note of its user.

use muster_model::run_summary::RunMark;
use muster_state::{Job, Owned, State};

/// The limit for a note, which every member holds in memory.
pub const MAX_NOTE_CHARS: usize = 1000;

/// Returns the mark and the note of a run.
pub fn of(state: &State, job: &Job) -> RunMark {
    let record = state.tables().provenances.get(&job.id);
    RunMark { is_marked: state.is_marked(job.id), note: record.and_then(|it| it.note.clone()) }
}

/// Says what deletes a job although it is marked, if anything does.
pub fn caveat(state: &State, job: &Job) -> Option<&'static str> {
    if !state.owners_of(&Owned::Job(job.id)).is_empty() {
        Some("it is still deleted with its owner")
    } else if job.deletes_itself() {
        Some("--rm still deletes it")
    } else if !state.can_keep_run(job) {
        Some("it is still deleted when another job replaces it")
    } else {
        None
    }
}
