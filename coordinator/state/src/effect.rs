//! Effects are hints that a component should re-read the state. Losing one is harmless, because
//! everything that it asks for can be computed from the state.

use std::collections::BTreeSet;

use muster_model::data::DataKind;
use muster_model::{GangPhase, JobId, JobKey, NodeId, ReplicaId, Uid};

use crate::change::{Change, Changes};
use crate::record::{Gang, Replica, TimerKey, TimerKind};
use crate::state::State;

/// A consequence of committed changes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The order of this replica may have changed; send it to the node.
    Order(NodeId, ReplicaId),
    /// The replica is no longer assigned to this node, which should clean it up.
    Clear(NodeId, ReplicaId),
    /// The job's API object has changed.
    JobChanged(JobId),
    /// The job is deleted, so its logs should be deleted too.
    JobGone(JobId, JobKey, Uid),
    /// The node or its free resources have changed.
    NodeChanged(NodeId),
    /// Members of the coordinator have changed.
    MembersChanged,
    /// The scheduler should run, because its input has changed.
    Plan,
}

/// Returns the effects of `changes`. `before` is the state that they are about to be applied to.
pub fn effects(before: &State, changes: &Changes) -> Vec<Effect> {
    let mut effects = BTreeSet::new();
    let mut moved_gangs = BTreeSet::new();
    // A job that enters or leaves the archive is deleted from one table, and then written to the
    // other.
    let mut gone = BTreeSet::new();
    for change in changes.iter() {
        match change {
            Change::Node(id, _) => {
                effects.insert(Effect::NodeChanged(*id));
                effects.insert(Effect::Plan);
            }
            Change::Data(key, _) if key.kind == DataKind::Claim => {
                effects.insert(Effect::Plan);
            }
            Change::Storage(..) => {
                effects.insert(Effect::Plan);
            }
            Change::Member(..) => {
                effects.insert(Effect::MembersChanged);
            }
            Change::Job(id, None) | Change::Archived(id, None) => {
                gone.insert(*id);
            }
            Change::Archived(id, Some(_)) => {
                gone.remove(id);
            }
            Change::Job(id, Some(_)) => {
                gone.remove(id);
                effects.insert(Effect::JobChanged(*id));
                effects.insert(Effect::Plan);
            }
            Change::Status(id, Some(_)) => {
                effects.insert(Effect::JobChanged(*id));
                // A dependency of the job may have been met.
                if before.is_pending(*id) {
                    effects.insert(Effect::Plan);
                }
            }
            Change::Gang(id, Some(gang)) => {
                effects.insert(Effect::JobChanged(*id));
                let orders = |record: &Gang| {
                    (record.phase, record.stop_grace, record.paused > 0, record.generation)
                };
                let moved = |old: &Gang| orders(old) != orders(gang);
                if before.gang(*id).is_none_or(moved) {
                    moved_gangs.insert(*id);
                    effects.insert(Effect::Plan);
                }
            }
            // The deleted gang may have blocked younger ones.
            Change::Gang(id, None)
                if before.gang(*id).is_some_and(|old| old.phase == GangPhase::Waiting) =>
            {
                effects.insert(Effect::Plan);
            }
            Change::Replica(id, new) => {
                add_replica_effects(before, *id, new.as_deref(), &mut effects);
            }
            Change::Training(id, Some(new))
                if before.training_order(*id)
                    != Some(crate::training::Training::order_of(Some(new))) =>
            {
                moved_gangs.insert(*id);
            }
            Change::Timer(TimerKey { job, kind: TimerKind::Deadline }, _)
                if before.signal_deadline(*job).is_some() =>
            {
                moved_gangs.insert(*job);
            }
            // A gang may be waiting for an object, such as a ConfigMap or a queue, or for room to
            // grow.
            Change::Object(..) | Change::Timer(TimerKey { kind: TimerKind::Resize, .. }, _) => {
                effects.insert(Effect::Plan);
            }
            _ => {}
        }
    }

    for job in gone.into_iter().filter_map(|id| before.job(id)) {
        effects.insert(Effect::JobGone(job.id, job.key.clone(), job.uid.clone()));
        // The job that has taken its name may have waited for it.
        if job.key.is_earlier_run() {
            effects.insert(Effect::Plan);
        }
    }

    // A gang's transition changes the orders of all its replicas, including those whose records are
    // unchanged.
    for job in moved_gangs {
        let replicas = before.replicas_of(job);
        effects.extend(replicas.map(|(id, replica)| Effect::Order(replica.node, id)));
    }

    effects.into_iter().collect()
}

fn add_replica_effects(
    before: &State,
    id: ReplicaId,
    new: Option<&Replica>,
    effects: &mut BTreeSet<Effect>,
) {
    let old = before.replica(id);
    if let Some(old) = old.filter(|old| new.is_none_or(|new| new.node != old.node)) {
        effects.insert(Effect::Clear(old.node, id));
    }
    if let Some(new) = new {
        effects.insert(Effect::Order(new.node, id));
    }
    // A node's API object includes its free resources.
    let held =
        |replica: Option<&Replica>| Some(replica.filter(|record| record.holds_resources)?.node);
    let old_node = held(old);
    let new_node = held(new);
    if old_node != new_node {
        effects.extend([old_node, new_node].into_iter().flatten().map(Effect::NodeChanged));
    }
    // An index that stops frees its slot soon, and one whose backoff ends needs a slot.
    let index_phase = |replica: Option<&Replica>| replica?.index_phase();
    if old_node.is_some() && old_node != new_node || index_phase(old) != index_phase(new) {
        effects.insert(Effect::Plan);
    }
}
