//! Answers the browser that the provider sends back during a `muster login`.

use std::num::NonZeroU16;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{Response, StatusCode, header};
use muster_apiserver::response::HttpResponse;
use muster_apiserver::{
    CredentialRequest, ReceivedRequest, audit, forward, issue_credential, provider_basis,
    provider_status, sign_in_status,
};
use muster_model::CredentialKind;
use muster_oidc::{CALLBACK_PATH, CommandLine, SIGN_IN_TIMEOUT, is_command_line_callback};
use tonic::{Code, Status};

use super::SignInApi;
use super::code::ConfirmationCode;

const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; frame-ancestors 'none'";
const PAGE_HEAD: &str = "<!doctype html><html lang=en><meta charset=utf-8>\
    <meta name=viewport content='width=device-width'><title>muster login</title>\
    <style>:root{color-scheme:light dark}\
    body{font:16px/1.5 system-ui;max-width:32em;margin:14vh auto;padding:0 1em}\
    #code{font:2em monospace;user-select:all}</style>";

/// A person who has signed in.
struct Approval {
    name: String,
    code: ConfirmationCode,
}

/// Returns whether a path with its query is the provider's redirect for a `muster login`. The web
/// page handles its own redirects to the same path.
pub(crate) fn is_callback(target: &str) -> bool {
    target
        .split_once('?')
        .is_some_and(|(path, query)| path == CALLBACK_PATH && is_command_line_callback(query))
}

impl SignInApi {
    /// Answers a browser, on any member.
    pub(crate) async fn serve(&self, request: Request) -> HttpResponse {
        let nobody = self.context.guard.forwarded_caller(audit::ANONYMOUS_USER, &[]);
        let received = match ReceivedRequest::read(nobody, request, 0).await {
            Ok(received) => received,
            Err(status) => return refusal_page(&Status::invalid_argument(status.message)),
        };
        let Some(leader) = forward::destination(&self.context, &received) else {
            return self.respond(&received).await;
        };
        match forward::to_leader(&self.context, &leader, received).await {
            Ok(response) => response,
            Err(status) => refusal_page(&Status::unavailable(status.message)),
        }
    }

    /// Answers a callback on the leader.
    pub(crate) async fn respond(&self, received: &ReceivedRequest) -> HttpResponse {
        let query = received.target.split_once('?').map_or("", |(_, query)| query);
        let command = self.provider().and_then(|provider| {
            provider.command_of(query).map_err(|error| provider_status(&error))
        });
        let command = match command {
            Ok(command) => command,
            Err(status) => return refusal_page(&status),
        };

        let result = self.approve(command, query).await;
        if let Err(status) = &result {
            audit::detail(status.message());
            // The response may be a redirect, which would count as a success.
            audit::conclude_http(StatusCode::UNAUTHORIZED.as_u16());
        }
        match (command.port, result) {
            (Some(port), Ok(approval)) => redirect(command, port, "code", approval.code.as_str()),
            (Some(port), Err(status)) => redirect(command, port, "error", status.message()),
            (None, Ok(approval)) => code_page(&approval),
            (None, Err(status)) => refusal_page(&status),
        }
    }

    /// Has the provider confirm who has signed in, and issues the invitation that the code redeems.
    async fn approve(&self, command: CommandLine, query: &str) -> Result<Approval, Status> {
        let provider = self.provider()?;
        let identity = provider.finish_for(command, query).await;
        let identity = identity.map_err(|error| provider_status(&error))?;

        let code = ConfirmationCode::random();
        let request = CredentialRequest {
            basis: provider_basis(identity)?,
            kind: CredentialKind::Invitation,
            ttl: Some(SIGN_IN_TIMEOUT.into()),
            description: "muster login, not yet confirmed".to_owned(),
            seed: self.seed(CredentialKind::Invitation, command.challenge, &code)?,
            ca: self.authority,
        };
        let issued = issue_credential(&self.context.driver, request).await;
        let name = issued.map_err(|error| sign_in_status(&error))?.name;
        audit::signed_in(&name);
        Ok(Approval { name, code })
    }
}

/// Sends the browser to the command. Only the port comes from the client, so this cannot lead to
/// another site. The challenge shows the command that the request belongs to its sign-in.
fn redirect(command: CommandLine, port: NonZeroU16, name: &str, value: &str) -> HttpResponse {
    let path = hex::encode(command.challenge.0);
    let query = form_urlencoded::Serializer::new(String::new()).append_pair(name, value).finish();
    let location = format!("http://127.0.0.1:{port}/{path}?{query}");

    let mut response = page(StatusCode::SEE_OTHER, "");
    let location = location.parse().expect("an encoded URL is a valid header");
    response.headers_mut().insert(header::LOCATION, location);
    response
}

fn code_page(approval: &Approval) -> HttpResponse {
    let name = escape(&approval.name);
    let content = format!(
        "<h1>Confirm your login</h1>\
         <p>Enter this code in the terminal in which <em>you</em> started \
         <code>muster login</code>:</p><p id=code>{}</p>\
         <p><strong>Do not give it to anybody.</strong> If somebody sent you this link, close the \
         page: with the code, they could act as {name}.</p>",
        approval.code
    );
    page(StatusCode::OK, &content)
}

fn refusal_page(status: &Status) -> HttpResponse {
    let code = match status.code() {
        Code::Unavailable | Code::FailedPrecondition => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::UNAUTHORIZED,
    };
    let advice = match status.code() {
        Code::PermissionDenied => {
            "Stop <code>muster login</code>: it fails until this is resolved."
        }
        _ => "To try again, stop <code>muster login</code> and run it again.",
    };
    let content = format!(
        "<h1>You are not logged in</h1><p role=alert>{}</p><p>{advice}</p>",
        escape(status.message())
    );
    page(code, &content)
}

fn page(status: StatusCode, content: &str) -> HttpResponse {
    Response::builder()
        .status(status)
        .header(header::CONTENT_TYPE, "text/html; charset=utf-8")
        .header(header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY)
        .header(header::CACHE_CONTROL, "no-store")
        .header(header::REFERRER_POLICY, "no-referrer")
        .header("cross-origin-opener-policy", "same-origin")
        .body(Body::from(format!("{PAGE_HEAD}<main>{content}</main>")))
        .expect("the headers are valid")
}

/// Escapes text between tags.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
