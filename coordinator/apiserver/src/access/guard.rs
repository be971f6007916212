//! Identifies the caller of a request and checks that it may use the service.

use std::sync::Arc;

use muster_model::{
    AccessRole, CredentialKind, ErrorCode, Grant, OPERATOR_USER, PersonId, TokenId, UserName,
};
use muster_state::{Person, Token};
use muster_trust::{Issuance, JoinToken, Peer, Subject, UserToken};
use tonic::{Code, Status};

use super::activity::Activity;
use super::auth::{AuthCache, AuthSnapshot};
use super::caller::{Caller, FORWARDED_CREDENTIAL_PREFIX, SignedIn, forbidden};
use super::rbac::AccountToken;
use super::rights::{Proof, Reliance};
use crate::audit::{self, AuditLog};
use crate::grpc_status::with_code;
use muster_driver::Clock;

/// Authenticates requests and restricts each service to the callers it is meant for.
#[derive(Debug)]
pub struct Guard {
    /// The token in the data directory. Set only for a plaintext listener on loopback.
    owner_token: Option<String>,
    pub(super) auth_cache: AuthCache,
    activity: Activity,
    audit_log: AuditLog,
}

/// Compares two byte strings without revealing through timing where they differ.
fn equal_in_constant_time(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |different, (x, y)| different | (x ^ y)) == 0
}

/// Builds an `Unauthenticated` status.
pub(super) fn unauthenticated(message: &'static str) -> Status {
    with_code(Code::Unauthenticated, ErrorCode::UNAUTHENTICATED, message)
}

impl Guard {
    /// Creates a guard that checks requests against `auth_cache` and records them in `activity`.
    pub fn new(
        owner_token: Option<String>,
        auth_cache: AuthCache,
        activity: Activity,
        audit_log: AuditLog,
    ) -> Self {
        Self { owner_token, auth_cache, activity, audit_log }
    }

    /// Returns the log in which listeners record the requests that they pass to this guard.
    pub fn audit_log(&self) -> &AuditLog {
        &self.audit_log
    }

    /// Identifies the caller by the certificate of `peer`, or else by the `bearer` token, and
    /// checks that it may use the service at `path`.
    ///
    /// # Errors
    /// When the credentials are missing or invalid, or the caller may not use the service.
    pub fn admit(
        &self,
        peer: Option<&Peer>,
        bearer: Option<&str>,
        path: &str,
    ) -> Result<Caller, Status> {
        let certificate = peer.and_then(|peer| Some((peer.subject.as_ref()?, peer.issued)));
        let caller = match (certificate, bearer) {
            (Some((subject, issued)), _) => self.authenticate_certificate(subject, issued)?,
            (None, Some(bearer)) => self.authenticate_bearer(bearer)?,
            (None, None) => {
                return Err(unauthenticated(
                    "no credentials were given; pass a token with --token-file, or log in with \
                     `muster login`",
                ));
            }
        };
        audit::caller(&caller);
        authorize_service(&caller, path)?;
        self.activity.touch();
        Ok(caller)
    }

    /// Identifies the person behind the session of a browser. [`Self::admit`] refuses sessions.
    ///
    /// # Errors
    /// When `bearer` is not a valid session.
    pub fn admit_session(&self, bearer: &str) -> Result<Caller, Status> {
        let auth = self.auth_cache.snapshot();
        let session = UserToken::parse_bearer(bearer).and_then(|(name, hash)| {
            let id = TokenId::of_user_token(&name);
            let token = auth.people.token(&id)?;
            let is_session = token.kind() == Some(CredentialKind::Session);
            (is_session && equal_in_constant_time(&token.hash, &hash.0)).then_some((id, token))
        });
        let (id, token) =
            session.ok_or_else(|| unauthenticated("the session has ended; sign in again"))?;
        let caller = token_caller(&auth, &id, token)?;
        audit::caller(&caller);
        self.activity.touch();
        Ok(caller)
    }

    /// Returns the current permissions of a credential whose secret has been checked earlier.
    ///
    /// # Errors
    /// When it has been removed or has expired.
    pub fn credential_caller(&self, id: &TokenId) -> Result<Caller, Status> {
        let auth = self.auth_cache.snapshot();
        let token = auth.people.token(id);
        let token = token.ok_or_else(|| unauthenticated("the session has ended; sign in again"))?;
        token_caller(&auth, id, token)
    }

