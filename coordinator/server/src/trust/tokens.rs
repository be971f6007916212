//! Creates and lists the tokens of users.

use std::collections::BTreeSet;

use muster_apiserver::{
    Caller, CredentialRequest, DEFAULT_TOKEN_TTL, IssuedCredential, audit, issue_credential,
    status_of, with_code,
};
use muster_driver::{Driver, DriverError};
use muster_model::{
    AccessRole, CredentialKind, ErrorCode, Grant, Millis, Namespace, PersonName, Reason, Timestamp,
    TokenId,
};
use muster_proto::v1 as wire;
use muster_state::{Basis, People, State, Token, TokenPurpose};
use muster_trust::{Fingerprint, Seed};
use tonic::{Code, Status};

use super::api::invalid;

/// A request for a user's API token.
pub(super) struct UserTokenRequest {
    pub(super) caller: Caller,
    /// Whether the caller has presented a certificate instead of a token.
    pub(super) has_certificate: bool,
    pub(super) user: wire::UserPurpose,
    pub(super) ttl: Option<Millis>,
    pub(super) seed: Seed,
    pub(super) ca: Fingerprint,
}

/// Creates a token for the named user if an admin asks, and otherwise for the caller.
pub(super) async fn create(
    driver: &Driver,
    request: UserTokenRequest,
) -> Result<wire::CreateTokenReply, Status> {
    let UserTokenRequest { caller, user, .. } = &request;
    let is_own_name = matches!(caller, Caller::User { name, .. } if *name == user.name);
    let is_own = user.name.is_empty() || (is_own_name && !caller.has_role(AccessRole::Admin, None));
    let mut ttl = request.ttl;
    let mut roles = String::new();

    let basis = if is_own {
        ttl = ttl.or(Some(DEFAULT_TOKEN_TTL));
        own_basis(&request)?
    } else {
        caller.require(AccessRole::Admin, None, "create tokens for other users")?;
        let name = person_name(&user.name)?;
        let grants = grants(user)?;
        roles = grants.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        audit::detail(&roles);

        Basis::Admin { name, grants }
    };

    let UserTokenRequest { user, seed, ca, .. } = request;
    let kind = CredentialKind::Api;
    let request = CredentialRequest { basis, kind, ttl, description: user.description, seed, ca };
    let issued = issue_credential(driver, request).await.map_err(|error| refusal(&error))?;
    // The audit log has the token's id, which does not always name the user.
    if issued.token.name != issued.name {
        audit::detail(format!("for {}: {roles}", issued.name).trim_end_matches([':', ' ']));
    }
    Ok(created_token(issued))
}

/// Converts an error of issuing a token, and says how to get a second token for a user.
fn refusal(error: &DriverError) -> Status {
    let status = status_of(error);
    match error {
        DriverError::Rejected(reason @ Reason::TokenExists { .. }) => {
            let message = format!("{reason}; to give the user a further token, add --description");
            with_code(status.code(), reason.code(), message)
        }
        _ => status,
    }
}

/// Returns the credential from which a person's own token gets its rights.
fn own_basis(request: &UserTokenRequest) -> Result<Basis, Status> {
    let denied =
        |message: &str| with_code(Code::PermissionDenied, ErrorCode::PERMISSION_DENIED, message);
    if !request.user.grants.is_empty() {
        return Err(denied(
            "a token of your own has the roles of the credential that you use, so leave out \
             --grant; only an admin of the cluster grants roles",
        ));
    }
    if request.caller == Caller::Owner {
        return Err(invalid("name the user with --user, or the role of a machine with --role"));
    }
    // Otherwise a stolen certificate could be turned into a token.
    match request.caller.credential() {
        Some(credential) if !request.has_certificate => Ok(Basis::Credential(credential.clone())),
        _ => Err(denied(
            "only a person who has logged in with a token or through the provider can create a \
             token of their own",
        )),
    }
}

