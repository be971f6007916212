//! The endpoint where a program reports its progress: the status endpoint of the Kubeflow trainer,
//! for one replica.
//!
//! The shim serves it on loopback: it runs exactly as long as the program, and needs no connection
//! to the coordinator. A program may report as often as it likes, because the shim passes on only
//! the latest report every few seconds.

mod payload;

use std::fs;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use muster_agent_core::launch::ProgressEndpoint;
use muster_model::JobKey;
use muster_shim::log_error;
use muster_shim::machine::random;
use muster_trust::{Loopback, write_private};
use serde_json::json;

const MAX_BODY_BYTES: usize = 64 << 10;
/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The name of the certificate's file, as the Kubeflow trainer mounts it.
const CA_FILE: &str = "ca.crt";
/// The name of the token's file.
const TOKEN_FILE: &str = "token";

/// Why the endpoint is not available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Certificate(#[from] muster_trust::AuthorityError),
    #[error(transparent)]
    File(#[from] muster_trust::FileError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

#[derive(Clone)]
struct Endpoint {
    path: String,
    /// The `Authorization` header that callers must send.
    bearer: String,
    report: Arc<dyn Fn(String) + Send + Sync>,
}

/// Starts the endpoint for a replica of a job, and writes the files that callers need to `folder`.
pub(crate) fn serve(
    job: &JobKey,
    folder: &Path,
    report: Box<dyn Fn(String) + Send + Sync>,
) -> Result<ProgressEndpoint, Error> {
    let token = random::hexadecimal()?;
    let tls = Loopback::new(SystemTime::now())?;
    fs::create_dir_all(folder)?;
    for (name, content) in [(CA_FILE, tls.ca_pem()), (TOKEN_FILE, &token)] {
        write_private(&folder.join(name), content)?;
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    let path = format!(
        "/apis/trainer.kubeflow.org/v1alpha1/namespaces/{}/trainjobs/{}/status",
        job.namespace, job.name
    );
    let url = format!("https://127.0.0.1:{port}{path}");
    let endpoint = Endpoint { path, bearer: format!("Bearer {token}"), report: report.into() };
    let serving = move || {
        if let Err(error) = accept(listener, tls, endpoint) {
            log_error(format_args!("progress reports are not accepted any more: {error}"));
        }
    };
    thread::Builder::new().name("progress".into()).spawn(serving)?;
    Ok(ProgressEndpoint { url, folder: folder.to_string_lossy().into_owned() })
}

fn accept(listener: TcpListener, tls: Loopback, endpoint: Endpoint) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let router = Router::new()
        .fallback(handle_request)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(endpoint);
    muster_service::block_on(async {
        let listener = TlsListener { listener: tokio::net::TcpListener::from_std(listener)?, tls };
        axum::serve(listener, router).await
    })?
}

/// Accepts TLS connections.
struct TlsListener {
    listener: tokio::net::TcpListener,
    tls: Loopback,
}

impl axum::serve::Listener for TlsListener {
    type Io = tokio_rustls::server::TlsStream<tokio::net::TcpStream>;
    type Addr = std::net::SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        loop {
            let (stream, address) = axum::serve::Listener::accept(&mut self.listener).await;
            if let Ok(Ok(stream)) =
                tokio::time::timeout(HANDSHAKE_TIMEOUT, self.tls.accept(stream)).await
            {
                return (stream, address);
            }
        }
    }

    fn local_addr(&self) -> io::Result<Self::Addr> {
        self.listener.local_addr()
    }
}

async fn handle_request(
    State(endpoint): State<Endpoint>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    if uri.path() != endpoint.path {
        return error_response(
            StatusCode::NOT_FOUND,
            "NotFound",
            "this endpoint takes the progress of one job only",
        );
    }

    if method != Method::POST {
        return error_response(
            StatusCode::METHOD_NOT_ALLOWED,
            "MethodNotAllowed",
            "send it with POST",
        );
    }

    let authorization = headers.get(header::AUTHORIZATION).map(|value| value.as_bytes());
    if authorization != Some(endpoint.bearer.as_bytes()) {
        return error_response(
            StatusCode::FORBIDDEN,
            "Forbidden",
            "the token is not that of KUBEFLOW_TRAINER_SERVER_TOKEN",
        );
    }

    match payload::read(&body) {
        Ok(None) => (StatusCode::OK, json!({}).to_string()).into_response(),
        Ok(Some(status)) => {
            (endpoint.report)(status.to_string());
            let echo = json!({"trainerStatus": status}).to_string();
            (StatusCode::OK, [(header::CONTENT_TYPE, "application/json")], echo).into_response()
        }
        Err(errors) => {
            error_response(StatusCode::UNPROCESSABLE_ENTITY, "Invalid", &errors.join("; "))
        }
    }
}

fn error_response(code: StatusCode, reason: &str, message: &str) -> Response {
    let status = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "message": message,
        "reason": reason,
        "code": code.as_u16(),
    });
    (code, [(header::CONTENT_TYPE, "application/json")], status.to_string()).into_response()
}
