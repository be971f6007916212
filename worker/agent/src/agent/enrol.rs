//! The agent's certificate, which it obtains with a join token and renews before it expires.
//! If it has expired nevertheless, the agent gets a new one by proving that it has the old key.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use muster_proto::v1 as wire;
use muster_proto::v1::trust_client::TrustClient;
use muster_trust::paths::IDENTITY_FILE;
use muster_trust::{
    CaCertificate, Credentials, Identity, JoinToken, KeyAndRequest, LeaderSearch, RenewalProof,
    Subject,
};
use thiserror::Error;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status};
use tracing::{info, warn};

use super::config::Access;
use super::link::{Connection, Link, explain};

/// Timeout for one join or renewal request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the agent keeps retrying to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one attempt to renew an expired certificate looks for the leader.
const EXPIRED_RENEWAL_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before the next member is tried.
const MEMBER_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a renewal or a refusal: a thousandth of a certificate's lifetime.
const RENEWAL_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Why an agent has no certificate.
#[derive(Debug, Error)]
pub enum Error {
    /// The agent has neither a certificate for its node nor a join token.
    #[error(
        "{0}: on a member, `muster token create --role agent` makes a join token; give it \
         with --join-token-file"
    )]
    NoToken(MissingCertificate),
    /// The token contains invalid characters.
    #[error("the token cannot be used: it contains invalid characters")]
    Token,
    /// Joining the cluster failed.
    #[error("cannot join through {through}: {reason}")]
    Refused {
        /// The address of the member that was tried last.
        through: String,
        /// The error from that attempt.
        reason: String,
        /// Whether the failure is a rejection, as opposed to an unreachable member.
        answered: bool,
    },
    /// The certificate has expired, and the coordinator refuses to renew it.
    #[error(
        "the agent's certificate has expired, and {through} does not renew it: {reason}. To join \
         again, create a token with `muster token create --role agent` on a member, and start the \
         agent with --join-token-file"
    )]
    Expired {
        /// The address of the member that has refused.
        through: String,
        /// The member's reason.
        reason: String,
    },
    /// The coordinator's certificate authority does not match the join token.
    #[error("the agent's certificate: the cluster's authority is not the one that the token names")]
    WrongAuthority,
    /// The certificate is not for this agent.
    #[error("the agent's certificate: the issued certificate is for another agent")]
    WrongSubject,
    /// The certificate or its key cannot be created, read or stored.
    #[error("the agent's certificate: {0}")]
    Identity(Box<dyn std::error::Error + Send + Sync>),
    /// The coordinator did not renew the certificate.
    #[error("{}", explain(.0))]
    Renewal(Status),
}

/// Why an agent that has no join token needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MissingCertificate {
    #[error("this agent has no certificate")]
    NeverJoined,
    #[error("this agent has no certificate for this node's name")]
    OtherName,
}

fn identity_error(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Identity(Box::new(error))
}

/// Returns the agent's credentials, and its identity if it authenticates with a certificate.
/// `coordinator` holds the URLs of members, separated by commas.
pub(super) async fn credentials(
    access: &Access,
    data: &Path,
    coordinator: &str,
    node: &str,
    agent: &str,
) -> Result<(Credentials, Option<Identity>), Error> {
    let subject = Subject::Agent { node: node.to_owned(), agent: agent.to_owned() };
    let identity = match access {
        Access::OwnersToken(token) => {
            return Ok((Credentials::plain(token).ok_or(Error::Token)?, None));
        }
        Access::InProcess(certify) => certify(&subject).map_err(Error::Identity)?,
        Access::Joined { token } => {
            let members: Vec<String> = coordinator.split(',').map(address_of).collect();
            load_or_join(&data.join(IDENTITY_FILE), &members, token.as_ref(), &subject).await?
        }
    };

    Ok((Credentials::identity(&identity), Some(identity)))
}

