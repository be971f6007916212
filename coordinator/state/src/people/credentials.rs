//! Issues and ends the credentials of people.

use muster_model::{
    CredentialKind, Grant, Millis, PersonFault, PersonId, PersonName, ProviderIdentity, Reason,
    Timestamp, TokenId,
};

use super::commands::{new_person, storable_groups};
use super::{Holder, People, Person, ProviderLink};
use crate::draft::Draft;
use crate::record::{Token, TokenPurpose};

/// How many expired tokens a new credential removes. It keeps the entry of a sign-in small.
const CLEAN_UP_BATCH: usize = 32;
/// The longest life of an API token that is made with a login.
const MAX_TTL_FROM_LOGIN: Millis = Millis(90 * 86_400_000);

/// Issues a credential. Repeating the command has no effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssueCredential {
    pub id: TokenId,
    /// See [`Token::hash`].
    pub hash: [u8; 32],
    pub kind: CredentialKind,
    /// How long it is valid, unless its basis allows less. `None` means for ever.
    pub ttl: Option<Millis>,
    /// See [`Holder::description`].
    pub description: String,
    pub basis: Basis,
}

/// Why a credential is issued, and to whom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Basis {
    /// An admin asks for it. The person is added if necessary.
    Admin { name: PersonName, grants: Vec<Grant> },
    /// The person has presented this credential, whose rights the new one gets.
    Credential(TokenId),
    /// Somebody has presented an invitation, which is used up.
    Invitation { id: TokenId, hash: [u8; 32] },
    /// The provider has authenticated the person, who is added if necessary.
    Provider(ProviderClaims),
}

/// What a provider has confirmed about somebody who signs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProviderClaims {
    pub identity: ProviderIdentity,
    /// Used only at the first sign-in: a person keeps their name.
    pub name: PersonName,
    /// Whether the name is an e-mail address that the provider has verified.
    pub is_name_verified: bool,
    pub groups: Vec<String>,
}

/// What a basis allows.
struct Terms {
    person: PersonId,
    grants: Vec<Grant>,
    parent: Option<TokenId>,
    latest_expiry: Option<Timestamp>,
}

impl Terms {
    fn new(person: PersonId, grants: &[Grant]) -> Self {
        Self { person, grants: grants.to_vec(), parent: None, latest_expiry: None }
    }
}

pub(super) fn issue(draft: &mut Draft<'_>, issue: &IssueCredential) -> Result<(), Reason> {
    let people = draft.base.people();
    if let Some(existing) = people.token(&issue.id) {
        // An identical token means that the client is retrying after a lost reply.
        if existing.hash == issue.hash {
            return Ok(());
        }
        if !existing.has_expired(draft.now) {
            return Err(Reason::TokenExists { token: issue.id.clone() });
        }
    }

    let terms = match &issue.basis {
        Basis::Admin { name, grants } => Terms::new(find_or_add(draft, &people, name)?, grants),
        Basis::Credential(id) => derive(draft, id, issue.kind)?,
        Basis::Invitation { id, hash } => redeem(draft, id, hash, issue.kind)?,
        Basis::Provider(claims) => Terms::new(sign_in(draft, &people, claims)?, &[]),
    };
    for id in people.expired_tokens(draft.now).take(CLEAN_UP_BATCH) {
        draft.set_token(id.clone(), None);
    }
    make_room(draft, &people, &terms, issue.kind)?;

    let requested_expiry = issue.ttl.map(|ttl| draft.now.plus(ttl));
    let holder = Holder {
        person: terms.person,
        kind: issue.kind,
        parent: terms.parent,
        description: issue.description.clone(),
    };
    let token = Token {
        hash: issue.hash,
        purpose: TokenPurpose::User { grants: terms.grants },
        created: draft.now,
        expires: requested_expiry.into_iter().chain(terms.latest_expiry).min(),
        holder: Some(holder),
    };
    draft.set_token(issue.id.clone(), Some(token));
    Ok(())
}

fn find_or_add(
    draft: &mut Draft<'_>,
    people: &People,
    name: &PersonName,
) -> Result<PersonId, PersonFault> {
    if let Some((id, _)) = people.named(name.as_str()) {
        return Ok(id);
    }
    let (id, person) = new_person(draft, name)?;
    draft.set_person(id, person);
    Ok(id)
}

/// Returns the terms for a credential that its holder asks for with another one.
fn derive(draft: &Draft<'_>, id: &TokenId, kind: CredentialKind) -> Result<Terms, PersonFault> {
    let token = draft.token(id).filter(|token| !token.has_expired(draft.now));
    let token = token.ok_or(PersonFault::CredentialEnded)?;
    let holder = token.holder.as_ref().ok_or(PersonFault::CredentialEnded)?;

    let mut terms = Terms::new(holder.person, token.grants());
    terms.parent = Some(id.clone());
    terms.latest_expiry = token.expires;
    match (holder.kind, kind) {
        // A sign-in is short by design, and says nothing about how long the person may stay.
        (CredentialKind::Login, CredentialKind::Api) if holder.parent.is_none() => {
            terms.latest_expiry = Some(draft.now.plus(MAX_TTL_FROM_LOGIN));
        }
        (CredentialKind::Api | CredentialKind::Login, CredentialKind::Api)
        | (CredentialKind::Api, CredentialKind::Login)
        | (
            CredentialKind::Api | CredentialKind::Login | CredentialKind::Session,
            CredentialKind::Session,
        ) => {}
        (from, to) => return Err(PersonFault::WrongKind { from, to }),
    }
    Ok(terms)
}

