//! Serves a browser: the embedded files, and the calls that the guard admits.

use std::net::SocketAddr;

use axum::extract::Request;
use http::HeaderValue;
use muster_apimachinery::ApiStatus;
use muster_apiserver::response::{self, HttpResponse};
use muster_apiserver::{Caller, audit, compression};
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
    "account.js",
    "actions.js",
    "artifacts.js",
    "charts.js",
    "classification.js",
    "cluster.js",
    "connection.js",
    "comparison.js",
    "curves.js",
    "curve-groups.js",
    "curve-points.js",
    "diff.css",
    "diff.js",
    "downloads.js",
    "drafts.js",
    "editor.css",
    "editor.js",
    "editor-document.js",
    "editor-environment.js",
    "editor-files.js",
    "editor-inspector.js",
    "editor-palette.js",
    "editor-programs.js",
    "editor-session.js",
    "experiment.js",
    "figures.css",
    "files.js",
    "format.js",
    "forms.js",
    "frame.html",
    "graph.css",
    "graph.js",
    "graph-layout.js",
    "job.js",
    "json-tree.js",
    "lineage.css",
    "lineage.js",
    "lists.js",
    "loader.js",
    "log.js",
    "markdown.js",
    "members.js",
    "models.js",
    "navigation.js",
    "nodes.js",
    "notebook.js",
    "notebook-form.js",
    "notebook-link.js",
    "outputs.js",
    "pipelines.js",
    "progress.js",
    "plot.js",
    "plot-axes.js",
    "plot-view.js",
    "results.js",
    "result-table.js",
    "route.js",
    "run.js",
    "service.js",
    "sign-in.css",
    "sign-in.js",
    "submit.js",
    "tensorboards.js",
    "training.js",
    "upload.js",
    "usage.js",
    "utilization.js",
    "volumes.js",
    "vendor/lit-html.js",
    "vendor/lit-html.LICENSE",
];

/// A smaller file fits into one packet anyway.
const MIN_COMPRESSED_BYTES: u64 = 1024;

/// The content security policy: only the page's own files may run, and only lit-html may turn text
/// into elements.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self' blob:; connect-src 'self'; frame-src 'self'; base-uri 'none'; form-action \
    'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types lit-html";

/// The document in which the page shows an HTML artifact.
const FRAME_PATH: &str = "/assets/frame.html";
/// `sandbox` gives that document an origin of its own, without the session, however it is opened.
/// Its scripts may run, but load nothing and submit nothing.
const FRAME_POLICY: &str = "sandbox allow-scripts; default-src 'none'; script-src 'unsafe-inline' \
    'unsafe-eval'; style-src 'unsafe-inline'; img-src data: blob:; font-src data:; base-uri \
    'none'; form-action 'none'; frame-ancestors 'self'";

const SECURITY_HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// Handles a request from the socket at `from`. Admitted API calls are passed to `call`.
pub(super) async fn serve<F: Future<Output = Result<HttpResponse>>>(
    guard: &BrowserGuard,
    from: SocketAddr,
    request: Request,
    call: impl FnOnce(Request) -> F,
) -> HttpResponse {
    let (head, body) = request.into_parts();
    let path = head.uri.path().to_owned();
    let response = match guard.admit(from, &head).await {
        Ok(Admitted::File) => file(&head).await,
        Ok(Admitted::Session(session)) => {
            // Only the owner of the data directory can create a login link.
            audit::caller(&Caller::Owner);
            Ok(response::json(200, &json!({"session": session})))
        }
        Ok(Admitted::Call) => call(Request::from_parts(head, body)).await,
        Err(status) => Err(status),
    };
    protect(&path, response)
}

/// Adds the security headers to the response for `path`.
pub(super) fn protect(path: &str, response: Result<HttpResponse>) -> HttpResponse {
    let mut response = response.unwrap_or_else(|status| response::error(&status));
    for (name, value) in SECURITY_HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    if path == FRAME_PATH {
        let headers = response.headers_mut();
        headers.insert("content-security-policy", HeaderValue::from_static(FRAME_POLICY));
        headers.insert("x-frame-options", HeaderValue::from_static("SAMEORIGIN"));
    }
    response
}

pub(super) async fn file(request: &http::request::Parts) -> Result<HttpResponse> {
    let name = request.uri.path().strip_prefix("/assets/").unwrap_or("index.html");
    let (_, text) = FILES
        .iter()
        .find(|(file_name, _)| *file_name == name)
        .ok_or_else(ApiStatus::no_such_resource)?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let response = response::bytes(200, content_type, text.as_bytes().to_vec());
    if compression::is_accepted(&request.headers) {
        compression::gzip(response, MIN_COMPRESSED_BYTES).await
    } else {
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn text_of(file: &str) -> &'static str {
        let found = FILES.iter().find(|(name, _)| *name == file);
        found.unwrap_or_else(|| panic!("{file} is not embedded")).1
    }

    /// Returns a file and all that it imports or links, directly or not.
    fn required_by(file: &'static str) -> BTreeSet<&'static str> {
        let mut required = BTreeSet::new();
        let mut pending = vec![file];
        while let Some(file) = pending.pop() {
            if !required.insert(file) {
                continue;
            }
            for prefix in ["from './", "=\"/assets/"] {
                let references = text_of(file).split(prefix).skip(1);
                pending.extend(references.filter_map(|rest| rest.split(['\'', '"']).next()));
            }
        }
        required
    }

    fn size_of(files: &BTreeSet<&str>) -> usize {
        files.iter().map(|file| text_of(file).len()).sum()
    }

    #[test]
    fn every_visit_loads_only_the_frame() {
        let frame = required_by("index.html");
        assert!(size_of(&frame) <= 70_000, "{} bytes in {frame:?}", size_of(&frame));
        assert!(!frame.contains("sign-in.js") && !frame.contains("sign-in.css"));
    }

    #[test]
    fn the_parts_that_load_on_demand_are_complete_and_small() {
        let frame = required_by("index.html");
        for (name, _) in FILES {
            let added = &required_by(name) - &frame;
            assert!(size_of(&added) <= 250_000, "{name} loads {} bytes", size_of(&added));
        }
    }

    #[test]
    fn the_files_use_nothing_that_the_policy_forbids() {
        for (name, text) in FILES.iter().filter(|(name, _)| !name.starts_with("vendor/")) {
            for forbidden in ["innerHTML", " style=", "<style", "eval("] {
                assert!(!text.contains(forbidden), "{name} has {forbidden}");
            }
        }
    }
}
