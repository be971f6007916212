//! Joins a cluster, and announces this member's address to it.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use muster_coordinator_core::RoleView;
use muster_driver::{AddressBook, Driver, DriverError};
use muster_model::MemberId;
use muster_proto::v1 as wire;
use muster_sessions::PeerDialer;
use muster_state::{AnnounceMember, Body};
use muster_trust::{
    AddressError, Authority, Credentials, JoinToken, KeyAndRequest, LeaderSearch,
    is_certificate_rejected, is_transport_error,
};
use tokio::time::timeout;
use tonic::{Code, Response, Status};
use tracing::{info, warn};
use uuid::Uuid;

use super::PeerContext;
use super::membership::{Exclusion, PROBE_TIMEOUT};

/// How long a joining member searches for the leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(300);
/// How long a member that starts waits for the leader before it announces itself to all others.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// A cluster's response to a new member.
#[derive(Debug, Clone)]
pub(crate) struct Joined {
    /// The cluster's uid.
    pub(crate) cluster: String,
    /// The id of the new member.
    pub(crate) member: u64,
    /// The addresses of the existing members.
    pub(crate) known: AddressBook,
}

/// Joins the cluster of the member at `through`, following redirects to the leader.
///
/// # Errors
/// If the cluster refuses, or no leader is found in time.
pub(crate) async fn join(
    dialer: &PeerDialer,
    through: &str,
    address: &str,
) -> Result<Joined, Status> {
    let request = join_request(address);
    let reply = call_leader(through, |target| {
        let mut client = dialer.client(target)?;
        let request = request.clone();
        Ok(async move { client.join(request).await })
    })
    .await?;
    let wire::JoinReply { cluster, member, members } = reply;
    let known = members.into_iter().map(|peer| (peer.member, peer.address)).collect();
    info!(%cluster, member, "joined the cluster");
    Ok(Joined { cluster, member, known })
}

/// Like [`join`], but over TLS with a join token. Also returns the cluster's certificate authority.
///
/// # Errors
/// If the cluster refuses, or no leader is found in time.
pub(crate) async fn enrol(
    token: &JoinToken,
    through: &str,
    address: &str,
) -> Result<(Joined, Authority), Status> {
    let internal = |error: &dyn std::fmt::Display| Status::internal(error.to_string());
    let credentials = Credentials::pinned(&token.bearer(), token.ca);
    let dialer = PeerDialer::new(
        credentials
            .ok_or_else(|| Status::invalid_argument("the token contains invalid characters"))?,
    );
    let key_request = KeyAndRequest::new().map_err(|error| internal(&error))?;
    let request = wire::EnrolRequest {
        csr: key_request.request().to_vec(),
        r#as: Some(wire::enrol_request::As::Member(join_request(address))),
    };
    let reply = call_leader(through, |target| {
        let mut client = dialer.trust(target)?;
        let request = request.clone();
        Ok(async move { client.enrol(request).await })
    })
    .await?;
    let wire::EnrolReply { cluster, ca, ca_key, member, members, .. } = reply;
    let authority =
        Authority::from_pem(&cluster, &ca, &ca_key).map_err(|error| internal(&error))?;
    if authority.certificate().fingerprint() != token.ca {
        return Err(Status::internal(
            "the cluster's authority is not the one that the token names",
        ));
    }

    let known = members.into_iter().map(|peer| (peer.member, peer.address)).collect();
    info!(%cluster, member, "joined the cluster");
    Ok((Joined { cluster, member, known }, authority))
}

fn join_request(address: &str) -> wire::JoinRequest {
    wire::JoinRequest {
        address: address.to_owned(),
        version: env!("CARGO_PKG_VERSION").into(),
        request_id: Uuid::new_v4().into_bytes().to_vec(),
    }
}

