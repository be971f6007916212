//! Jobs that wait for their last replicas, after those that decide the success have succeeded.
//!
//! The leader measures whether these replicas are still at work. The state has no timer for that,
//! so that an outage of the coordinator never counts as idle time.

use muster_model::{Fence, GangPhase, JobId, Millis, NodeId, ReplicaId};

use crate::command::Accepted;
use crate::draft::Draft;
use crate::lifecycle::{self, StopCause};
use crate::state::State;

/// How long a job waits for replicas that show no sign of work.
pub const IDLE_LIMIT: Millis = Millis(600_000);

/// The replicas that a finishing gang waits for, with their nodes.
type Awaited = Vec<(ReplicaId, NodeId)>;

impl State {
    /// Returns each gang that is finishing, with the replicas that it waits for.
    pub fn finishing_gangs(&self) -> Vec<(JobId, Fence, Awaited)> {
        let gangs = self.tables().gangs.iter();
        let finishing = gangs.filter(|(_, gang)| gang.phase == GangPhase::Finishing);
        let with_replicas = finishing.filter_map(|(id, gang)| {
            let spec = &self.job(*id)?.gang;
            let awaited = self.live_replicas_of(*id).filter(|(_, it)| !spec.role(it.role).serves);
            Some((*id, gang.fence(), awaited.map(|(id, replica)| (id, replica.node)).collect()))
        });
        with_replicas.collect()
    }
}

/// Does nothing if the gang has moved on since it was measured.
pub(crate) fn stop_idle(draft: &mut Draft<'_>, job: JobId, fence: Fence) -> Accepted {
    if draft.gang(job).is_some_and(|it| it.phase == GangPhase::Finishing && it.fence() == fence) {
        lifecycle::succeed(draft, job, StopCause::Idle);
    }
    Accepted::Done
}
