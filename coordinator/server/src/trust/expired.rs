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
    // A certificate from the future may be older than the revocation, unless its log index says
    // otherwise. A restore repeats log indexes.
    let issued = certificate.issued;
    let has_reliable_index = issued.log_index.is_some() && state.epoch() == 0;
    let is_undatable = !has_reliable_index && timestamp(issued.time) > Clock.wall();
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
    use muster_state::{Body, Command, Index, Policy, Restore, Revoke, decide};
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

    #[test]
    fn a_certificate_from_the_future_is_revoked_unless_its_log_index_is_later_and_reliable() {
        let subject = Subject::Agent { node: "n".into(), agent: "a".into() };
        let now = Clock.wall();
        let apply = |state: &mut State, index, body| {
            let command = Command { request: None, at: now, body };
            let decision = decide(state, &Policy::default(), &command);
            state.apply(Index(index), &decision.changes);
        };
        let is_revoked = |state: &State, log_index| {
            let time = i64::try_from(now.0 / 1000).unwrap() + 86_400;
            let issued = Issuance { time, log_index };
            let proven = ProvenCertificate { subject: subject.clone(), issued, expires: time + 1 };
            matches!(check(state, &proven), Err(Refusal::Revoked(_)))
        };
        let revoke = || Body::Revoke(Revoke { subject: subject.to_string(), clock: now });

        let mut state = State::new();
        apply(&mut state, 5, revoke());
        assert!(is_revoked(&state, None));
        assert!(is_revoked(&state, Some(4)));
        assert!(!is_revoked(&state, Some(9)));

        let mut restored = State::new();
        apply(&mut restored, 4, Body::Restore(Restore { taken: now, after_epoch: 0 }));
        apply(&mut restored, 5, revoke());
        assert!(is_revoked(&restored, Some(9)));
    }
}
