//! Cancels indexes of an array. The others go on.

use muster_model::{RankSet, Reason};

use super::check_unfinished;
use super::schedule::stale;
use crate::command::{Accepted, CancelIndexes};
use crate::draft::Draft;
use crate::lifecycle;

pub(super) fn decide(draft: &mut Draft<'_>, cancel: &CancelIndexes) -> Result<Accepted, Reason> {
    let id = cancel.job;
    check_unfinished(draft, id)?;

    let spec = &draft.expect_job(id).gang;
    let unknown = cancel.ranks.difference(&RankSet::from(0..spec.size()));
    if spec.scheduling.array.is_none() || !unknown.is_empty() {
        return Err(stale(format!("job {id} does not have these indexes")));
    }

    lifecycle::array::cancel(draft, id, &cancel.ranks, cancel.grace);
    lifecycle::settle(draft, id);
    Ok(Accepted::Done)
}
