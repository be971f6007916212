//! Who the agent proves to be: its certificate, got with a join token and renewed before it ends.

use std::path::Path;
use std::time::{Duration, SystemTime};

use muster_proto::v1 as wire;
use muster_proto::v1::trust_client::TrustClient;
use muster_trust::{
    CaCertificate, Credentials, Identity, JoinToken, KeyAndRequest, Subject, is_broken, is_distrust,
};
use thiserror::Error;
use tonic::Code;
use tonic::service::interceptor::InterceptedService;
use tracing::{info, warn};

use super::config::Access;
use super::link::{Link, explain};

/// How long one attempt to join may take.
const JOIN_WITHIN: Duration = Duration::from_secs(10);
/// How long an agent that wants to join looks for somebody who takes it in.
const SEEK_FOR: Duration = Duration::from_secs(60);
/// Pauses between attempts.
const PAUSE: Duration = Duration::from_millis(500);
/// The pause after a renewal has failed: a thousandth of a certificate's life.
const AGAIN: Duration = Duration::from_secs(60);

/// Why an agent has no certificate.
#[derive(Debug, Error)]
pub enum Error {
    /// There is none, and no token to get one with.
    #[error(
        "{0}: on a member, `muster token create --role agent` makes a join token; give it \
         with --join-token-file"
    )]
    NoToken(MissingCertificate),
    /// The token of the data directory has odd characters.
    #[error("the token cannot be used: it has characters that no token has")]
    Token,
    /// Nobody takes it in.
    #[error("cannot join through {through}: {why}")]
    Refused {
        /// Who was asked.
        through: String,
        /// What came back.
        why: String,
        /// Whether somebody was there to say it.
        answered: bool,
    },
    /// The coordinator's certificate authority does not match the join token.
    #[error("the agent's certificate: the cluster's authority is not the one that the token names")]
    WrongAuthority,
    /// The certificate is not for this agent.
    #[error("the agent's certificate: the certificate that came is for somebody else")]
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

fn wrong(error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::Identity(Box::new(error))
}

/// What the agent shows, and its identity if that is a certificate.
pub(super) async fn pass(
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
        Access::Here(certify) => certify(&subject).map_err(Error::Identity)?,
        Access::Joined { token } => {
            let known = Identity::load(&path).map_err(wrong)?;
            let is_good = |identity: &Identity| identity.expires() > SystemTime::now();
            match (known, token) {
                // The first one counts: a token that stays in a unit file is used up by then.
                (Some(known), _) if is_good(&known) && *known.subject() == subject => known,
                (known, Some(token)) => {
                    if known.is_some() {
                        warn!("the certificate has expired or is for another name; joining anew");
                    }
                    let identity = join(coordinator, token, &subject).await?;
                    identity.store(&path).map_err(wrong)?;
                    identity
                }
                (Some(known), None) if is_good(&known) => {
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
    let pass = Credentials::pinned(&token.shown(), token.ca).ok_or(Error::Token)?;
    let asked = KeyAndRequest::new().map_err(wrong)?;
    let enrol = wire::EnrolAgent { node: node.clone(), agent: agent.clone() };
    let request = wire::EnrolRequest {
        csr: asked.request().to_vec(),
        r#as: Some(wire::enrol_request::As::Agent(enrol)),
    };
    let addresses: Vec<&str> = addresses.split(',').map(str::trim).collect();
    let mut next = addresses.iter().cycle();
    let mut leader: Option<String> = None;
    let began = tokio::time::Instant::now();
    let mut told = String::new();
    let reply = loop {
        let named = next.next().copied().unwrap_or_default();
        let through = leader.take().unwrap_or_else(|| {
            named.trim_start_matches("https://").trim_end_matches('/').to_owned()
        });
        let refused =
            |why: String, answered| Error::Refused { through: through.clone(), why, answered };
        let endpoint =
            pass.dialler().endpoint(&through).map_err(|error| refused(error.to_string(), false))?;
        let channel = pass.dialler().channel(&endpoint.connect_timeout(JOIN_WITHIN));
        let mut client = TrustClient::new(InterceptedService::new(channel, pass.clone()));
        let mut message = tonic::Request::new(request.clone());
        message.set_timeout(JOIN_WITHIN);
        let status = match client.enrol(message).await {
            Ok(reply) => break reply.into_inner(),
            Err(status) => status,
        };
        let why = explain(&status);
        let may_pass = is_broken(&status)
            || matches!(
                status.code(),
                Code::Unavailable
                    | Code::DeadlineExceeded
                    | Code::Cancelled
                    | Code::ResourceExhausted
            );
        let is_judged = !may_pass || is_distrust(&status);
        if is_judged || began.elapsed() > SEEK_FOR {
            return Err(refused(why, is_judged));
        }
        let hint = status.metadata().get("muster-leader").and_then(|value| value.to_str().ok());
        leader = hint.map(ToOwned::to_owned);
        if leader.is_none() {
            if why != told {
                warn!(%through, reason = %why, "nobody takes this agent in; trying on");
                told = why;
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    let ca = CaCertificate::from_pem(&reply.ca).map_err(wrong)?;
    if ca.fingerprint() != token.ca {
        return Err(Error::WrongAuthority);
    }
    let identity = asked.certified(&reply.certificate, &ca, &reply.cluster).map_err(wrong)?;
    if identity.subject() != subject {
        return Err(Error::WrongSubject);
    }
    info!(cluster = %reply.cluster, "joined; the agent has a certificate of its own now");
    Ok(identity)
}

/// Renews the certificate, for ever.
pub(super) async fn renew(
    identity: Identity,
    link: Link,
    data: std::path::PathBuf,
) -> std::convert::Infallible {
    let path = data.join("trust/identity.pem");
    loop {
        tokio::time::sleep(identity.renews_in(SystemTime::now())).await;
        match renewed(&identity, &link).await {
            Ok(new) => {
                match identity
                    .replace(&new)
                    .map_err(wrong)
                    .and_then(|()| identity.store(&path).map_err(wrong))
                {
                    Ok(()) => {
                        info!("renewed the agent's certificate");
                        continue;
                    }
                    Err(why) => warn!(%why, "the renewed certificate could not be kept; trying on"),
                }
            }
            Err(why) => warn!(%why, "the agent's certificate could not be renewed; trying on"),
        }
        tokio::time::sleep(AGAIN).await;
    }
}

async fn renewed(identity: &Identity, link: &Link) -> Result<Identity, Error> {
    let asked = KeyAndRequest::new().map_err(wrong)?;
    let mut request = tonic::Request::new(wire::RenewRequest { csr: asked.request().to_vec() });
    request.set_timeout(JOIN_WITHIN);
    let reply = link.trust().renew(request).await.map_err(Error::Renewal)?;
    let certificate = reply.into_inner().certificate;
    asked.certified(&certificate, identity.ca(), identity.cluster()).map_err(wrong)
}