/// Lists a person's own credentials. An admin gets all tokens of the cluster instead, without the
/// logins and sessions of others, which are too many.
pub(super) fn list(state: &State, caller: &Caller) -> Vec<wire::TokenInfo> {
    let people = state.people();
    let own_id = caller.person().map(|person| person.id);
    if !caller.has_role(AccessRole::Admin, None) {
        let own = own_id.into_iter().flat_map(|id| people.credentials(id));
        return own.map(|(id, token)| token_info(&people, id, token)).collect();
    }

    let mut listed = Vec::new();
    for (id, token) in state.tables().tokens.iter() {
        let is_foreign_sign_in = token.holder.as_ref().is_some_and(|holder| {
            matches!(holder.kind, CredentialKind::Login | CredentialKind::Session)
                && Some(holder.person) != own_id
        });
        if !is_foreign_sign_in {
            listed.push(token_info(&people, id, token));
        }
    }
    listed
}

pub(super) fn person_name(name: &str) -> Result<PersonName, Status> {
    PersonName::new(&muster_model::canonical_user_name(name))
        .map_err(|error| invalid(format!("name: {name:?} is not a valid user name: {error}")))
}

/// Returns the seed that a client has sent, or a random one.
pub(super) fn seed(bytes: &[u8]) -> Result<Seed, Status> {
    if bytes.is_empty() {
        return Ok(Seed::random());
    }
    Seed::from_bytes(bytes).ok_or_else(|| invalid("seed: it must have 32 bytes"))
}

/// Validates and converts the grants of a request.
fn grants(user: &wire::UserPurpose) -> Result<Vec<Grant>, Status> {
    let mut grants = Vec::new();
    for (index, grant) in user.grants.iter().enumerate() {
        let role = AccessRole::named(&grant.role).ok_or_else(|| {
            invalid(format!(
                "grants[{index}].role: {:?} is not one of viewer, editor, admin",
                grant.role
            ))
        })?;
        let namespace = (!grant.namespace.is_empty())
            .then(|| Namespace::new(grant.namespace.clone()))
            .transpose()
            .map_err(|error| invalid(format!("grants[{index}].namespace: {error}")))?;
        grants.push(Grant { namespace, role });
    }
    Ok(grants)
}

/// Converts grants, and leaves out those that several groups or tokens repeat.
pub(super) fn grants_to_wire(grants: &[Grant]) -> Vec<wire::Grant> {
    let mut seen = BTreeSet::new();
    let mut converted = Vec::new();
    for grant in grants {
        if seen.insert(grant) {
            let namespace = grant.namespace.as_ref().map(ToString::to_string).unwrap_or_default();
            converted.push(wire::Grant { role: grant.role.to_string(), namespace });
        }
    }
    converted
}

pub(super) fn created_token(issued: IssuedCredential) -> wire::CreateTokenReply {
    wire::CreateTokenReply {
        id: issued.id.0,
        token: issued.token.expose(),
        user: issued.name,
        expires: issued.expires.map(|Timestamp(at)| at),
    }
}

pub(super) fn token_info(people: &People, id: &TokenId, token: &Token) -> wire::TokenInfo {
    let mut info = wire::TokenInfo {
        id: id.to_string(),
        created: token.created.0,
        expires: token.expires.map(|Timestamp(at)| at),
        kind: token.kind().map(CredentialKind::name).unwrap_or_default().into(),
        ..wire::TokenInfo::default()
    };
    match &token.purpose {
        TokenPurpose::Join { role, uses, used_by } => {
            info.purpose = "join".into();
            info.role = role.to_string();
            info.uses = *uses;
            info.used = u32::try_from(used_by.len()).unwrap_or(u32::MAX);
        }
        TokenPurpose::User { grants } => {
            info.purpose = "user".into();
            info.grants = grants_to_wire(grants);
        }
    }
    if let Some(holder) = &token.holder {
        let person = people.get(holder.person);
        info.user = person.map(|person| person.name.to_string()).unwrap_or_default();
        info.description.clone_from(&holder.description);
    }
    info
}
