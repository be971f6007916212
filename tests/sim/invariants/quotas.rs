//! No quota is exceeded: the live replicas of a queue fit into what it may borrow, and those of all
//! queues into the quota of their cohort.

use muster_model::ResourceName;
use muster_state::State;

use crate::queues::{BORROWING_LIMIT, NOMINAL_QUOTA, QUEUES};
use crate::violation::{Violation, ensure};

pub(crate) fn hold(state: &State) -> Result<(), Violation> {
    let used = QUEUES.map(|queue| gpus_of(state, queue));
    let is_within_limits = used.iter().all(|gpus| *gpus <= NOMINAL_QUOTA + BORROWING_LIMIT)
        && used.iter().sum::<u64>() <= NOMINAL_QUOTA * QUEUES.len() as u64;
    ensure(is_within_limits, "no quota is exceeded", || {
        format!("at {}, the queues {QUEUES:?} use {used:?} GPUs", state.applied())
    })
}

fn gpus_of(state: &State, queue: &str) -> u64 {
    let live = state.tables().replicas.iter().filter(|(_, replica)| !replica.phase.is_exited());
    let gpus = live.filter_map(|(id, replica)| {
        let admission = state.gang(id.job)?.admission_of(replica)?;
        admission.queue.as_ref().filter(|name| name.0 == queue)?;
        let request = state.job(id.job)?.gang.role(replica.role).pod.request();
        Some(request.get(&ResourceName::nvidia_gpu()))
    });
    gpus.sum()
}