fn invalid_address(error: AddressError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Calls the member at `through`, following redirects to the leader and retrying transient errors.
async fn call_leader<T, Call: Future<Output = Result<Response<T>, Status>>>(
    through: &str,
    call: impl Fn(&str) -> Result<Call, AddressError>,
) -> Result<T, Status> {
    let members = &[through.to_owned()];
    let search = LeaderSearch { members, timeout: JOIN_TIMEOUT, retry_interval: RETRY_INTERVAL };
    search.call(call, |_, _| {}).await.map_err(|failed| with_root_cause(failed.status))
}

/// Returns the root cause of a connection failure, which the transport's own message hides.
pub(super) fn transport_cause(status: &Status) -> Option<String> {
    std::error::Error::source(status).map(muster_service::root_cause)
}

/// Replaces the message of a connection failure with its root cause.
fn with_root_cause(status: Status) -> Status {
    let code = match status.code() {
        // A certificate error means that the peer was reachable.
        _ if is_certificate_rejected(&status) => Code::PermissionDenied,
        _ if is_transport_error(&status) => Code::Unavailable,
        code => code,
    };
    match transport_cause(&status) {
        Some(cause) => Status::new(code, cause),
        None => status,
    }
}

/// Records this member's address and version in the state, through whichever member is the leader.
pub(crate) async fn announce(
    driver: Driver,
    context: PeerContext,
) -> Result<Infallible, DriverError> {
    let member = context.member;
    let address = context.address.clone();
    let version = env!("CARGO_PKG_VERSION");
    let request =
        wire::AnnounceRequest { member, address: address.clone(), version: version.into() };
    loop {
        let role = find_leader(&driver, &context, &request).await?;
        let is_announced = driver.read_applied(|state| {
            let known = state.member(MemberId(member));
            known.is_some_and(|record| record.address == address && record.version == version)
        });
        if is_announced {
            return std::future::pending().await;
        }

        let failure = if role.leads {
            let announce = AnnounceMember {
                id: MemberId(member),
                address: address.clone(),
                version: version.into(),
            };
            driver.submit(None, Body::AnnounceMember(announce)).await.err().map(|e| e.to_string())
        } else {
            let leader =
                role.leader.and_then(|leader| driver.members().borrow().get(&leader).cloned());
            match leader {
                Some(leader) => {
                    let reply = announce_to(&leader, &context, &request).await;
                    reply.err().map(|status| status.message().to_owned())
                }
                None => Some("the leader's address is not known yet".into()),
            }
        };
        if let Some(reason) = failure {
            warn!(%reason, "cannot announce this member's address; retrying");
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Sends the announcement to one member, and stops this one if it turns out to be a copy.
async fn announce_to(
    target: &str,
    context: &PeerContext,
    request: &wire::AnnounceRequest,
) -> Result<(), Status> {
    let mut client = context.dialer.client(target).map_err(invalid_address)?;
    // The receiver first probes the old address.
    let reply = timeout(PROBE_TIMEOUT + LEADER_TIMEOUT, client.announce(request.clone())).await;
    let reply = reply.map_err(|_| Status::deadline_exceeded("the member does not respond"))??;

    if let Some(address) = reply.into_inner().original_address {
        let _ = context.exclusions.try_send(Exclusion::Copy { member: request.member, address });
    }
    Ok(())
}

/// Waits until a leader is known. A leader cannot reach a member that has moved, so meanwhile the
/// announcement goes to all other members.
async fn find_leader(
    driver: &Driver,
    context: &PeerContext,
    request: &wire::AnnounceRequest,
) -> Result<RoleView, DriverError> {
    let mut has_warned = false;
    loop {
        if let Ok(role) = timeout(LEADER_TIMEOUT, driver.leader_known()).await {
            return role;
        }

        let mut others = driver.members().borrow().clone();
        let Some(recorded) = others.remove(&request.member) else { continue };
        let calls = others.values().map(|address| announce_to(address, context, request));
        let is_accepted = join_all(calls).await.iter().any(Result::is_ok);

        if !is_accepted && recorded != request.address && !has_warned {
            has_warned = true;
            warn!(
                old = recorded,
                new = request.address,
                "this member has moved, and no leader accepts its new address. Move one member at \
                 a time; if the old addresses are gone, stop all members, run `muster recover` on \
                 one, and let the others join it with empty data directories"
            );
        }
    }
}
