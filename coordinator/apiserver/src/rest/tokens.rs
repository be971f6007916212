//! Service account tokens: `kubectl create token`.

use muster_apimachinery::{ApiStatus, Cause};
use muster_driver::Clock;
use muster_kinds::rfc3339;
use muster_model::{Millis, ObjectMeta, Timestamp, TokenId};
use muster_state::{Body, CreateToken, TokenPurpose};
use muster_trust::{Fingerprint, Seed, UserToken};

use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::target_object;
use super::response::{self, HttpResponse, driver_status};
use super::write::{expect_kind, is_dry_run};
use crate::access::{AccountToken, account_user};
use crate::random::name_suffix;

/// The lifetime of a token if the request sets none.
const DEFAULT_LIFETIME_SECS: u64 = 3600;
/// The allowed lifetimes. The minimum is the same as in Kubernetes.
const LIFETIME_RANGE_SECS: std::ops::RangeInclusive<u64> = 600..=365 * 86_400;

pub(super) async fn create(
    context: &RestContext,
    request: &ResourceRequest,
) -> Result<HttpResponse, ApiStatus> {
    let account = target_object(context, request).await?;
    let mut token_request = expect_kind(
        body::object(&request.headers, &request.bytes)?,
        "authentication.k8s.io/v1",
        "TokenRequest",
    )?;

    let bound = &token_request["spec"]["boundObjectRef"];
    if !bound.is_null() {
        let cause = Cause {
            reason: "FieldValueForbidden".into(),
            message: "Forbidden: tokens are bound to their service account only".into(),
            field: "spec.boundObjectRef".into(),
        };
        return Err(ApiStatus::invalid(request.target.info(), &request.target.name, vec![cause]));
    }

    let requested = &token_request["spec"]["expirationSeconds"];
    let lifetime =
        if requested.is_null() { Some(DEFAULT_LIFETIME_SECS) } else { requested.as_u64() };
    let Some(lifetime) = lifetime.filter(|secs| LIFETIME_RANGE_SECS.contains(secs)) else {
        let min = LIFETIME_RANGE_SECS.start();
        let max = LIFETIME_RANGE_SECS.end();
        let cause = Cause {
            reason: "FieldValueInvalid".into(),
            message: format!("Invalid value: {requested}: must be between {min} and {max}"),
            field: "spec.expirationSeconds".into(),
        };
        return Err(ApiStatus::invalid(request.target.info(), &request.target.name, vec![cause]));
    };

    let user = account_user(request.target.namespace_text(), &request.target.name);
    let name = AccountToken { user, uid: account.uid().to_owned() }.name(&name_suffix());
    // No CA fingerprint is needed, because clients trust the CA in their kubeconfig.
    let token = UserToken::new(&name, &Seed::random(), Fingerprint::of(&[]));
    if !is_dry_run(request)? {
        let create = CreateToken {
            id: TokenId::of_user_token(&name),
            hash: token.hash().0,
            purpose: TokenPurpose::User { grants: Vec::new() },
            ttl: Some(Millis(lifetime * 1000)),
        };
        let result = context.driver.submit(None, Body::CreateToken(create)).await;
        result.map_err(|error| driver_status(&error))?;
        context.driver.broadcast_commit().await.map_err(|error| driver_status(&error))?;
    }

    let expiry = Timestamp(Clock.now().0).plus(Millis(lifetime * 1000));
    token_request["spec"]["expirationSeconds"] = lifetime.into();
    token_request["status"] = serde_json::json!({
        "token": token.bearer(),
        "expirationTimestamp": rfc3339(expiry),
    });

    let mut response = response::json(201, &token_request);
    if !token_request["spec"]["audiences"][0].is_null() {
        let warning = "spec.audiences: ignored; anyone who has the token can use it with this API";
        response::warn(&mut response, &[warning.into()]);
    }

    Ok(response)
}