/// Returns the HOST:PORT of a member's URL.
fn address_of(url: &str) -> String {
    url.trim().trim_start_matches("https://").trim_end_matches('/').to_owned()
}

/// Returns whether a certificate has expired, or was issued by a clock that was ahead.
fn is_out_of_date(identity: &Identity) -> bool {
    !identity.is_valid_at(SystemTime::now())
}

/// Prefers the stored certificate, even an expired one, because a token that is left in a unit file
/// has already been used.
async fn load_or_join(
    path: &Path,
    members: &[String],
    token: Option<&JoinToken>,
    subject: &Subject,
) -> Result<Identity, Error> {
    // Only this function uses the token, so an agent that has one waits for the leader's answer.
    let timeout = if token.is_some() { Duration::MAX } else { EXPIRED_RENEWAL_TIMEOUT };

    let obstacle = match Identity::load(path).map_err(identity_error)? {
        None => Error::NoToken(MissingCertificate::NeverJoined),
        Some(stored) if stored.subject() != subject => {
            Error::NoToken(MissingCertificate::OtherName)
        }
        Some(stored) if !is_out_of_date(&stored) => return Ok(stored),
        Some(stored) => match renew_expired(&stored, members, timeout).await {
            Ok(renewed) => {
                install(&stored, &renewed, path)?;
                return Ok(stored);
            }
            // After a power failure, nodes may be up long before the coordinator. The agent starts,
            // so that it supervises its replicas, and `renew` keeps trying.
            Err(Error::Refused { answered: false, .. }) => return Ok(stored),
            Err(error) => error,
        },
    };

    let Some(token) = token else { return Err(obstacle) };
    match &obstacle {
        Error::NoToken(MissingCertificate::NeverJoined) => {}
        Error::Expired { reason, .. } => {
            warn!(%reason, "the expired certificate is not renewed; joining again with the token");
        }
        _ => warn!("the stored certificate cannot be used; joining again with the token"),
    }

    let identity = join(members, token, subject).await?;
    identity.store_reserved(path).map_err(identity_error)?;
    Ok(identity)
}

/// Gets a certificate for a join token.
async fn join(members: &[String], token: &JoinToken, subject: &Subject) -> Result<Identity, Error> {
    let Subject::Agent { node, agent } = subject else { return Err(Error::WrongSubject) };
    let credentials = Credentials::pinned(&token.bearer(), token.ca).ok_or(Error::Token)?;
    let signing_request = KeyAndRequest::new().map_err(identity_error)?;
    let enrol = wire::EnrolAgent { node: node.clone(), agent: agent.clone() };
    let request = wire::EnrolRequest {
        csr: signing_request.request().to_vec(),
        r#as: Some(wire::enrol_request::As::Agent(enrol)),
    };
    let reply = call_leader(members, &credentials, JOIN_TIMEOUT, |mut client| {
        let request = with_timeout(request.clone());
        async move { client.enrol(request).await }
    })
    .await?;

    let ca = CaCertificate::from_pem(&reply.ca).map_err(identity_error)?;
    if ca.fingerprint() != token.ca {
        return Err(Error::WrongAuthority);
    }

    let identity = signing_request
        .to_identity(&reply.certificate, &ca, &reply.cluster)
        .map_err(identity_error)?;
    if identity.subject() != subject {
        return Err(Error::WrongSubject);
    }

    info!(cluster = %reply.cluster, "joined; the agent has a certificate of its own now");
    Ok(identity)
}

