//! The allocations of the usage ledger equal what the replicas hold.

use std::collections::BTreeMap;

use muster_model::{JobId, UsageRate};

use super::{Violation, violated};
use crate::state::State;

#[derive(Debug, Default, PartialEq, Eq)]
struct Held {
    replicas: u32,
    rate: UsageRate,
}

pub(super) fn check(state: &State) -> Result<(), Violation> {
    let add = |sums: &mut BTreeMap<JobId, Held>, job: JobId, replicas: u32, rate: UsageRate| {
        let sum = sums.entry(job).or_default();
        *sum = Held { replicas: sum.replicas + replicas, rate: sum.rate.plus(rate) };
    };
    let mut held = BTreeMap::new();
    let mut counted = BTreeMap::new();
    let replicas = state.tables().replicas.iter();
    for (id, replica) in replicas.filter(|(_, replica)| replica.holds_resources) {
        if let Some(role) = state.job(id.job).map(|job| job.gang.role(replica.role)) {
            add(&mut held, id.job, 1, UsageRate::of(&role.pod.request(), role.gpu_share()));
        }
    }
    for (id, allocation) in state.tables().allocations.iter() {
        add(&mut counted, id.job, allocation.replicas, allocation.rate());
    }
    if held == counted {
        return Ok(());
    }
    violated("usage is counted for what is held", format!("held {held:?}, counted {counted:?}"))
}
