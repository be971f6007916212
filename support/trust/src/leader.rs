//! Finds the leader for an agent or a member that is not part of the cluster yet.

use std::time::Duration;

use tokio::time::Instant;
use tonic::{Code, Response, Status};

use crate::dial::{AddressError, is_certificate_rejected, is_transport_error};

/// The metadata key in which a follower names the leader's HOST:PORT, if it knows the leader.
pub const LEADER_KEY: &str = "muster-leader";

/// Returns the leader's HOST:PORT from the error status of a member.
pub fn leader_of(status: &Status) -> Option<String> {
    let value = status.metadata().get(LEADER_KEY)?;
    value.to_str().ok().map(ToOwned::to_owned)
}

/// Where and for how long to look for the leader.
#[derive(Debug, Clone, Copy)]
pub struct LeaderSearch<'m> {
    /// The addresses of at least one member.
    pub members: &'m [String],
    pub timeout: Duration,
    /// The delay before the next member is tried.
    pub retry_interval: Duration,
}

/// The last attempt of a [`LeaderSearch`] that has failed.
#[derive(Debug)]
pub struct FailedCall {
    /// The address that was called.
    pub through: String,
    pub status: Status,
    /// Whether the member has refused, as opposed to being unreachable or busy.
    pub is_refusal: bool,
}

impl LeaderSearch<'_> {
    /// Calls the members in turn and follows redirects to the leader. `on_retry` gets the address
    /// and the error before each delay.
    ///
    /// # Errors
    /// On a refusal or an invalid address, or when the time has passed and every member was tried.
    pub async fn call<T, Call: Future<Output = Result<Response<T>, Status>>>(
        self,
        call: impl Fn(&str) -> Result<Call, AddressError>,
        mut on_retry: impl FnMut(&str, &Status),
    ) -> Result<T, FailedCall> {
        let Self { members, timeout, retry_interval } = self;
        let started = Instant::now();
        let mut tried = 0;
        let mut leader: Option<String> = None;
        loop {
            let is_redirected = leader.is_some();
            let through = leader.take().unwrap_or_else(|| members[tried % members.len()].clone());
            if !is_redirected {
                tried += 1;
            }

            let attempt = call(&through).map_err(|error| FailedCall {
                through: through.clone(),
                status: Status::invalid_argument(error.to_string()),
                is_refusal: false,
            })?;
            let status = match attempt.await {
                Ok(reply) => return Ok(reply.into_inner()),
                Err(status) => status,
            };
            if !is_transient(&status) {
                return Err(FailedCall { through, status, is_refusal: true });
            }

            if !is_redirected && let Some(address) = leader_of(&status) {
                leader = Some(address);
                continue;
            }
            if started.elapsed() > timeout && tried >= members.len() {
                return Err(FailedCall { through, status, is_refusal: false });
            }

            on_retry(&through, &status);
            tokio::time::sleep(retry_interval).await;
        }
    }
}

fn is_transient(status: &Status) -> bool {
    let is_busy = matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled | Code::ResourceExhausted
    );
    (is_busy || is_transport_error(status)) && !is_certificate_rejected(status)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn a_busy_leader_is_retried_and_a_refusal_is_final() {
        let mut redirect = Status::unavailable("not the leader");
        redirect.metadata_mut().insert(LEADER_KEY, "leader".parse().unwrap());
        let answers =
            [redirect, Status::resource_exhausted("busy"), Status::permission_denied("no")];
        let called = RefCell::new(Vec::new());
        let call = |address: &str| {
            let answer = answers[called.borrow().len()].clone();
            called.borrow_mut().push(address.to_owned());
            Ok(std::future::ready(Err::<Response<()>, _>(answer)))
        };

        let members = &["a".to_owned(), "b".to_owned()];
        let search =
            LeaderSearch { members, timeout: Duration::MAX, retry_interval: Duration::ZERO };
        assert!(search.call(call, |_, _| {}).await.unwrap_err().is_refusal);
        assert_eq!(called.into_inner(), ["a", "leader", "b"]);
    }
}
