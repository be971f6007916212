//! What a browser gets: the embedded files, and answers that the guard admits.

use std::net::SocketAddr;

use axum::extract::Request;
use http::HeaderValue;
use muster_apimachinery::ApiStatus;
use muster_apiserver::answer::{self, Answer};
use serde_json::json;

use super::browser::{Admitted, BrowserGuard};
use super::subject::Result;

macro_rules! embedded {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../static/", $name)))),*] };
}

const FILES: &[(&str, &str)] = embedded![
    "index.html",
    "icon.svg",
    "app.css",
    "app.js",
    "actions.js",
    "charts.js",
    "cluster.js",
    "connection.js",
    "experiment.js",
    "format.js",
    "graph.js",
    "job.js",
    "lists.js",
    "log.js",
    "nodes.js",
    "route.js",
    "run.js",
    "submit.js",
    "vendor/lit-html.js",
    "vendor/lit-html.LICENSE",
];

/// Only the page's own files run, and only lit-html makes elements of text.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types lit-html";

const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Answers a request from the socket at `from`; `call` answers those that are about the cluster.
pub(super) async fn serve<F: Future<Output = Result<Answer>>>(
    guard: &BrowserGuard,
    from: SocketAddr,
    request: Request,
    call: impl FnOnce(Request) -> F,
) -> Answer {
    let (head, body) = request.into_parts();
    let answer = match guard.admit(from, &head).await {
        Ok(Admitted::File) => file(head.uri.path()),
        Ok(Admitted::Session(session)) => Ok(answer::json(200, &json!({"session": session}))),
        Ok(Admitted::Call) => call(Request::from_parts(head, body)).await,
        Err(status) => Err(status),
    };
    let mut answer = answer.unwrap_or_else(|status| answer::refusal(&status));
    for (name, value) in HEADERS {
        answer.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    answer
}

fn file(path: &str) -> Result<Answer> {
    let name = path.strip_prefix("/assets/").unwrap_or("index.html");
    let (_, text) =
        FILES.iter().find(|(known, _)| *known == name).ok_or_else(ApiStatus::no_such_resource)?;
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    Ok(answer::bytes(200, kind, text.as_bytes().to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_are_small_and_use_nothing_that_the_policy_forbids() {
        let size: usize = FILES.iter().map(|(_, text)| text.len()).sum();
        assert!(size <= 100_000, "{size} bytes");
        for (name, text) in FILES.iter().filter(|(name, _)| !name.starts_with("vendor/")) {
            for forbidden in ["innerHTML", " style=", "<style", "eval("] {
                assert!(!text.contains(forbidden), "{name} has {forbidden}");
            }
        }
    }
}
