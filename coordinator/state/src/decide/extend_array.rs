//! Starts further indexes of an array on the slots that the scheduler chose.

use muster_model::{GangPhase, Placement, Reason, RoleIndex, Wait};

use super::schedule::room::{Reusable, check_room};
use super::schedule::{current_gang, stale};
use crate::command::Accepted;
use crate::data::bind_data;
use crate::draft::Draft;
use crate::lifecycle;
use crate::record::Gang;

pub(super) fn decide(draft: &mut Draft<'_>, placement: &Placement) -> Result<Accepted, Reason> {
    let id = placement.job;
    let slots = &placement.slots;
    // The first start begins an attempt, and the same plan may go on with another flavor.
    let next_attempt = draft.gang(id).filter(|gang| gang.attempt == placement.attempt.next());
    let gang = next_attempt.map_or_else(|| current_gang(draft, id, placement.attempt), Ok)?.clone();
    let spec = &draft.expect_job(id).gang;
    let startable = draft.base.startable_indexes(id) as usize;
    if spec.scheduling.array.is_none() || !(1..=startable).contains(&slots.len()) {
        return Err(stale(format!("job {id} does not wait for {} slots", slots.len())));
    }
    if let Some(wait) = draft.base.blocker(id)
        && gang.phase == GangPhase::Waiting
    {
        return Err(stale(wait.to_string()));
    }
    if let Err(missing_refs) = lifecycle::next_contents(draft, id) {
        return Err(stale(Wait::MissingRefs { missing_refs }.to_string()));
    }
    let admission = placement.admission.clone();
    check_room(draft, spec, slots, &admission, Reusable::default())?;
    bind_data(draft, id, std::iter::repeat(RoleIndex(0)), slots)?;

    if let Some(earlier) = gang.admission.as_ref().filter(|earlier| **earlier != admission) {
        lifecycle::array::keep_admission(draft, id, earlier);
    }
    draft.set_gang(id, Some(Gang { admission: Some(admission), nomination: None, ..gang }));
    lifecycle::array::start(draft, id, slots);
    Ok(Accepted::Bound(id))
}
