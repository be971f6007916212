//! Repair: a stopped gang keeps its healthy nodes and its survivors, and waits for the scheduler to
//! find slots for its other ranks.
//!
//! A gang under repair is in the phase `Backoff`, without a failure.

use muster_model::{GangPhase, JobId, Millis, NodeId, ResourceName, Resources, RoleSpec, Slot};

use super::{placement, set_gang_phase};
use crate::draft::Draft;
use crate::record::{Gang, Survivor, TimerKind};
use crate::training::{self, LocalCheckpoints};

/// The time after which a gang that the scheduler has not repaired tries its own nodes again.
const RETRY_INTERVAL: Millis = Millis(2000);

/// Makes a stopped gang wait for the scheduler.
pub(super) fn begin(draft: &mut Draft<'_>, job: JobId) {
    let gang = Gang { failure: None, ..draft.expect_gang(job).clone() };
    draft.set_gang(job, Some(gang));
    let until = draft.now.plus(RETRY_INTERVAL);
    draft.set_timer(job, TimerKind::Backoff, until);
    set_gang_phase(draft, job, GangPhase::Backoff { until });
}

/// Returns one element for each rank that a stopped gang wants for its next generation: the slot
/// that it keeps, if any. Returns `None` if the gang must be queued again, because a survivor has
/// to leave or because it could not resume on the nodes that it keeps.
pub(crate) fn kept_slots(draft: &Draft<'_>, job: JobId) -> Option<Vec<Option<Slot>>> {
    let slots = usable_slots(draft, job)?;
    if let Some(checkpoints) = LocalCheckpoints::of(draft, job) {
        let nodes = slots.iter().flatten().map(|slot| slot.node).collect();
        if checkpoints.would_be_left_behind(&nodes) {
            return None;
        }
    }
    Some(slots)
}

fn usable_slots(draft: &Draft<'_>, job: JobId) -> Option<Vec<Option<Slot>>> {
    let spec = &draft.expect_job(job).gang;
    let gang = draft.expect_gang(job);
    let given_up = gang.preemption.as_ref().map_or(&[][..], |preemption| &preemption.ranks[..]);
    let mut slots = Vec::new();
    for id in draft.replica_ids(job) {
        if given_up.binary_search(&id.rank).is_ok() {
            continue;
        }
        let replica = draft.replica(id)?;
        let is_paused = replica.survivor == Survivor::Paused;
        let stays = placement::may_stay(draft, id)
            && (is_paused
                || gang.health.leaving != Some(replica.node)
                    && !is_overcommitted(draft, replica.node, spec.role(replica.role)));
        if is_paused && !stays {
            return None;
        }
        slots.push(stays.then(|| replica.slot()));
    }

    let Some(elastic) = &spec.elastic else { return Some(slots) };
    let mut last_role = slots.split_off((*spec.sizes().start() - elastic.min) as usize);
    let kept = last_role.iter().flatten().count();
    let max_shrinkage = training::max_shrinkage(draft, job) as usize;
    let mut desired = (elastic.desired as usize).max(kept.saturating_sub(max_shrinkage));

    // Survivors cannot change their world size, and a victim must not take back what it gives up.
    if gang.paused > 0 || gang.preemption.is_some() {
        desired = desired.min(last_role.len()).max(elastic.min as usize);
    }

    let mut slots_left = desired;
    let mut gaps_left = desired.saturating_sub(kept);
    last_role.retain(|slot| {
        let left = if slot.is_some() { &mut slots_left } else { &mut gaps_left };
        let is_wanted = *left > 0;
        *left = left.saturating_sub(1);
        is_wanted
    });

    last_role.resize(desired, None);
    slots.append(&mut last_role);
    Some(slots)
}

/// Whether a node has more reserved than its capacity of a resource that the role needs, as after
/// the loss of a GPU.
pub(super) fn is_overcommitted(draft: &Draft<'_>, id: NodeId, role: &RoleSpec) -> bool {
    let reserved = draft.base.reserved(id);
    let capacity = |name| draft.node(id).map_or(0, |node| node.capacity.get(name));
    whole_request(role).iter().any(|(name, _)| capacity(name) < reserved.get(name))
}

/// Returns the request of a replica, in which a fraction of a GPU counts as a whole one.
pub(crate) fn whole_request(role: &RoleSpec) -> Resources {
    let mut request = role.pod.request();
    if role.gpu_share() > 0 {
        request.set(ResourceName::nvidia_gpu(), 1);
    }
    request
}
