//! Stops the victims of a preemption and stores the preemptor's nomination. Nobody is stopped
//! unless the preemptor fits into its nominated slots once the victims have left.

use std::collections::BTreeMap;

use muster_model::{GangPhase, JobId, Nomination, Rank, Reason, Victim, Wait, seeded_bug};

use super::room::{Reusable, check_room};
use super::{current_gang, stale};
use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle;
use crate::messages;
use crate::record::Gang;
use crate::training::LocalCheckpoints;

pub(super) fn decide(
    draft: &mut Draft<'_>,
    job: JobId,
    victims: &[Victim],
    nomination: &Nomination,
) -> Result<Accepted, Reason> {
    let victims = check_victims(draft, job, victims)?;
    check_preemptor(draft, job, &victims, nomination)?;
    for victim in victims.values() {
        lifecycle::preempt(draft, victim, job);
    }
    if !victims.is_empty() {
        messages::preempting(draft, job, victims.len());
    }
    if !seeded_bug("forget_nomination") {
        let nomination = Some(Box::new(nomination.clone()));
        let gang = Gang { nomination, ..draft.expect_gang(job).clone() };
        draft.set_gang(job, Some(gang));
    }
    Ok(Accepted::Done)
}

/// Returns the victims by job, with sorted ranks.
fn check_victims(
    draft: &Draft<'_>,
    preemptor: JobId,
    victims: &[Victim],
) -> Result<BTreeMap<JobId, Victim>, Reason> {
    let mut by_job: BTreeMap<JobId, Victim> = BTreeMap::new();
    for victim in victims {
        let job = victim.job;
        if !current_gang(draft, job, victim.attempt)?.phase.is_placed() || job == preemptor {
            return Err(stale(format!("job {job} has nothing to give up")));
        }
        let spec = &draft.expect_job(job).gang;
        let is_optional = |rank: &Rank| {
            spec.place(*rank).is_some_and(|(role, _)| spec.elastic_of(role).is_some())
        };
        if spec.scheduling.array.is_none() && !victim.ranks.iter().all(is_optional) {
            return Err(stale(format!("job {job} cannot give up single replicas")));
        }
        let merged = by_job.entry(job).or_insert_with(|| victim.clone());
        merged.ranks = lifecycle::merge_given_up(&merged.ranks, &victim.ranks);
    }
    Ok(by_job)
}

fn check_preemptor(
    draft: &Draft<'_>,
    job: JobId,
    victims: &BTreeMap<JobId, Victim>,
    nomination: &Nomination,
) -> Result<(), Reason> {
    let gang = draft.expect_gang(job);
    let spec = &draft.expect_job(job).gang;
    let is_array = spec.scheduling.array.is_some();
    let is_waiting = match gang.phase {
        GangPhase::Waiting => draft.base.blocker(job).is_none(),
        GangPhase::Running => is_array,
        _ => gang.is_under_repair(),
    };
    let size = nomination.slots.len() as u32;
    let min_size = if spec.parallelism.is_some() || is_array { 1 } else { *spec.sizes().start() };
    if !is_waiting || !(min_size..=spec.size().max(*spec.sizes().end())).contains(&size) {
        return Err(stale(format!("job {job} does not wait for {size} slots")));
    }
    if let Err(missing_refs) = lifecycle::next_contents(draft, job) {
        return Err(stale(Wait::MissingRefs { missing_refs }.to_string()));
    }
    let reusable = Reusable {
        repaired: gang.is_under_repair().then_some(job),
        victims: Some(victims),
        has_local_checkpoints: LocalCheckpoints::of(draft, job).is_some(),
    };
    check_room(draft, &spec.resized(size), &nomination.slots, &nomination.admission, reusable)
}
