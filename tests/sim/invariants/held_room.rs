//! The room that a preemption frees is held for the preemptor: its nomination is stored, and no job
//! of the same queue with a lower priority takes that room.

use muster_model::{GangPhase, JobId, NodeId, Nomination, Resources};
use muster_state::{Change, Changes, Gang, State};

use crate::history::History;
use crate::violation::{Violation, ensure};

const INVARIANT: &str = "freed room is held for the preemptor";

pub(crate) fn holds(history: &History, changes: &Changes) -> Result<(), Violation> {
    let before = &history.before;
    let after = &history.state;
    // A job that has changed, or that was placed in the same entry, has lost its nomination.
    let is_unchanged = |job: JobId| {
        let waits = |state: &State| {
            state.gang(job).filter(|gang| gang.phase == GangPhase::Waiting).map(|gang| gang.since)
        };
        waits(after).is_some() && waits(before) == waits(after) && before.job(job) == after.job(job)
    };

    for change in changes.iter() {
        if let Change::Event((job, _), Some(event)) = change
            && event.reason == "Preempting".into()
            && is_unchanged(*job)
        {
            let is_nominated = after.gang(*job).is_some_and(|gang| gang.nomination.is_some());
            ensure(is_nominated, INVARIANT, || format!("job {job} has no nomination"))?;
        }
    }

    for (job, gang) in after.tables().gangs.iter() {
        let Some(nomination) = gang.nomination.as_deref() else { continue };
        let node = nomination.slots[0].node;
        // With several nodes, one of them may have no session, which makes the others useless.
        let is_held = before.gang(*job).is_some_and(|old| old.nomination == gang.nomination)
            && nomination.slots.iter().all(|slot| slot.node == node);

        // A nomination also lapses if its quota is taken, or if it overlaps with another one.
        let nominees = before.tables().gangs.iter().filter(|(_, gang)| gang.nomination.is_some());
        let has_quota = nomination.admission.queue.is_none() || after.tables().nodes.len() == 1;
        let is_held = is_held && has_quota && nominees.count() == 1;
        if is_held && fits(before, *job, nomination, node) && !fits(after, *job, nomination, node) {
            let is_new = |other: &JobId| {
                let attempt = |state: &State| state.gang(*other).map(|gang| gang.attempt);
                attempt(before) != attempt(after)
            };
            let newcomers: Vec<_> =
                after.replicas_on(node).map(|id| id.job).filter(is_new).collect();
            let is_behind = |other: &Gang| {
                other.admission.as_ref().is_some_and(|admission| {
                    admission.queue == nomination.admission.queue
                        && admission.priority < nomination.admission.priority
                })
            };
            let only_behind = !newcomers.is_empty()
                && newcomers.iter().all(|other| after.gang(*other).is_some_and(is_behind));
            ensure(!only_behind, INVARIANT, || format!("job {job} has lost its room on {node}"))?;
        }
    }

    Ok(())
}

/// Whether a nomination fits into a node once the gangs that are stopping have left it.
fn fits(state: &State, job: JobId, nomination: &Nomination, node: NodeId) -> bool {
    let (Some(record), Some(node_record)) = (state.job(job), state.node(node)) else {
        return false;
    };
    let mut needed = Resources::new();
    for (_, role, _) in
        record.gang.resized(nomination.slots.len() as u32).ranks().take(nomination.slots.len())
    {
        needed.add(&record.gang.role(role).pod.request());
    }
    let others = state.tables().jobs.iter().filter_map(|(id, _)| state.job_view(*id));
    for other in others.filter(|other| other.id != job) {
        let staying = other.placed.iter().filter(|replica| !replica.is_releasing);
        for replica in staying.filter(|replica| replica.slot.node == node) {
            needed.add(&other.roles[replica.role.0].request);
        }
    }
    node_record.capacity.covers(&needed)
}
