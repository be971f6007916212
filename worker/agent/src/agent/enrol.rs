//! The agent's certificate, which it obtains with a join token and renews before it expires.

use std::path::Path;
use std::time::{Duration, SystemTime};

use muster_proto::v1 as wire;
use muster_proto::v1::trust_client::TrustClient;
use muster_trust::{
    CaCertificate, Credentials, Identity, JoinToken, KeyAndRequest, Subject,
    is_certificate_rejected, is_transport_error,
};
use thiserror::Error;
use tonic::Code;
use tonic::service::interceptor::InterceptedService;
use tracing::{info, warn};

use super::config::Access;
use super::link::{Link, explain};

/// Timeout for one join or renewal request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the agent keeps retrying to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The delay after a failed renewal: a thousandth of a certificate's lifetime.
const RENEWAL_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Why an agent has no certificate.
#[derive(Debug, Error)]
pub enum Error {
    /// The agent has neither a valid certificate nor a join token.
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
    Renewal(tonic::Status),
}

/// Why an agent that has no join token needs one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum MissingCertificate {
    #[error("this agent has no certificate")]
    NeverJoined,
    #[error("this agent has no certificate for this node's name")]
    OtherName,
    #[error("this agent has no certificate that has not expired")]
    Expired,
}

fn identity_error(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Identity(Box::new(error))
}

/// Returns the agent's credentials, and its identity if it authenticates with a certificate.
pub(super) async fn credentials(
    access: &Access,
    data: &Path,
    coordinator: &str,
    node: &str,
    agent: &str,
) -> Result<(Credentials, Option<Identity>), Error> {
    let subject = Subject::Agent { node: node.to_owned(), agent: agent.to_owned() };
    let path = data.join("trust/identity.pem");
    let identity = match access {
        Access::OwnersToken(token) => {
            return Ok((Credentials::plain(token).ok_or(Error::Token)?, None));
        }
        Access::InProcess(certify) => certify(&subject).map_err(Error::Identity)?,
        Access::Joined { token } => {
            let stored = Identity::load(&path).map_err(identity_error)?;
            let is_valid = |identity: &Identity| identity.expires() > SystemTime::now();
            match (stored, token) {
                // Prefer the stored certificate: a token left in a unit file has already been used.
                (Some(stored), _) if is_valid(&stored) && *stored.subject() == subject => stored,
                (stored, Some(token)) => {
                    if stored.is_some() {
                        warn!("the certificate has expired or is for another name; joining again");
                    }
                    let identity = join(coordinator, token, &subject).await?;
                    identity.store(&path).map_err(identity_error)?;
                    identity
                }
                (Some(stored), None) if is_valid(&stored) => {
                    return Err(Error::NoToken(MissingCertificate::OtherName));
                }
                (Some(_), None) => return Err(Error::NoToken(MissingCertificate::Expired)),
                (None, None) => return Err(Error::NoToken(MissingCertificate::NeverJoined)),
            }
        }
    };

    Ok((Credentials::identity(&identity), Some(identity)))
}

/// Gets a certificate from one of the members with these addresses, separated by commas.
async fn join(addresses: &str, token: &JoinToken, subject: &Subject) -> Result<Identity, Error> {
    let Subject::Agent { node, agent } = subject else { return Err(Error::WrongSubject) };
    let credentials = Credentials::pinned(&token.bearer(), token.ca).ok_or(Error::Token)?;
    let signing_request = KeyAndRequest::new().map_err(identity_error)?;
    let enrol = wire::EnrolAgent { node: node.clone(), agent: agent.clone() };
    let request = wire::EnrolRequest {
        csr: signing_request.request().to_vec(),
        r#as: Some(wire::enrol_request::As::Agent(enrol)),
    };
    let addresses: Vec<&str> = addresses.split(',').map(str::trim).collect();
    let mut next = addresses.iter().cycle();

    let mut leader: Option<String> = None;
    let started = tokio::time::Instant::now();
    let mut last_logged = String::new();
    let reply = loop {
        let configured = next.next().copied().unwrap_or_default();
        let through = leader.take().unwrap_or_else(|| {
            configured.trim_start_matches("https://").trim_end_matches('/').to_owned()
        });
        let refused = |reason: String, answered| Error::Refused {
            through: through.clone(),
            reason,
            answered,
        };

        let endpoint = credentials
            .dialer()
            .endpoint(&through)
            .map_err(|error| refused(error.to_string(), false))?;
        let channel = credentials.dialer().channel(&endpoint.connect_timeout(REQUEST_TIMEOUT));
        let mut client = TrustClient::new(InterceptedService::new(channel, credentials.clone()));
        let mut message = tonic::Request::new(request.clone());
        message.set_timeout(REQUEST_TIMEOUT);

        let status = match client.enrol(message).await {
            Ok(reply) => break reply.into_inner(),
            Err(status) => status,
        };
        let reason = explain(&status);

        let is_transient = is_transport_error(&status)
            || matches!(
                status.code(),
                Code::Unavailable
                    | Code::DeadlineExceeded
                    | Code::Cancelled
                    | Code::ResourceExhausted
            );

        let is_final = !is_transient || is_certificate_rejected(&status);
        if is_final || started.elapsed() > JOIN_TIMEOUT {
            return Err(refused(reason, is_final));
        }

        let hint = status.metadata().get("muster-leader").and_then(|value| value.to_str().ok());
        leader = hint.map(ToOwned::to_owned);
        if leader.is_none() {
            if reason != last_logged {
                warn!(%through, %reason, "cannot join the cluster yet; retrying");
                last_logged = reason;
            }
            tokio::time::sleep(JOIN_RETRY_INTERVAL).await;
        }
    };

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

/// Renews the certificate before each expiry. Never returns.
pub(super) async fn renew(
    identity: Identity,
    link: Link,
    data: std::path::PathBuf,
) -> std::convert::Infallible {
    let path = data.join("trust/identity.pem");
    loop {
        tokio::time::sleep(identity.renews_in(SystemTime::now())).await;
        match request_renewal(&identity, &link).await {
            Ok(new) => {
                match identity
                    .replace(&new)
                    .map_err(identity_error)
                    .and_then(|()| identity.store(&path).map_err(identity_error))
                {
                    Ok(()) => {
                        info!("renewed the agent's certificate");
                        continue;
                    }
                    Err(error) => {
                        warn!(%error, "the renewed certificate could not be stored; retrying")
                    }
                }
            }
            Err(error) => warn!(%error, "the agent's certificate could not be renewed; retrying"),
        }
        tokio::time::sleep(RENEWAL_RETRY_INTERVAL).await;
    }
}

async fn request_renewal(identity: &Identity, link: &Link) -> Result<Identity, Error> {
    let signing_request = KeyAndRequest::new().map_err(identity_error)?;
    let mut request =
        tonic::Request::new(wire::RenewRequest { csr: signing_request.request().to_vec() });
    request.set_timeout(REQUEST_TIMEOUT);
    let reply = link.trust().renew(request).await.map_err(Error::Renewal)?;
    let certificate = reply.into_inner().certificate;
    signing_request
        .to_identity(&certificate, identity.ca(), identity.cluster())
        .map_err(identity_error)
}