    /// Returns the current permissions of the owner of a job or an object.
    ///
    /// # Errors
    /// When the owner has been removed.
    pub fn owner_caller(&self, owner: &UserName) -> Result<Caller, Status> {
        if owner.0 == OPERATOR_USER {
            return Ok(Caller::Owner);
        }
        if self.auth_cache.snapshot().people.is_removed(owner) {
            let message = format!("the user {owner} was removed from this cluster");
            return Err(with_code(Code::Unauthenticated, ErrorCode::UNAUTHENTICATED, message));
        }
        Ok(self.user_by_name(owner.login_name(), &[]))
    }

    /// Identifies the caller from the subject of a certificate.
    pub(super) fn authenticate_certificate(
        &self,
        subject: &Subject,
        issued: Issuance,
    ) -> Result<Caller, Status> {
        if self.auth_cache.snapshot().is_revoked(&subject.to_string(), issued) {
            let preparation = match subject {
                Subject::Agent { .. } => "delete agent/trust in the node's data directory and ",
                _ => "",
            };
            return Err(with_code(
                Code::Unauthenticated,
                ErrorCode::UNAUTHENTICATED,
                format!(
                    "the certificate of {subject} was revoked; if that was a mistake, \
                     {preparation}join again with a token"
                ),
            ));
        }
        Ok(match subject {
            Subject::Member { id } => Caller::Member(*id),
            Subject::Agent { node, agent } => {
                Caller::Agent { node: node.clone(), agent: agent.clone() }
            }
            Subject::User { name } if name == OPERATOR_USER => Caller::Owner,
            Subject::User { name } => self.certified_user(name, issued)?,
        })
    }

    /// A certificate has the permissions of the token for which it was issued, and names it.
    fn certified_user(&self, token_name: &str, issued: Issuance) -> Result<Caller, Status> {
        if let Some(admitted) = self.admit_notebook(token_name) {
            return admitted;
        }

        let auth = self.auth_cache.snapshot();
        let id = TokenId::of_user_token(token_name);
        let token = auth.people.token(&id).filter(|token| !token.has_expired(Clock.now()));
        let token = token.ok_or_else(|| {
            unauthenticated(
                "the user of this certificate is no longer known: the token was removed or has \
                 expired; ask an admin of the cluster for a new one",
            )
        })?;
        let caller = token_caller(&auth, &id, token)?;
        if let Caller::User { name, .. } = &caller
            && auth.is_revoked(&format!("user/{name}"), issued)
        {
            return Err(unauthenticated("the certificate was revoked; log in again with a token"));
        }
        Ok(caller.with_proof(Proof::Certificate { token_name: token_name.to_owned(), issued }))
    }

    /// Returns the caller of a request that another member authenticated and forwarded. `user` is
    /// its [`Caller::forwarded_name`].
    pub fn forwarded_caller(&self, user: &str, groups: &[String]) -> Caller {
        if user.is_empty() {
            return Caller::Owner;
        }
        let Some(id) = user.strip_prefix(FORWARDED_CREDENTIAL_PREFIX) else {
            return self.user_by_name(user, groups);
        };
        // A credential that has ended since the other member checked it allows nothing.
        self.credential_caller(&TokenId(id.to_owned())).unwrap_or_else(|_| Caller::User {
            name: audit::ANONYMOUS_USER.into(),
            groups: [].into(),
            grants: [].into(),
            rules: [].into(),
            person: None,
            notebook: None,
            reliance: Reliance::default(),
        })
    }

    /// Returns a receiver that is notified when permissions may have changed, shortly after the
    /// state has.
    pub fn changes(&self) -> tokio::sync::watch::Receiver<u64> {
        self.auth_cache.changes.clone()
    }

    /// Returns the named user with their current permissions, which include the roles of all their
    /// API tokens.
    pub fn user_by_name(&self, name: &str, groups: &[String]) -> Caller {
        if let Some(notebook) = self.notebook_caller(name) {
            return notebook;
        }
        named_user(&self.auth_cache.snapshot(), name, groups)
    }

    fn authenticate_bearer(&self, bearer: &str) -> Result<Caller, Status> {
        if let Some((id, hash)) = JoinToken::parse_bearer(bearer) {
            // The state machine on the leader validates join tokens.
            return Ok(Caller::Joiner { token: TokenId(format!("join-{id}")), hash: hash.0 });
        }
        if let Some((name, hash)) = UserToken::parse_bearer(bearer) {
            return self.authenticate_user_token(&name, &hash.0);
        }
        let owner = self.owner_token.as_ref();
        if owner.is_some_and(|owner| equal_in_constant_time(owner.as_bytes(), bearer.as_bytes())) {
            return Ok(Caller::Owner);
        }
        Err(unauthenticated(
            "the token is missing or wrong; it is in the coordinator's data directory, in a file \
             that only its owner can read: pass it with --token-file",
        ))
    }

