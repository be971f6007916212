//! Wraps the handlers of the JSON APIs with tracing, compression and error logging.

use axum::extract::Request;
use muster_apimachinery::ApiStatus;
use tracing::{Instrument as _, debug_span};

use super::compression;
use super::response::HttpResponse;

/// Runs a handler in its own span, and compresses a large response if the client accepts gzip.
///
/// # Errors
/// The handler's error, which each API renders in its own format.
pub async fn with_middleware<F: Future<Output = Result<HttpResponse, ApiStatus>>>(
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Result<HttpResponse, ApiStatus> {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let accepts_gzip = compression::is_accepted(request.headers());
    let span = debug_span!("request", otel.name = %method, otel.kind = "server", url.path = path);
    let response = async {
        let response = handler(request).await?;
        if accepts_gzip {
            compression::gzip(response, compression::MIN_API_BYTES).await
        } else {
            Ok(response)
        }
    };
    response.instrument(span).await.inspect_err(|status| {
        tracing::debug!(%method, path, code = status.code(), message = %status.message, "refused");
    })
}
