//! Tokens of service accounts: `kubectl create token`.

use muster_apimachinery::{ApiStatus, Cause};
use muster_driver::Clock;
use muster_kinds::rfc3339;
use muster_model::{Millis, Timestamp, TokenId};
use muster_state::{Body, CreateToken, TokenPurpose};
use muster_trust::{Fingerprint, Seed, UserToken};

use super::answer::{self, Answer, driver_status};
use super::body;
use super::context::{ResourceRequest, RestContext};
use super::read::found;
use super::write::{is_dry, sent_as, uid};
use crate::access::{AccountToken, account_user};
use crate::random::name_suffix;

/// How long a token lives when nobody says, in seconds.
const USUAL: u64 = 3600;
/// The shortest and the longest life, in seconds. The first is that of Kubernetes.
const LIVES: std::ops::RangeInclusive<u64> = 600..=365 * 86_400;

pub(super) async fn create(
    context: &RestContext,
    asked: &ResourceRequest,
) -> Result<Answer, ApiStatus> {
    let account = found(context, asked).await?;
    let mut request = sent_as(
        body::object(&asked.headers, &asked.bytes)?,
        "authentication.k8s.io/v1",
        "TokenRequest",
    )?;
    let bound = &request["spec"]["boundObjectRef"];
    if !bound.is_null() {
        let cause = Cause {
            reason: "FieldValueForbidden".into(),
            message: "Forbidden: tokens are bound to their service account only".into(),
            field: "spec.boundObjectRef".into(),
        };
        return Err(ApiStatus::invalid(asked.target.info(), &asked.target.name, vec![cause]));
    }
    let wanted = &request["spec"]["expirationSeconds"];
    let life = if wanted.is_null() { Some(USUAL) } else { wanted.as_u64() };
    let Some(life) = life.filter(|life| LIVES.contains(life)) else {
        let (shortest, longest) = (LIVES.start(), LIVES.end());
        let cause = Cause {
            reason: "FieldValueInvalid".into(),
            message: format!("Invalid value: {wanted}: must be between {shortest} and {longest}"),
            field: "spec.expirationSeconds".into(),
        };
        return Err(ApiStatus::invalid(asked.target.info(), &asked.target.name, vec![cause]));
    };
    let user = account_user(asked.target.namespace_text(), &asked.target.name);
    let name = AccountToken { user, uid: uid(&account).to_owned() }.name(&name_suffix());
    // Whoever shows it trusts the authority of his own configuration.
    let token = UserToken::new(&name, &Seed::random(), Fingerprint::of(&[]));
    if !is_dry(asked)? {
        let create = CreateToken {
            id: TokenId(format!("user-{name}")),
            hash: token.hash().0,
            purpose: TokenPurpose::User { grants: Vec::new() },
            life: Some(Millis(life * 1000)),
        };
        let done = context.driver.submit(None, Body::CreateToken(create)).await;
        done.map_err(|error| driver_status(&error))?;
        context.driver.spread_commit().await.map_err(|error| driver_status(&error))?;
    }
    let end = Timestamp(Clock.now().0).plus(Millis(life * 1000));
    request["spec"]["expirationSeconds"] = life.into();
    request["status"] = serde_json::json!({
        "token": token.shown(),
        "expirationTimestamp": rfc3339(end),
    });
    let mut answer = answer::json(201, &request);
    if !request["spec"]["audiences"][0].is_null() {
        let warning = "spec.audiences: not acted on; whoever has the token can use it at this API";
        answer::warn(&mut answer, &[warning.into()]);
    }
    Ok(answer)
}
