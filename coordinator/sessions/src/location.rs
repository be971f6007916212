//! Locates a running replica, in order to reach a program or a port in it.

use muster_model::{ExitStatus, Fence, NodeId, ReplicaId, ReplicaPhase};
use muster_state::State;

/// A replica that runs on a node.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaLocation {
    pub node: NodeId,
    pub id: ReplicaId,
    /// The placement and generation that run there.
    pub fence: Fence,
}

/// Why a replica cannot be reached.
#[derive(Debug, thiserror::Error)]
pub enum NotRunning {
    #[error("replica {replica} does not run yet; `muster explain` says why")]
    NotStarted { replica: String },
    #[error("replica {replica} has ended: {status}")]
    Ended { replica: String, status: ExitStatus },
}

/// Returns where a replica runs.
///
/// # Errors
/// If it has not started, or has ended.
pub fn locate_running(state: &State, id: ReplicaId) -> Result<ReplicaLocation, NotRunning> {
    let name = state.job(id.job).map(|job| {
        if job.gang.is_own_replica() {
            job.key.name.to_string()
        } else {
            job.gang.rank_name(id.rank)
        }
    });
    let name = name.unwrap_or_default();
    let Some(replica) = state.replica(id) else {
        return Err(NotRunning::NotStarted { replica: name });
    };
    match &replica.phase {
        ReplicaPhase::Running { .. } => {
            Ok(ReplicaLocation { node: replica.node, id, fence: replica.fence })
        }
        ReplicaPhase::Exited { exit, .. } => {
            Err(NotRunning::Ended { replica: name, status: exit.status.clone() })
        }
        ReplicaPhase::Assigned | ReplicaPhase::Ready { .. } => {
            Err(NotRunning::NotStarted { replica: name })
        }
    }
}
