//! Deletes a job: immediately if it has no live replicas, otherwise once they have all stopped.

use std::fmt::Display;

use muster_model::Reason;

use crate::command::{Accepted, DeleteJob};
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::Job;
use crate::table::Index;

pub(super) fn decide(draft: &mut Draft<'_>, delete: &DeleteJob) -> Result<Accepted, Reason> {
    let not_found = || Reason::JobNotFound { job: delete.key.clone() };
    let id = draft.base.job_id(&delete.key).ok_or_else(not_found)?;
    if delete.uid.as_ref().is_some_and(|uid| *uid != draft.expect_job(id).uid) {
        return Err(not_found());
    }
    check_unchanged(&delete.key, draft.base.job_version(id), delete.unchanged_since)?;

    // Nobody can remove a finalizer from an unreadable manifest.
    let job = draft.expect_job(id);
    if job.held && job.manifest().is_err() {
        draft.set_job(id, Some(Job { held: false, ..job.clone() }));
    }
    lifecycle::delete(draft, id, delete.grace);
    Ok(Accepted::Deleted(id))
}

/// Refuses the deletion if the resource has changed since the version that the caller read.
pub(super) fn check_unchanged(
    resource: &impl Display,
    version: Index,
    since: Option<Index>,
) -> Result<(), Reason> {
    match since.filter(|since| version > *since) {
        None => Ok(()),
        Some(since) => Err(Reason::StalePlan {
            reason: format!(
                "{resource} was changed concurrently (version {version}, expected {since}); read \
                 it again before you delete it"
            ),
        }),
    }
}
