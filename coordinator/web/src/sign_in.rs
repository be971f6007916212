//! Creates and ends the sessions of browsers on other machines.
//!
//! A session is never exchanged for a token: a script that had stolen it would then outlast the
//! sign-out, and reach more than the page's calls.

use axum::extract::Request;
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_apiserver::response::{self, HttpResponse, driver_status};
use muster_apiserver::{
    Caller, CredentialRequest, DEFAULT_TOKEN_TTL, IssuedCredential, ReceivedRequest, RestContext,
    audit, end_credential, invitation_basis, issue_credential, provider_basis, provider_status,
    sign_in_status,
};
use muster_driver::DriverError;
use muster_model::{CredentialKind, Millis};
use muster_state::Basis;
use muster_trust::{Seed, UserToken};
use serde::Deserialize;
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::routes::WebService;
use super::subject::Result;

pub(super) const SIGN_IN_PATH: &str = "/web/sign-in";
pub(super) const SIGN_OUT_PATH: &str = "/web/sign-out";
pub(super) const PROVIDER_PATH: &str = "/web/provider";

/// The lifetime of a session that was opened with a token.
const SESSION_LIFETIME: Millis = Millis(24 * 60 * 60 * 1000);
/// Anybody may send a proof, and a provider's code can have a few kilobytes.
const MAX_PROOF_BYTES: usize = 32 * 1024;

/// How a person shows who they are. It has no `Debug`, because it is secret.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Proof {
    /// A token or an invitation.
    Token(String),
    /// What [`begin`] gave the page, and the query with which the provider returned to it.
    Provider { pending: String, query: String },
}

/// Tells the sign-in page what to offer.
pub(super) fn options(web: &WebService) -> HttpResponse {
    let provider = web.context.provider.as_ref().map(|provider| provider.label());
    response::json(200, &json!({"provider": provider, "url": web.page_url}))
}

/// Returns the provider's URL, and what the tab must keep until it comes back.
pub(super) async fn begin(context: &RestContext) -> Result<HttpResponse> {
    let provider = context.provider.as_ref().ok_or_else(no_provider)?;
    let begun = provider.begin().await.map_err(|error| refusal(&provider_status(&error)))?;
    Ok(response::json(200, &json!({"url": begun.url, "pending": begun.pending})))
}

/// Passes a proof to the leader, which checks it.
pub(super) async fn receive(web: &WebService, request: Request) -> Result<HttpResponse> {
    let nobody = web.context.guard.forwarded_caller(audit::ANONYMOUS_USER, &[]);
    web.respond(ReceivedRequest::read(nobody, request, MAX_PROOF_BYTES).await?).await
}

/// Passes a sign-out to the leader.
pub(super) async fn receive_sign_out(
    web: &WebService,
    caller: Caller,
    request: Request,
) -> Result<HttpResponse> {
    web.respond(ReceivedRequest::read(caller, request, 0).await?).await
}

/// Exchanges a proof for a session, on the leader.
pub(super) async fn sign_in(web: &WebService, body: &[u8]) -> Result<HttpResponse> {
    // The parser's message could quote the secret.
    let proof = serde_json::from_slice(body).map_err(|_| {
        ApiStatus::bad_request("The request has neither a token nor the answer of a provider.")
    })?;
    let reply = match proof {
        Proof::Token(text) => match invitation_basis(&text) {
            Some(invitation) => with_invitation(web, invitation).await?,
            None => with_token(web, &text).await?,
        },
        Proof::Provider { pending, query } => with_provider(web, &pending, &query).await?,
    };
    Ok(response::json(200, &reply))
}

async fn with_token(web: &WebService, text: &str) -> Result<Value> {
    let token = UserToken::parse(text).map_err(|error| unauthorized(error.to_string()))?;
    let caller = web.context.guard.admit(None, Some(&token.bearer()), SIGN_IN_PATH);
    let caller = caller.map_err(|status| refusal(&status))?;
    let parent = caller.credential().cloned().ok_or_else(|| {
        unauthorized("This token is not a person's. Ask an admin of the cluster for an invitation.")
    })?;
    let session = open_session(web, Basis::Credential(parent), SESSION_LIFETIME).await?;
    Ok(json!({"session": session}))
}

/// An invitation works once, so it also gives a token with which its person can come back.
async fn with_invitation(web: &WebService, invitation: Basis) -> Result<Value> {
    let request = request(web, invitation, CredentialKind::Api, DEFAULT_TOKEN_TTL);
    let token = issue(&web.context, request).await?;
    let shown = json!({"text": token.token.expose(), "expires": token.expires});
    let session = open_session(web, Basis::Credential(token.id), SESSION_LIFETIME).await?;
    Ok(json!({"session": session, "token": shown}))
}

async fn with_provider(web: &WebService, pending: &str, query: &str) -> Result<Value> {
    let provider = web.context.provider.as_ref().ok_or_else(no_provider)?;
    let identity = provider.finish(pending, query).await;
    let identity = identity.map_err(|error| refusal(&provider_status(&error)))?;
    let basis = provider_basis(identity).map_err(|status| refusal(&status))?;
    let session = open_session(web, basis, provider.lifetime().into()).await?;
    Ok(json!({"session": session}))
}

/// Creates a session, and returns its bearer token.
async fn open_session(web: &WebService, basis: Basis, lifetime: Millis) -> Result<String> {
    let request = request(web, basis, CredentialKind::Session, lifetime);
    let session = issue(&web.context, request).await?;
    audit::signed_in(&session.name);
    Ok(session.token.bearer())
}

fn request(web: &WebService, basis: Basis, kind: CredentialKind, ttl: Millis) -> CredentialRequest {
    let description = "web page".to_owned();
    CredentialRequest {
        basis,
        kind,
        ttl: Some(ttl),
        description,
        seed: Seed::random(),
        ca: web.authority,
    }
}

async fn issue(context: &RestContext, request: CredentialRequest) -> Result<IssuedCredential> {
    issue_credential(&context.driver, request).await.map_err(|error| match error {
        DriverError::Rejected(_) => unauthorized(sign_in_status(&error).message()),
        error => driver_status(&error),
    })
}

/// Ends the caller's session, on the leader.
pub(super) async fn sign_out(context: &RestContext, caller: &Caller) -> Result<HttpResponse> {
    let session = caller.credential().ok_or_else(|| unauthorized("You are not signed in."))?;
    end_credential(&context.driver, session).await.map_err(|error| driver_status(&error))?;
    Ok(response::json(200, &json!({})))
}

fn no_provider() -> ApiStatus {
    ApiStatus::bad_request("This member has no single sign-on. Sign in with a token.")
}

fn unauthorized(message: impl Into<String>) -> ApiStatus {
    ApiStatus::new(StatusReason::Unauthorized, message)
}

fn refusal(status: &Status) -> ApiStatus {
    match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => unauthorized(status.message()),
        _ => ApiStatus::new(StatusReason::ServiceUnavailable, status.message()),
    }
}
