//! The ledger equals the sum of the replicas' reservations.

use std::collections::BTreeMap;

use muster_model::{NodeId, Resources};

use super::{Violation, violated};
use crate::shared_gpus::SharedGpus;
use crate::state::State;

pub(super) fn check(state: &State) -> Result<(), Violation> {
    let mut sums: BTreeMap<NodeId, Resources> = BTreeMap::new();
    let mut shared: BTreeMap<NodeId, SharedGpus> = BTreeMap::new();
    for (id, replica) in
        state.tables().replicas.iter().filter(|(_, replica)| replica.holds_resources)
    {
        if let Some(job) = state.job(id.job) {
            let role = job.gang.role(replica.role);
            if replica.shared_gpu.is_some() != (role.gpu_share() > 0) {
                return violated("each fraction of a GPU has its GPU", format!("replica {id}"));
            }
            sums.entry(replica.node).or_default().add(&role.pod.request());
            shared.entry(replica.node).or_default().add(replica.shared_gpu, role.gpu_share());
        }
    }
    sums.retain(|_, sum| !sum.is_empty());
    shared.retain(|_, gpus| !gpus.is_empty());
    let indexes = state.indexes();
    if sums.iter().eq(indexes.reserved.iter()) && shared.iter().eq(indexes.shared_gpus.iter()) {
        return Ok(());
    }
    violated(
        "the ledger is the sum of the allocations",
        format!("ledger {:?} {:?}, sum {sums:?} {shared:?}", indexes.reserved, indexes.shared_gpus),
    )
}
