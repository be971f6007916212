//! Serves the page over TLS, to browsers on other machines.
//!
//! As on loopback, the session is a bearer token and there are no cookies. A notebook on a sibling
//! host can therefore neither plant a session nor make the browser send one.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use futures_util::StreamExt as _;
use http::request::Parts;
use http::{Method, header};
use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::{self, HttpResponse};
use muster_apiserver::{Caller, RestContext, RevocableBody, audit};
use tokio::time::timeout;

use super::browser::{Call, bearer_of, check_origin};
use super::routes::WebService;
use super::subject::Result;
use super::{notebook, sign_in, site};

/// The path to which an identity provider returns the browser. Must match `account.js`.
pub(super) const RETURN_PATH: &str = "/sign-in";
/// How long a follower waits to learn of a session that the leader has just created.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles a request for the page, its files or its calls.
pub(super) async fn serve(web: &WebService, request: Request) -> HttpResponse {
    let path = request.uri().path().to_owned();
    site::protect(&path, route(web, request).await)
}

async fn route(web: &WebService, request: Request) -> Result<HttpResponse> {
    let (head, body) = request.into_parts();
    let path = head.uri.path();
    let is_get = head.method == Method::GET;
    let is_start_page = is_get && (path == "/" || path == RETURN_PATH);
    check_site(&head, &web.page_url, is_start_page)?;
    if is_start_page || (is_get && path.starts_with("/assets/")) {
        return site::file(&head).await;
    }

    match (head.method.as_str(), path) {
        ("GET", sign_in::SIGN_IN_PATH) => Ok(sign_in::options(web)),
        ("GET", sign_in::PROVIDER_PATH) => sign_in::begin(&web.context).await,
        ("POST", sign_in::SIGN_IN_PATH) => {
            sign_in::receive(web, Request::from_parts(head, body)).await
        }
        _ => call(web, Request::from_parts(head, body)).await,
    }
}

/// Refuses what other pages make a browser send, except for a link to the start page.
fn check_site(request: &Parts, page_url: &str, is_start_page: bool) -> Result<()> {
    // HTTP/2 has the host in the URI. A proxy may have replaced it, so the public URL counts too.
    let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = request.uri.authority().map(|authority| authority.as_str()).or(host);
    let origin = format!("https://{}", host.unwrap_or_default());

    check_origin(&request.headers, &[&origin, page_url], is_start_page).map_err(|reason| {
        let message = format!("This request {reason}. Open {page_url} in a tab of its own.");
        ApiStatus::new(StatusReason::Forbidden, message)
    })
}

/// Handles a request that needs a session.
async fn call(web: &WebService, request: Request) -> Result<HttpResponse> {
    let context = &web.context;
    let caller = authenticate(context, bearer_of(request.headers())).await?;
    audit::caller(&caller);
    if request.method() == Method::POST && request.uri().path() == sign_in::SIGN_OUT_PATH {
        return sign_in::receive_sign_out(web, caller, request).await;
    }

    let call = Call::from_route(request.method(), request.uri().path())?;
    if call == Call::Open {
        let query = Query::parse(request.uri().query().unwrap_or_default());
        let link = notebook::session_link(context, &*web.notebook_links, &caller, &query)?;
        return Ok(response::json(200, &link));
    }

    let ended = context.guard.ended(&caller);
    let response = web.receive(caller, request).await?;
    Ok(match call {
        // The page reconnects, and then learns why its session has ended.
        Call::Stream => {
            response.map(|body| Body::from_stream(body.into_data_stream().take_until(ended)))
        }
        Call::Log | Call::Points | Call::Artifact | Call::Download => {
            response.map(|body| RevocableBody::http(body, ended))
        }
        _ => response,
    })
}

/// Identifies the user of a session. It needs no write, and no call to the leader or the provider.
async fn authenticate(context: &RestContext, bearer: &str) -> Result<Caller> {
    if bearer.is_empty() {
        return Err(ApiStatus::new(StatusReason::Unauthorized, "You are not signed in."));
    }

    let mut changes = context.guard.changes();
    let catch_up = async {
        loop {
            changes.borrow_and_update();
            let admitted = context.guard.admit_session(bearer);
            if admitted.is_ok() || context.driver.role().leads || changes.changed().await.is_err() {
                return admitted;
            }
        }
    };
    let admitted = timeout(CATCH_UP_TIMEOUT, catch_up).await;
    let admitted = admitted.unwrap_or_else(|_| context.guard.admit_session(bearer));
    admitted.map_err(|status| ApiStatus::new(StatusReason::Unauthorized, status.message()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sites_and_notebooks_can_only_link_to_the_start_page() {
        let is_accepted = |is_start_page, headers: &[(&str, &str)]| {
            let mut request = Request::builder().uri("https://member.example:7451/");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let (head, ()) = request.body(()).unwrap().into_parts();
            check_site(&head, "https://muster.example", is_start_page).is_ok()
        };

        assert!(is_accepted(false, &[("origin", "https://member.example:7451")]));
        assert!(is_accepted(false, &[("origin", "https://muster.example")]));
        for origin in ["https://nb-1.muster.example", "https://member.example:7447", "null"] {
            assert!(!is_accepted(false, &[("origin", origin)]), "{origin}");
        }

        let link = [("sec-fetch-site", "same-site"), ("sec-fetch-dest", "document")];
        assert!(is_accepted(true, &link));
        assert!(!is_accepted(false, &link));
        assert!(!is_accepted(true, &[link[0], ("sec-fetch-dest", "iframe")]));
    }
}
