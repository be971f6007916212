//! Turns the result of a single sign-on into the basis of a credential, or into a refusal.

use muster_driver::DriverError;
use muster_model::{
    ErrorCode, PersonFault, PersonName, ProviderIdentity, Reason, canonical_user_name,
};
use muster_oidc::{Error, Identity};
use muster_state::{Basis, ProviderClaims};
use tonic::{Code, Status};

use crate::audit;
use crate::grpc_status::{status_of, with_code};

/// Returns the basis on which a person whom the provider has authenticated gets a credential.
///
/// # Errors
/// When the provider's name for the person is not a valid user name.
pub fn provider_basis(identity: Identity) -> Result<Basis, Status> {
    let Identity { issuer, subject, name, is_name_verified, groups } = identity;
    let name = PersonName::new(&canonical_user_name(&name)).map_err(|error| {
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

/// Returns the status for a credential that was not issued at a sign-in. If another attempt cannot
/// succeed, it is `PermissionDenied`, and says what an admin can do.
pub fn sign_in_status(error: &DriverError) -> Status {
    let DriverError::Rejected(Reason::Person { fault }) = error else { return status_of(error) };
    let advice = match fault {
        PersonFault::Resembles { name, existing } => format!(
            "an admin can run `muster user remove {existing}` and `muster user add {name} \
             --link-provider` if both are you; otherwise, you need another name at the provider"
        ),
        PersonFault::TooManyGroups { .. } => {
            "an admin of the provider can have it send only the groups that Muster needs".to_owned()
        }
        _ => return status_of(error),
    };
    with_code(Code::PermissionDenied, fault.code(), format!("{fault}; {advice}"))
}
