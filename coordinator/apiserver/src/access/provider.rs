//! Turns the result of a single sign-on into the basis of a credential, or into a refusal.

use muster_model::{ErrorCode, PersonName, ProviderIdentity};
use muster_oidc::{Error, Identity};
use muster_state::{Basis, ProviderClaims};
use tonic::{Code, Status};

use crate::audit;
use crate::grpc_status::with_code;

/// Returns the basis on which a person whom the provider has authenticated gets a credential.
///
/// # Errors
/// When the provider's name for the person is not a valid user name.
pub fn provider_basis(identity: Identity) -> Result<Basis, Status> {
    let Identity { issuer, subject, name, is_name_verified, groups } = identity;
    let name = PersonName::new(&name).map_err(|error| {
        let message = format!(
            "the identity provider calls you {name:?}, but {error}; an admin can choose another \
             claim with --oidc-name-claim"
        );
        with_code(Code::Unauthenticated, ErrorCode::SIGN_IN_FAILED, message)
    })?;
    let identity = ProviderIdentity { issuer, subject };
    Ok(Basis::Provider(ProviderClaims { identity, name, is_name_verified, groups }))
}

/// Returns the status for a failed sign-in, and gives its cause to the audit log. A provider that
/// is down is not `Unavailable`, because clients would retry that on the other members.
pub fn provider_status(error: &Error) -> Status {
    let code = match error {
        Error::Unreachable(_) | Error::Misconfigured(_) => Code::FailedPrecondition,
        _ => Code::Unauthenticated,
    };
    let message = error.to_string();
    audit::detail(&message);
    with_code(code, ErrorCode::SIGN_IN_FAILED, message)
}
