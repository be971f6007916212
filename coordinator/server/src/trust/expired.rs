//! Decides whether an expired certificate may be renewed.

use muster_apiserver::RevocationPoint;
use muster_driver::Clock;
use muster_model::Timestamp;
use muster_state::State;
use muster_trust::{ProvenCertificate, Subject};
use thiserror::Error;

/// Why the owner of an expired certificate gets no new one.
#[derive(Debug, Error)]
pub(super) enum Refusal {
    #[error("the certificate of {0} cannot be renewed after it has expired; only an agent's can")]
    NotAnAgent(Subject),
    #[error("the certificate of {0} was revoked")]
    Revoked(Subject),
    #[error("node {0} was removed from the cluster, or has never registered")]
    UnknownNode(String),
}

/// Accepts the certificate of a registered node's agent, unless it was revoked. Revocations are
/// never deleted, so they hold however old the certificate is.
pub(super) fn check(state: &State, certificate: &ProvenCertificate) -> Result<(), Refusal> {
    let subject = &certificate.subject;
    let Subject::Agent { node: name, agent } = subject else {
        return Err(Refusal::NotAnAgent(subject.clone()));
    };

    let revocation = RevocationPoint::of(state, &subject.to_string());
    // Without a log index, a certificate from the future may be older than the revocation.
    let issued = certificate.issued;
    let is_undatable = issued.log_index.is_none() && timestamp(issued.time) > Clock.wall();
    if revocation.is_some_and(|revocation| revocation.covers(issued) || is_undatable) {
        return Err(Refusal::Revoked(subject.clone()));
    }

    // A certificate that expired before the node registered dates from before a removal.
    match state.node_id(name).and_then(|id| state.node(id)) {
        Some(node) if node.agent == *agent && node.created <= timestamp(certificate.expires) => {
            Ok(())
        }
        _ => Err(Refusal::UnknownNode(name.clone())),
    }
}

fn timestamp(unix_seconds: i64) -> Timestamp {
    Timestamp(u64::try_from(unix_seconds).unwrap_or(0).saturating_mul(1000))
}

#[cfg(test)]
mod tests {
    use muster_trust::Issuance;

    use super::*;

    #[test]
    fn a_member_or_an_unregistered_agent_is_refused() {
        let check = |subject| {
            let issued = Issuance::default();
            check(&State::default(), &ProvenCertificate { subject, issued, expires: 1 })
        };

        assert!(matches!(check(Subject::Member { id: 1 }), Err(Refusal::NotAnAgent(_))));
        let agent = Subject::Agent { node: "n".into(), agent: "a".into() };
        assert!(matches!(check(agent), Err(Refusal::UnknownNode(_))));
    }
}
