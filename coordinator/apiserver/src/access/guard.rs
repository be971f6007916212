//! Finds out whose a request is, and keeps those out who have no business with a service.

use muster_model::{AccessRole, ErrorCode, Grant, TokenId};
use muster_state::{Token, TokenPurpose};
use muster_trust::{JoinToken, Peer, Subject, UserToken};
use tonic::{Code, Status};

use super::activity::Activity;
use super::auth::Authorities;
use super::caller::{Caller, forbidden};
use super::rbac::AccountToken;
use crate::grpc_status::with_code;
use muster_driver::Clock;

/// Whose certificate a member makes for whoever owns its data directory.
pub const OPERATOR: &str = "operator";

/// See the module's documentation.
#[derive(Debug)]
pub struct Guard {
    /// The token in the data directory. Only where a listener speaks in the clear, on loopback.
    owner: Option<String>,
    authorities: Authorities,
    activity: Activity,
}

/// Compares without telling by its duration where the difference is.
fn equal_in_constant_time(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |different, (x, y)| different | (x ^ y)) == 0
}

/// Nobody is known to be the caller.
fn nobody(message: &'static str) -> Status {
    with_code(Code::Unauthenticated, ErrorCode::UNAUTHENTICATED, message)
}

impl Guard {
    /// Judges by `authorities`, and notes who comes.
    #[must_use]
    pub fn new(owner: Option<String>, authorities: Authorities, activity: Activity) -> Self {
        Self { owner, authorities, activity }
    }

    /// Whose a request is that came over a connection of `peer` and shows `bearer`.
    ///
    /// # Errors
    /// A refusal that says what is missing.
    pub fn admit(
        &self,
        peer: Option<&Peer>,
        bearer: Option<&str>,
        path: &str,
    ) -> Result<Caller, Status> {
        let shown = peer.and_then(|peer| Some((peer.subject.as_ref()?, peer.since)));
        let caller = match (shown, bearer) {
            (Some((subject, since)), _) => self.certified(subject, since)?,
            (None, Some(bearer)) => self.bearer(bearer)?,
            (None, None) => {
                return Err(nobody(
                    "who are you? Pass a token with --token-file, or log in with `muster login`",
                ));
            }
        };
        check(&caller, path)?;
        self.activity.touch();
        Ok(caller)
    }

    fn certified(&self, subject: &Subject, since: i64) -> Result<Caller, Status> {
        if self.authorities.snapshot().is_revoked(&subject.to_string(), since) {
            return Err(with_code(
                Code::Unauthenticated,
                ErrorCode::UNAUTHENTICATED,
                format!(
                    "the certificate of {subject} was taken back; join anew with a token, if that was a mistake"
                ),
            ));
        }
        Ok(match subject {
            Subject::Member { id } => Caller::Member(*id),
            Subject::Agent { node, agent } => {
                Caller::Agent { node: node.clone(), agent: agent.clone() }
            }
            Subject::User { name } if name == OPERATOR => Caller::Owner,
            // A certificate is worth as much as the token that it was given for.
            Subject::User { name } => {
                let grants = self.grants_of(&TokenId(format!("user-{name}"))).ok_or_else(|| {
                    nobody(
                        "the user of this certificate is not known here any more: the token was removed or has expired; ask an \
                         admin of the cluster for a new one",
                    )
                })?;
                self.bound(name.clone(), grants, &[])
            }
        })
    }

    /// A caller for whom another member vouches: a user, or, without a name, the owner.
    pub fn vouched(&self, user: &str, groups: &[String]) -> Caller {
        if user.is_empty() {
            return Caller::Owner;
        }
        self.user_named(user, groups)
    }

    /// Changes when rights may have. That is a moment after the state has.
    pub fn changes(&self) -> tokio::sync::watch::Receiver<u64> {
        self.authorities.changes.clone()
    }

    /// A user, with what is granted now.
    pub(crate) fn user_named(&self, name: &str, groups: &[String]) -> Caller {
        let grants = self.grants_of(&TokenId(format!("user-{name}"))).unwrap_or_default();
        self.bound(name.to_owned(), grants, groups)
    }

    /// A user, with what bindings give besides.
    fn bound(&self, name: String, mut grants: Vec<Grant>, groups: &[String]) -> Caller {
        let auth = self.authorities.snapshot();
        grants.extend(auth.rbac.grants(&name, groups));
        let rules = auth.rbac.rules(&name, groups).into();
        Caller::User { name, groups: groups.into(), grants: grants.into(), rules }
    }

    fn grants_of(&self, id: &TokenId) -> Option<Vec<Grant>> {
        let auth = self.authorities.snapshot();
        let token = auth.token(id)?;
        match &token.purpose {
            TokenPurpose::User { grants } if !has_expired(token) => Some(grants.clone()),
            _ => None,
        }
    }

    fn bearer(&self, bearer: &str) -> Result<Caller, Status> {
        if let Some((id, hash)) = JoinToken::of_shown(bearer) {
            // The state judges it, at the leader.
            return Ok(Caller::Joiner { token: TokenId(format!("join-{id}")), hash: hash.0 });
        }
        if let Some((name, hash)) = UserToken::of_shown(bearer) {
            return self.user(name, &hash.0);
        }
        let owner = self.owner.as_ref();
        if owner.is_some_and(|owner| equal_in_constant_time(owner.as_bytes(), bearer.as_bytes())) {
            return Ok(Caller::Owner);
        }
        Err(nobody(
            "the token is missing or wrong; it lies in the coordinator's data directory, in a file that only its \
             owner can read: pass it with --token-file",
        ))
    }

