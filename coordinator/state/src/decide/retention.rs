//! Archives or deletes jobs and objects that ended long ago.

use muster_model::JobId;

use super::reconcile;
use crate::command::{Accepted, Expire};
use crate::draft::Draft;
use crate::owners::Owned;

/// The rest of the jobs is left for another command once this many records have changed, so that
/// the changes fit into an entry.
const MAX_RECORDS: usize = 10_000;

pub(super) fn archive(draft: &mut Draft<'_>, jobs: &[JobId]) -> Accepted {
    for job in jobs {
        if draft.size() < MAX_RECORDS {
            draft.archive_job(*job);
        }
    }
    Accepted::Done
}

pub(super) fn expire(draft: &mut Draft<'_>, expire: &Expire) -> Accepted {
    let base = draft.base;
    for target in &expire.targets {
        let version = match target {
            // A mark is no change of the job, and may be newer than the selection.
            Owned::Job(id) if base.is_marked(*id) => continue,
            Owned::Job(id) => base.job_version(*id),
            Owned::Object(key) => base.tables().objects.version(key).unwrap_or_default(),
        };
        if version <= expire.unchanged_since && draft.size() < MAX_RECORDS {
            reconcile::delete_all(draft, std::slice::from_ref(target));
        }
    }
    Accepted::Done
}
