//! Issues and ends the credentials of people. Only the leader can do either.

use muster_driver::{Driver, DriverError};
use muster_model::{CredentialKind, Millis, PersonFault, Reason, Timestamp, TokenId};
use muster_state::{Basis, Body, IssueCredential, PersonCommand, RemoveToken, State};
use muster_trust::{Fingerprint, Seed, UserToken};

use crate::audit;

/// The lifetime of a token that a person gets for themselves without naming one.
pub const DEFAULT_TOKEN_TTL: Millis = Millis(90 * 86_400_000);
/// Longer descriptions are cut.
const MAX_DESCRIPTION_CHARS: usize = 100;

/// What [`issue_credential`] is to issue.
#[derive(Debug, Clone)]
pub struct CredentialRequest {
    pub basis: Basis,
    pub kind: CredentialKind,
    /// How long it is valid, unless its basis allows less. `None` means for ever.
    pub ttl: Option<Millis>,
    /// Tells the credential from the person's others.
    pub description: String,
    /// A retry with the same seed returns the same credential.
    pub seed: Seed,
    /// The authority that the token pins.
    pub ca: Fingerprint,
}

/// A new credential with its secret.
#[derive(Debug, Clone)]
pub struct IssuedCredential {
    pub id: TokenId,
    pub token: UserToken,
    /// The name of the person.
    pub name: String,
    pub expires: Option<Timestamp>,
}

/// Issues a credential.
///
/// # Errors
/// When the basis does not allow it, or this member is not the leader.
pub async fn issue_credential(
    driver: &Driver,
    request: CredentialRequest,
) -> Result<IssuedCredential, DriverError> {
    let token = driver.read_linearizable(|state| new_token(state, &request)).await?;
    let id = TokenId::of_user_token(&token.name);
    audit::object("tokens", "", &id.0);

    let description = request.description.chars().filter(|c| !c.is_control());
    let issue = IssueCredential {
        id: id.clone(),
        hash: token.hash().0,
        kind: request.kind,
        ttl: request.ttl,
        description: description.take(MAX_DESCRIPTION_CHARS).collect(),
        basis: request.basis,
    };
    driver.submit(None, Body::Person(Box::new(PersonCommand::Issue(issue)))).await?;
    driver.broadcast_commit().await?;

    let people = driver.read_linearizable(State::people).await?;
    let stored = people.token(&id);
    let person = stored.and_then(|stored| people.get(stored.holder.as_ref()?.person));
    let Some((stored, person)) = stored.zip(person) else {
        return Err(DriverError::Rejected(PersonFault::CredentialEnded.into()));
    };
    Ok(IssuedCredential { id, token, name: person.name.to_string(), expires: stored.expires })
}

/// Derives the token for a request. An admin's first token for a user has the id
/// `user-NAME`, and a request without a description is refused while that exists. A namesake never
/// gets that id, which earlier certificates may name.
fn new_token(state: &State, request: &CredentialRequest) -> UserToken {
    let CredentialRequest { seed, ca, kind, .. } = request;
    if let Basis::Admin { name, .. } = &request.basis
        && *kind == CredentialKind::Api
        && muster_model::is_dns1035_label(name.as_str())
    {
        let people = state.people();
        let token = UserToken::new(name.as_str(), seed, *ca);
        let is_free = people.token(&TokenId::of_user_token(name.as_str())).is_none_or(|stored| {
            stored.hash == token.hash().0 || stored.has_expired(muster_driver::Clock.now())
        });
        let is_additional = !is_free && !request.description.is_empty();
        if !is_additional && people.owner_name(name.as_str()).0 == name.as_str() {
            return token;
        }
    }
    UserToken::with_unique_name(kind.name(), seed, *ca)
}

/// Returns the basis for redeeming an invitation, or `None` if `text` does not have the form of
/// one.
pub fn invitation_basis(text: &str) -> Option<Basis> {
    let (name, hash) = UserToken::parse_bearer(text.trim())?;
    let is_invitation = name.strip_prefix(CredentialKind::Invitation.name())?.starts_with('_');
    is_invitation.then(|| Basis::Invitation { id: TokenId::of_user_token(&name), hash: hash.0 })
}

/// Ends a credential with the sessions that were issued for it, unless it has ended already.
///
/// # Errors
/// When this member is not the leader.
pub async fn end_credential(driver: &Driver, id: &TokenId) -> Result<(), DriverError> {
    audit::object("tokens", "", &id.0);
    match driver.submit(None, Body::RemoveToken(RemoveToken { id: id.clone() })).await {
        Ok(_) => driver.broadcast_commit().await,
        Err(DriverError::Rejected(Reason::TokenNotFound { .. })) => Ok(()),
        Err(error) => Err(error),
    }
}