fn redeem(
    draft: &mut Draft<'_>,
    id: &TokenId,
    hash: &[u8; 32],
    kind: CredentialKind,
) -> Result<Terms, PersonFault> {
    let token =
        draft.token(id).filter(|token| token.hash == *hash && !token.has_expired(draft.now));
    let token = token.ok_or(PersonFault::InvitationInvalid)?;
    let holder = token.holder.as_ref().filter(|holder| holder.kind == CredentialKind::Invitation);
    let holder = holder.ok_or(PersonFault::InvitationInvalid)?;
    if kind == CredentialKind::Invitation {
        return Err(PersonFault::WrongKind { from: holder.kind, to: kind });
    }

    let terms = Terms::new(holder.person, token.grants());
    draft.set_token(id.clone(), None);
    Ok(terms)
}

/// Finds, links or adds the person who signs in, and stores their groups.
fn sign_in(
    draft: &mut Draft<'_>,
    people: &People,
    claims: &ProviderClaims,
) -> Result<PersonId, PersonFault> {
    let linked = people.linked_to(&claims.identity).find(|(_, person)| person.removed.is_none());
    let (id, mut person) = match linked {
        Some((id, person)) => (id, person.clone()),
        None => first_sign_in(draft, people, claims)?,
    };
    person.link = ProviderLink::Linked(claims.identity.clone());
    person.provider_groups = storable_groups(&person.name, claims.groups.iter())?;
    person.signed_in = Some(draft.now);
    draft.set_person(id, person);
    Ok(id)
}

/// Returns the person for an account at the provider that is not linked to anybody now.
fn first_sign_in(
    draft: &Draft<'_>,
    people: &People,
    claims: &ProviderClaims,
) -> Result<(PersonId, Person), PersonFault> {
    let name = claims.name.clone();
    let was_removed = people.linked_to(&claims.identity).next().is_some();
    if let Some((id, person)) = people.named(name.as_str()) {
        let may_link = match person.link {
            ProviderLink::Awaited => true,
            ProviderLink::Unlinked => claims.is_name_verified && !was_removed,
            ProviderLink::Linked(_) => false,
        };
        if !may_link {
            return Err(PersonFault::NotLinked { name });
        }
        return Ok((id, person.clone()));
    }

    // The name counts too: the person may have had only tokens, or have a new account.
    let new = new_person(draft, &name)?;
    if was_removed || !people.resembling(&name).is_empty() {
        return Err(PersonFault::Removed { name });
    }
    Ok(new)
}

/// Keeps a person within the limit for a kind of credential. Programs depend on API tokens, so
/// only other kinds give way.
fn make_room(
    draft: &mut Draft<'_>,
    people: &People,
    terms: &Terms,
    kind: CredentialKind,
) -> Result<(), Reason> {
    let mut valid = Vec::new();
    for (id, token) in people.credentials(terms.person) {
        if token.has_expired(draft.now) {
            draft.set_token(id.clone(), None);
        } else if token.kind() == Some(kind) {
            valid.push((token.created, id));
        }
    }
    let limit = kind.limit();
    if valid.len() < limit {
        return Ok(());
    }

    if kind == CredentialKind::Api {
        let person = people.get(terms.person).ok_or(PersonFault::CredentialEnded)?;
        return Err(PersonFault::TooManyTokens { name: person.name.clone(), limit }.into());
    }
    let replaceable = valid.into_iter().filter(|(_, id)| terms.parent.as_ref() != Some(*id));
    if let Some((_, oldest)) = replaceable.min() {
        retire(draft, people, oldest)?;
    }
    match &terms.parent {
        Some(parent) if draft.token(parent).is_none() => Err(PersonFault::CredentialEnded.into()),
        _ => Ok(()),
    }
}

/// Removes a token and everything that was made with it, so that removing `user-NAME` ends all
/// access that it gave. That also works after its holder has retired it.
pub(crate) fn end(draft: &mut Draft<'_>, people: &People, id: &TokenId) -> Result<(), Reason> {
    if people.token(id).is_none() && people.children(id).next().is_none() {
        return Err(Reason::TokenNotFound { token: id.clone() });
    }

    let mut pending = vec![id];
    while let Some(id) = pending.pop() {
        let children = people.children(id).map(|(child, _)| child);
        pending.extend(children.filter(|child| draft.token(child).is_some()));
        if draft.token(id).is_some() {
            draft.set_token(id.clone(), None);
        }
    }
    Ok(())
}

/// Removes a credential with its sessions and logins. Its API tokens pass to its parent, so that
/// they still end with the credential from which they descend.
pub(super) fn retire(draft: &mut Draft<'_>, people: &People, id: &TokenId) -> Result<(), Reason> {
    let holder = people.token(id).and_then(|token| token.holder.as_ref());
    let holder = holder.ok_or_else(|| Reason::TokenNotFound { token: id.clone() })?;
    let heir = holder.parent.as_ref().unwrap_or(id);

    let mut pending = vec![id];
    while let Some(id) = pending.pop() {
        draft.set_token(id.clone(), None);
        for (child, _) in people.children(id) {
            let Some(mut token) = draft.token(child).cloned() else { continue };
            match &mut token.holder {
                Some(holder) if holder.kind == CredentialKind::Api => {
                    holder.parent = Some(heir.clone());
                    draft.set_token(child.clone(), Some(token));
                }
                _ => pending.push(child),
            }
        }
    }
    Ok(())
}
