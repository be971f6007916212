//! Binds a waiting gang, or a gang under repair, to the slots that the scheduler chose.

use muster_model::{Content, GangPhase, JobId, JobPhase, Placement, Rank, Reason, RoleIndex, Wait};

use super::room::{Reusable, check_room};
use super::{check_under_repair, current_gang, stale};
use crate::command::Accepted;
use crate::data::bind_data;
use crate::draft::Draft;
use crate::lifecycle;
use crate::messages;
use crate::record::{Gang, Replica, Survivor, replica_id};
use crate::training::LocalCheckpoints;

pub(super) fn bind(draft: &mut Draft<'_>, placement: &Placement) -> Result<Accepted, Reason> {
    let id = placement.job;
    let slots = &placement.slots;
    let is_waiting = current_gang(draft, id, placement.attempt)?.phase == GangPhase::Waiting;
    let job = draft.expect_job(id);
    if !is_waiting || job.gang.scheduling.array.is_some() {
        return Err(stale(format!("the gang of job {id} does not wait for this placement")));
    }
    if let Some(wait) = draft.base.blocker(id) {
        return Err(stale(wait.to_string()));
    }
    let sizes = job.gang.sizes();
    let spec = job.gang.resized((slots.len() as u32).clamp(*sizes.start(), *sizes.end()));
    // With limited parallelism, some ranks may have succeeded already.
    let is_pending =
        |rank: &(Rank, RoleIndex, u32)| draft.replica(replica_id(id, rank.0)).is_none();
    let ranks: Vec<_> = spec.ranks().filter(is_pending).collect();
    let succeeded = spec.size() - ranks.len() as u32;
    let places = spec.places(succeeded);
    if slots.len() != places as usize {
        return Err(stale(format!("{} places for {places} ranks", slots.len())));
    }
    let has_local_checkpoints = LocalCheckpoints::of(draft, id).is_some();
    let reusable = Reusable { has_local_checkpoints, ..Reusable::default() };
    check_room(draft, &spec, slots, &placement.admission, reusable)?;
    let contents = contents(draft, id)?;
    bind_data(draft, id, ranks.iter().map(|(_, role, _)| *role), slots)?;

    let fence = lifecycle::next_attempt(draft, id, spec);
    for ((rank, role, _), slot) in ranks.into_iter().zip(slots) {
        draft.set_replica(replica_id(id, rank), Some(Replica::assigned(role, *slot, fence)));
    }
    let admission = Some(placement.admission.clone());
    let placed_at = Some(draft.now);
    let gang = Gang { admission, placed_at, ..draft.expect_gang(id).clone() };
    draft.set_gang(id, Some(gang));
    lifecycle::threads::fix(draft, id);
    lifecycle::set_job_phase(draft, id, JobPhase::Starting);
    messages::placed(draft, id, slots);
    lifecycle::prepare_generation(draft, id, contents);
    Ok(Accepted::Bound(id))
}

pub(super) fn rebind(draft: &mut Draft<'_>, placement: &Placement) -> Result<Accepted, Reason> {
    let id = placement.job;
    let slots = &placement.slots;
    check_under_repair(draft, id, placement.attempt)?;
    let spec = &draft.expect_job(id).gang;
    let max_size = lifecycle::kept_slots(draft, id).map_or(0, |kept| kept.len() as u32);
    let size = slots.len() as u32;
    if !(*spec.sizes().start()..=max_size).contains(&size) {
        return Err(stale(format!("the gang of job {id} cannot have {size} replicas")));
    }
    // With another size, the survivors are stopped first.
    let moves_survivor = |(rank, slot)| {
        let replica = draft.replica(replica_id(id, Rank(rank)));
        replica.is_some_and(|old| old.survivor == Survivor::Paused && old.slot() != slot)
    };
    if size == spec.size() && (0..).zip(slots.iter().copied()).any(moves_survivor) {
        return Err(stale(format!("a surviving replica of job {id} cannot change its node")));
    }
    let reusable = Reusable { repaired: Some(id), ..Reusable::default() };
    let spec = spec.resized(size);
    check_room(draft, &spec, slots, &placement.admission, reusable)?;
    let contents = contents(draft, id)?;
    bind_data(draft, id, spec.ranks().map(|(_, role, _)| role), slots)?;

    let admission = Some(placement.admission.clone());
    let gang = Gang { admission, ..draft.expect_gang(id).clone() };
    draft.set_gang(id, Some(gang));
    lifecycle::restart_on(draft, id, slots, contents);
    lifecycle::threads::fix(draft, id);
    Ok(Accepted::Bound(id))
}

fn contents(draft: &Draft<'_>, job: JobId) -> Result<Vec<Content>, Reason> {
    let contents = lifecycle::next_contents(draft, job);
    contents.map_err(|missing_refs| stale(Wait::MissingRefs { missing_refs }.to_string()))
}
