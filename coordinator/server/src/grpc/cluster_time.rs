//! Resets cluster time to the leader's clock.

use muster_apiserver::status_of;
use muster_driver::{Clock, Driver};
use muster_model::GangPhase;
use muster_proto::v1 as wire;
use muster_state::{Body, State};
use tonic::Status;
use tracing::warn;

pub(super) async fn reset(
    driver: &Driver,
    request: wire::ResetTimeRequest,
) -> Result<wire::ResetTimeReply, Status> {
    // On any member but the leader, this read fails with a redirect.
    let running =
        driver.read_linearizable(running_jobs).await.map_err(|error| status_of(&error))?;
    let Some(moved_ms) = Clock.large_offset() else {
        return Ok(wire::ResetTimeReply { moved_ms: 0 });
    };

    if running > 0 && !request.force {
        let effect = if moved_ms > 0 {
            "would count towards their time limits and usage"
        } else {
            "would be subtracted from their run time and usage"
        };
        return Err(Status::failed_precondition(format!(
            "jobs are running ({running}), and the step {effect}; suspend them first, or add \
             --force"
        )));
    }

    driver.submit(None, Body::SetTime(Clock.wall())).await.map_err(|error| status_of(&error))?;
    warn!(seconds = moved_ms / 1000, "an admin has moved cluster time to this machine's clock");
    Ok(wire::ResetTimeReply { moved_ms })
}

fn running_jobs(state: &State) -> usize {
    let gangs = state.tables().gangs.iter();
    gangs
        .filter(|(_, gang)| !matches!(gang.phase, GangPhase::Waiting | GangPhase::Released))
        .count()
}