/// Gets a certificate for a signature with the key of an expired one.
async fn renew_expired(
    identity: &Identity,
    members: &[String],
    timeout: Duration,
) -> Result<Identity, Error> {
    let signing_request = KeyAndRequest::new().map_err(identity_error)?;
    let csr = signing_request.request().to_vec();
    let RenewalProof { certificate, signature } =
        RenewalProof::new(identity, &csr).map_err(identity_error)?;
    let request = wire::RenewExpiredRequest { csr, certificate, signature };

    let credentials = Credentials::anonymous(identity.ca());
    let reply = call_leader(members, &credentials, timeout, |mut client| {
        let request = with_timeout(request.clone());
        async move { client.renew_expired(request).await }
    });
    match reply.await {
        Ok(reply) => signing_request
            .to_identity(&reply.certificate, identity.ca(), identity.cluster())
            .map_err(identity_error),
        Err(Error::Refused { through, reason, answered: true }) => {
            Err(Error::Expired { through, reason })
        }
        Err(error) => Err(error),
    }
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(REQUEST_TIMEOUT);
    request
}

/// Calls the leader's trust service, and logs why it has to retry.
async fn call_leader<T, Call: Future<Output = Result<Response<T>, Status>>>(
    members: &[String],
    credentials: &Credentials,
    timeout: Duration,
    call: impl Fn(TrustClient<Connection>) -> Call,
) -> Result<T, Error> {
    let attempt = |through: &str| {
        let endpoint = credentials.dialer().endpoint(through)?;
        let channel = credentials.dialer().channel(&endpoint.connect_timeout(REQUEST_TIMEOUT));
        Ok(call(TrustClient::new(InterceptedService::new(channel, credentials.clone()))))
    };
    let mut last_logged = String::new();
    let log = |through: &str, status: &Status| {
        let reason = explain(status);
        if reason != last_logged {
            warn!(%through, %reason, "cannot get a certificate yet; retrying");
            last_logged = reason;
        }
    };

    let search = LeaderSearch { members, timeout, retry_interval: MEMBER_RETRY_INTERVAL };
    search.call(attempt, log).await.map_err(|failed| Error::Refused {
        through: failed.through,
        reason: explain(&failed.status),
        answered: failed.is_refusal,
    })
}

/// Renews the certificate before each expiry, or else as soon as possible after it. Never returns.
pub(super) async fn renew(identity: Identity, link: Link, data: PathBuf) -> Result<(), Infallible> {
    let path = data.join(IDENTITY_FILE);
    loop {
        identity.renewal_due().await;
        let renewed = if is_out_of_date(&identity) {
            let members = Vec::from_iter(link.addresses());
            renew_expired(&identity, &members, EXPIRED_RENEWAL_TIMEOUT).await
        } else {
            request_renewal(&identity, &link).await
        };

        match renewed.and_then(|renewed| install(&identity, &renewed, &path)) {
            Ok(()) => {}
            // The node is out of service until a member answers, so the next attempt comes soon.
            Err(Error::Refused { answered: false, .. }) => {
                tokio::time::sleep(MEMBER_RETRY_INTERVAL).await;
                continue;
            }
            Err(error) => warn!(%error, "the agent's certificate could not be renewed; retrying"),
        }
        tokio::time::sleep(RENEWAL_RETRY_INTERVAL).await;
    }
}

/// Makes all connections use a renewed certificate. A full disk must not prevent that: the stored
/// certificate can be renewed at the next start.
fn install(identity: &Identity, renewed: &Identity, path: &Path) -> Result<(), Error> {
    identity.replace(renewed).map_err(identity_error)?;
    match identity.store_reserved(path) {
        Ok(()) => info!("renewed the agent's certificate"),
        Err(error) => warn!(%error, "renewed the agent's certificate, but cannot store it"),
    }
    Ok(())
}

async fn request_renewal(identity: &Identity, link: &Link) -> Result<Identity, Error> {
    let signing_request = KeyAndRequest::new().map_err(identity_error)?;
    let request = with_timeout(wire::RenewRequest { csr: signing_request.request().to_vec() });
    let reply = link.trust().renew(request).await.map_err(Error::Renewal)?;
    let certificate = reply.into_inner().certificate;
    signing_request
        .to_identity(&certificate, identity.ca(), identity.cluster())
        .map_err(identity_error)
}
