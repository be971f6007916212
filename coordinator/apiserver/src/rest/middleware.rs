//! What the JSON APIs do around every handler: tracing, compression and logging of refusals.

use axum::extract::Request;
use muster_apimachinery::ApiStatus;
use tracing::{Instrument as _, debug_span};

use super::answer::Answer;
use super::compression;

/// Runs a handler in a span of its own, and compresses a large response if the client accepts that.
///
/// # Errors
/// The handler's refusal, which each API renders in its own format.
pub async fn with_middleware<F: Future<Output = Result<Answer, ApiStatus>>>(
    request: Request,
    handler: impl FnOnce(Request) -> F,
) -> Result<Answer, ApiStatus> {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let accepts_gzip = compression::is_accepted(request.headers());
    let span = debug_span!("request", otel.name = %method, otel.kind = "server", url.path = path);
    let answer = async {
        let answer = handler(request).await?;
        if accepts_gzip { compression::gzip(answer).await } else { Ok(answer) }
    };
    answer.instrument(span).await.inspect_err(|status| {
        tracing::debug!(%method, path, code = status.code(), message = %status.message, "refused");
    })
}