    fn authenticate_user_token(&self, name: &str, hash: &[u8; 32]) -> Result<Caller, Status> {
        let auth = self.auth_cache.snapshot();
        let id = TokenId::of_user_token(name);
        let token = auth.people.token(&id);
        let Some(token) = token.filter(|token| equal_in_constant_time(&token.hash, hash)) else {
            return Err(unauthenticated(
                "the user token is not known here: it was removed, replaced, has expired, or is \
                 another cluster's; log in again with `muster login`, or ask an admin of the \
                 cluster for a new one",
            ));
        };
        if token.kind() == Some(CredentialKind::Session) {
            return Err(unauthenticated(
                "this is the session of a browser, which works only for the web page; `muster \
                 token create` makes a token for the APIs",
            ));
        }
        token_caller(&auth, &id, token)
    }
}

/// Returns a person or a service account with the roles of all their API tokens.
pub(super) fn named_user(auth: &AuthSnapshot, name: &str, groups: &[String]) -> Caller {
    let person = auth.people.named(name);
    let tokens: Vec<&Token> = match person {
        Some((id, _)) => auth.people.credentials(id).map(|(_, token)| token).collect(),
        None => {
            let token = auth.people.token(&TokenId::of_user_token(name));
            token.filter(|token| token.holder.is_none()).into_iter().collect()
        }
    };

    let mut grants = Vec::new();
    for token in tokens {
        if token.kind() == Some(CredentialKind::Api) && !token.has_expired(Clock.now()) {
            grants.extend_from_slice(token.grants());
        }
    }
    let person = person.map(|(id, person)| signed_in(auth, id, person, None));
    user_with_bindings(auth, name.to_owned(), grants, groups, person)
}

/// Returns the caller that a token stands for. Its secret must have been checked.
fn token_caller(auth: &AuthSnapshot, id: &TokenId, token: &Token) -> Result<Caller, Status> {
    let expiry_message = match token.kind() {
        Some(CredentialKind::Api) => {
            "the user token has expired; ask an admin of the cluster for a new one"
        }
        Some(CredentialKind::Login) => "the login has expired; log in again with `muster login`",
        Some(CredentialKind::Session) => "the session has expired; sign in again",
        Some(CredentialKind::Invitation) => {
            return Err(unauthenticated(
                "this is an invitation, which works only for signing in: `muster --token-file \
                 FILE login URL`",
            ));
        }
        None => return Err(unauthenticated("this is a join token, not a user token")),
    };
    if token.has_expired(Clock.now()) {
        return Err(unauthenticated(expiry_message));
    }

    let grants = token.grants().to_vec();
    let proof = Proof::Token(id.clone());
    let Some(holder) = &token.holder else {
        let name = resolve_account(auth, id.user_token_name().unwrap_or_default())?;
        return Ok(user_with_bindings(auth, name, grants, &[], None).with_proof(proof));
    };
    let person = auth.people.get(holder.person).filter(|person| person.removed.is_none());
    let person = person.ok_or_else(|| unauthenticated("the user was removed from this cluster"))?;
    let signed_in = signed_in(auth, holder.person, person, Some(id.clone()));
    Ok(user_with_bindings(auth, person.name.to_string(), grants, &[], Some(signed_in))
        .with_proof(proof))
}

pub(super) fn signed_in(
    auth: &AuthSnapshot,
    id: PersonId,
    person: &Person,
    credential: Option<TokenId>,
) -> SignedIn {
    let groups_expire = auth.groups_ttl.and_then(|ttl| person.provider_groups_expire(ttl));
    let groups = if groups_expire.is_some_and(|at| at <= Clock.now()) {
        person.groups.iter().cloned().collect()
    } else {
        person.all_groups().cloned().collect()
    };
    SignedIn { id, owner: person.owner.clone(), groups, groups_expire, credential }
}

/// Builds a user from `grants` plus the permissions given by role bindings.
pub(super) fn user_with_bindings(
    auth: &AuthSnapshot,
    name: String,
    mut grants: Vec<Grant>,
    impersonated_groups: &[String],
    person: Option<SignedIn>,
) -> Caller {
    let groups = match &person {
        Some(person) if impersonated_groups.is_empty() => &person.groups,
        _ => impersonated_groups,
    };
    grants.extend(auth.rbac.grants(&name, groups));
    let rules = auth.rbac.rules(&name, groups).into();
    let person = person.map(Arc::new);
    Caller::User {
        name,
        groups: impersonated_groups.into(),
        grants: grants.into(),
        rules,
        person,
        notebook: None,
        reliance: Reliance::default(),
    }
}

