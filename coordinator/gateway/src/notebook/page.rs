//! The pages that a browser gets in place of a notebook.

use http::{HeaderValue, Response, StatusCode, header};
use muster_model::routes::NotebookRoute;

use crate::body::Body;
use crate::refusal::Refusal;

/// The query of the request that starts a stopped notebook.
pub(super) const START_QUERY: &str = "muster-start";

const SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'";
const STYLE_SHEET: &str = ":root{color-scheme:light dark}\
    body{font:16px/1.5 system-ui,sans-serif;max-width:44rem;margin:15vh auto;padding:0 1rem}\
    p{white-space:pre-wrap;overflow-wrap:anywhere}p::first-letter{text-transform:uppercase}\
    button{font:inherit;padding:.4rem 1.4rem}";
const REFRESH_SECONDS: &str = "2";

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

fn page(status: StatusCode, title: &str, message: &str, form: &str) -> Response<Body> {
    let title = escape(title);
    let message = escape(message);
    let html = format!(
        "<!doctype html><html lang=en><meta name=viewport content=\"width=device-width\">\
         <title>{title}</title><style>{STYLE_SHEET}</style><h1>{title}</h1><p>{message}</p>{form}"
    );
    let mut response = Response::new(Body::complete(html.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CONTENT_SECURITY_POLICY, HeaderValue::from_static(SECURITY_POLICY));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if status == StatusCode::SERVICE_UNAVAILABLE {
        headers.insert(header::REFRESH, HeaderValue::from_static(REFRESH_SECONDS));
    }
    response
}

pub(super) fn refusal(refusal: &Refusal) -> Response<Body> {
    page(refusal.status(), "This notebook cannot be opened", &refusal.to_string(), "")
}

/// Says why a notebook is not ready.
pub(super) fn status_of(route: &NotebookRoute) -> &str {
    match &*route.message {
        "" if route.is_stopped => "The notebook is stopped.",
        "" => "The notebook is starting.",
        message => message,
    }
}

pub(super) fn not_ready(name: &str, prefix: &str, route: &NotebookRoute) -> Response<Body> {
    let (state, form) = if route.is_stopped {
        let action = escape(&format!("{prefix}/?{START_QUERY}"));
        ("stopped", format!("<form method=post action=\"{action}\"><button>Start</button></form>"))
    } else {
        ("not ready yet", String::new())
    };
    page(StatusCode::SERVICE_UNAVAILABLE, &format!("{name} is {state}"), status_of(route), &form)
}
