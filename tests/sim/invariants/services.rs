//! Replicas of services never end by themselves, get no requests once they are told to stop, and do
//! not overlap with their successors where that is forbidden.

use muster_state::{Order, ServiceHealth};

use crate::history::History;
use crate::replica_sets::{EXCLUSIVE, RESOURCE, stage};
use crate::violation::{Violation, ensure};

pub(crate) fn hold(history: &History) -> Result<(), Violation> {
    let before = &history.before;
    let state = &history.state;
    let changed = state.services_changed_since(before);
    for (key, service) in state.objects_of(RESOURCE) {
        let replicas: Vec<_> = state.service_replicas(&service.uid).collect();
        for replica in &replicas {
            let id = replica.job.id;
            ensure(replica.health != ServiceHealth::Ended, "a service does not end", || {
                format!("job {id} of {key} is {:?}", state.status(id))
            })?;
            let order = state.ready_replica(id).and_then(|ready| state.order(ready.id));
            let order = order.map(|(_, ordered)| ordered.order);
            let runs = order.as_ref().is_none_or(|order| matches!(order, Order::Run(_)));
            ensure(runs, "a ready replica is meant to run", || format!("job {id} has {order:?}"))?;
            let earlier = before.service_replica(id).map(|earlier| earlier.health);
            let is_noticed = earlier == Some(replica.health) || changed.contains(&id);
            ensure(is_noticed, "a change of health is noticed", || {
                format!("job {id} went from {earlier:?} to {:?}", replica.health)
            })?;
        }

        let has_grown = replicas.iter().any(|replica| before.job(replica.job.id).is_none());
        let overlaps =
            key.name == EXCLUSIVE && has_grown && replicas.len() > stage(service).replicas as usize;
        ensure(!overlaps, "an exclusive replica stops before its successor is created", || {
            format!("{key} has {} replicas", replicas.len())
        })?;
    }

    Ok(())
}