/// Maps the name of a service account's token to the account's user name. Other names are returned
/// unchanged.
fn resolve_account(auth: &AuthSnapshot, name: &str) -> Result<String, Status> {
    let Some(account) = AccountToken::from_name(name) else { return Ok(name.to_owned()) };
    if auth.rbac.account(&account.user) == Some(&account.uid) {
        return Ok(account.user);
    }
    Err(unauthenticated(
        "the service account of this token was deleted; create a new account and a token for it",
    ))
}

/// Checks that the caller may use the service at `path`. Handlers check permissions that depend on
/// a namespace.
fn authorize_service(caller: &Caller, path: &str) -> Result<(), Status> {
    let mut parts = path.trim_start_matches('/').splitn(2, '/');
    let service = parts.next().unwrap_or_default();
    let method = parts.next().unwrap_or_default();
    let is_user = matches!(caller, Caller::Owner | Caller::User { .. });
    let allowed = match (service.trim_start_matches("muster.v1."), method) {
        (_, _) if *caller == Caller::Owner => true,
        ("Peers" | "Gateways", _) => matches!(caller, Caller::Member(_)),
        ("Agents" | "Witness", _) => matches!(caller, Caller::Agent { .. }),
        ("Blobs", _) => matches!(caller, Caller::Agent { .. } | Caller::Member(_)),
        ("Trust", "Enrol") => matches!(caller, Caller::Joiner { .. }),
        ("Trust", "Renew") => matches!(caller, Caller::Agent { .. } | Caller::User { .. }),
        ("Trust", "WhoAmI") => !matches!(caller, Caller::Joiner { .. }),
        // People manage their own tokens, and the handlers check which those are.
        ("Trust", "CreateToken" | "ListTokens" | "RemoveToken") if caller.person().is_some() => {
            true
        }
        ("People", "GetMemberships") => is_user,
        ("People", _) => return caller.require(AccessRole::Admin, None, "administer users"),
        ("Members", "ListMembers") => {
            return caller.require(AccessRole::Viewer, None, "list members");
        }
        ("Members" | "Trust", _) => {
            return caller.require(AccessRole::Admin, None, "administer members and tokens");
        }
        _ => is_user,
    };
    if allowed {
        return Ok(());
    }
    Err(forbidden(format!("{caller} is not allowed to call {service}/{method}")))
}

#[cfg(test)]
mod tests {
    use muster_state::State;
    use tokio::sync::watch;

    use super::*;

    fn guard() -> Guard {
        let (_, states) = watch::channel(Arc::new(State::new()));
        let (_, changes) = watch::channel(0);
        let audit_log = AuditLog::start("never-written".as_ref()).unwrap();
        Guard::new(
            Some("secret".into()),
            AuthCache::new(states, changes, None),
            Activity::new(),
            audit_log,
        )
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
            person: None,
            notebook: None,
            reliance: Reliance::default(),
        };

        let cases = [
            ("/muster.v1.Peers/Deliver", [true, false, false, false]),
            ("/muster.v1.Agents/Session", [false, true, false, false]),
            ("/muster.v1.Witness/Ask", [false, true, false, false]),
            ("/muster.v1.Blobs/GetBlobs", [true, true, false, false]),
            ("/muster.v1.Gateways/Connect", [true, false, false, false]),
            ("/muster.v1.Folders/SendFolder", [false, false, false, true]),
            ("/muster.v1.Trust/Enrol", [false, false, true, false]),
            ("/muster.v1.Trust/Renew", [false, true, false, true]),
            ("/muster.v1.Trust/CreateToken", [false, false, false, false]),
            ("/muster.v1.People/RemovePerson", [false, false, false, false]),
            ("/muster.v1.Members/ListMembers", [false, false, false, true]),
            ("/muster.v1.Members/Backup", [false, false, false, false]),
            ("/muster.v1.Muster/Apply", [false, false, false, true]),
            ("/muster.v1.Other/Thing", [false, false, false, true]),
        ];

        for (path, expected) in cases {
            let is_allowed = |caller: &Caller| authorize_service(caller, path).is_ok();
            let found = [
                is_allowed(&Caller::Member(1)),
                is_allowed(&agent),
                is_allowed(&joiner),
                is_allowed(&user),
            ];
            assert_eq!(found, expected, "{path}");
            assert!(is_allowed(&Caller::Owner));
        }
    }
}