    /// The service account that a token is for, or the user, whose name stays as it is.
    fn account(&self, name: String) -> Result<String, Status> {
        let Some(account) = AccountToken::of_name(&name) else { return Ok(name) };
        let auth = self.authorities.snapshot();
        if auth.rbac.account(&account.user) == Some(&account.uid) {
            return Ok(account.user);
        }
        Err(nobody("the service account of this token is gone; make a new one, and a token for it"))
    }

    fn user(&self, name: String, hash: &[u8; 32]) -> Result<Caller, Status> {
        let auth = self.authorities.snapshot();
        let token = auth.token(&TokenId(format!("user-{name}")));
        let Some(token) = token.filter(|token| equal_in_constant_time(&token.hash, hash)) else {
            return Err(nobody(
                "the user token is not known here: it was removed, replaced, or is another cluster's; ask an admin of \
                 the cluster for a new one",
            ));
        };
        if has_expired(token) {
            return Err(nobody(
                "the user token has expired; ask an admin of the cluster for a new one",
            ));
        }
        let TokenPurpose::User { grants } = &token.purpose else {
            return Err(nobody("this token is for joining, and not a user's"));
        };
        Ok(self.bound(self.account(name)?, grants.clone(), &[]))
    }
}

fn has_expired(token: &Token) -> bool {
    token.expires.is_some_and(|end| end <= Clock.now())
}

/// Which service is for whom; what depends on a namespace its handlers ask.
fn check(caller: &Caller, path: &str) -> Result<(), Status> {
    let mut parts = path.trim_start_matches('/').splitn(2, '/');
    let (service, method) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let is_person = matches!(caller, Caller::Owner | Caller::User { .. });
    let allowed = match (service.trim_start_matches("muster.v1."), method) {
        (_, _) if *caller == Caller::Owner => true,
        ("Peers", _) => matches!(caller, Caller::Member(_)),
        ("Agents" | "Witness", _) => matches!(caller, Caller::Agent { .. }),
        ("Blobs" | "FolderParts", _) => matches!(caller, Caller::Agent { .. } | Caller::Member(_)),
        ("Trust", "Enrol") => matches!(caller, Caller::Joiner { .. }),
        ("Trust", "Renew") => matches!(caller, Caller::Agent { .. } | Caller::User { .. }),
        ("Trust", "WhoAmI") => !matches!(caller, Caller::Joiner { .. }),
        ("Members", "ListMembers") => {
            return caller.require(AccessRole::Viewer, None, "list members");
        }
        ("Members" | "Trust", _) => {
            return caller.require(AccessRole::Admin, None, "administer members and tokens");
        }
        _ => is_person,
    };
    if allowed {
        return Ok(());
    }
    Err(forbidden(format!("{caller} has no business with {service}/{method}")))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_state::State;
    use tokio::sync::watch;

    use super::*;

    fn guard() -> Guard {
        let (_, states) = watch::channel(Arc::new(State::new()));
        let (_, changes) = watch::channel(0);
        Guard::new(Some("secret".into()), Authorities::new(states, changes), Activity::new())
    }

    #[test]
    fn only_the_exact_token_of_the_data_directory_is_the_owners() {
        let guard = guard();
        let path = "/muster.v1.Muster/Apply";
        assert_eq!(guard.admit(None, Some("secret"), path).unwrap(), Caller::Owner);
        for wrong in [None, Some(""), Some("secre"), Some("secret2"), Some("SECRET")] {
            assert!(guard.admit(None, wrong, path).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn each_service_is_for_some() {
        let agent = Caller::Agent { node: "n".into(), agent: "a".into() };
        let joiner = Caller::Joiner { token: TokenId("join-x".into()), hash: [0; 32] };
        let viewer = Grant { namespace: None, role: AccessRole::Viewer };
        let user = Caller::User {
            name: "u".into(),
            groups: [].into(),
            grants: Arc::new([viewer]),
            rules: [].into(),
        };
        let cases = [
            ("/muster.v1.Peers/Deliver", [true, false, false, false]),
            ("/muster.v1.Agents/Session", [false, true, false, false]),
            ("/muster.v1.Witness/Ask", [false, true, false, false]),
            ("/muster.v1.Blobs/GetBlobs", [true, true, false, false]),
            ("/muster.v1.FolderParts/GetParts", [true, true, false, false]),
            ("/muster.v1.Folders/SendFolder", [false, false, false, true]),
            ("/muster.v1.Trust/Enrol", [false, false, true, false]),
            ("/muster.v1.Trust/Renew", [false, true, false, true]),
            ("/muster.v1.Trust/CreateToken", [false, false, false, false]),
            ("/muster.v1.Members/ListMembers", [false, false, false, true]),
            ("/muster.v1.Members/Backup", [false, false, false, false]),
            ("/muster.v1.Muster/Apply", [false, false, false, true]),
            ("/muster.v1.Other/Thing", [false, false, false, true]),
        ];
        for (path, expected) in cases {
            let of = |caller: &Caller| check(caller, path).is_ok();
            let found = [of(&Caller::Member(1)), of(&agent), of(&joiner), of(&user)];
            assert_eq!(found, expected, "{path}");
            assert!(of(&Caller::Owner));
        }
    }
}
