//! Compares the state with what an agent has seen, which may be later.

use muster_apiserver::status_of;
use muster_driver::Driver;
use muster_proto::v1 as wire;
use muster_state::{Body, State};
use tonic::Status;

/// Rejects an agent that has worked for a restored cluster, if this is the one it replaced.
pub(crate) async fn check_epoch(driver: &Driver, hello: &wire::Hello) -> Result<(), Status> {
    let Some(known @ 1..) = hello.epoch else { return Ok(()) };
    let own = driver.read_linearizable(State::epoch).await;
    if known <= own.map_err(|error| status_of(&error))? {
        return Ok(());
    }
    Err(Status::failed_precondition(format!(
        "this coordinator has been replaced by a restored one, which the agent has joined; stop \
         its members. To use this one instead, stop all members of both and run `muster recover \
         --after-epoch {known}` on one of its own"
    )))
}

/// Makes sure that no namespace gets the id of an account that has files on the agent's node.
pub(crate) async fn skip_used_accounts(driver: &Driver, hello: &wire::Hello) -> Result<(), Status> {
    let Some(id) = hello.highest_account else { return Ok(()) };
    if driver.read_applied(|state| state.may_reuse_account(id)) {
        driver.submit(None, Body::SkipAccounts(id)).await.map_err(|error| status_of(&error))?;
    }
    Ok(())
}
