//! Compresses large responses for clients that accept gzip. Watches and logs are not compressed,
//! because each chunk must arrive immediately.

use std::io::{self, Write as _};

use axum::body::{Body, HttpBody as _, to_bytes};
use flate2::Compression;
use flate2::write::GzEncoder;
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, header};
use muster_apimachinery::{ApiStatus, StatusReason};

use super::response::HttpResponse;

/// Smaller responses of an API are not worth compressing. `kube-apiserver` uses the same threshold.
pub(super) const MIN_API_BYTES: u64 = 128 * 1024;

/// Marks a streamed response that is long, and whose chunks may be delayed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Compressible;

/// Returns whether `Accept-Encoding` lists gzip with a non-zero weight.
pub fn is_accepted(headers: &HeaderMap) -> bool {
    let lists = headers.get_all(header::ACCEPT_ENCODING).into_iter();
    lists.filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let weight = weight.trim().strip_prefix("q=").and_then(|q| q.parse::<f32>().ok());
        name.trim().eq_ignore_ascii_case("gzip") && weight.is_none_or(|weight| weight > 0.0)
    })
}

/// Compresses a response that is known to have at least `min_bytes`.
///
/// # Errors
/// If its body cannot be read.
pub async fn gzip(response: HttpResponse, min_bytes: u64) -> Result<HttpResponse, ApiStatus> {
    let is_stream = response.extensions().get::<Compressible>().is_some();
    if !is_stream && response.body().size_hint().exact().is_none_or(|size| size < min_bytes) {
        return Ok(response);
    }

    let (mut head, body) = response.into_parts();
    head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    head.headers.append(header::VARY, header::ACCEPT_ENCODING.into());
    if is_stream {
        return Ok(HttpResponse::from_parts(head, gzip_stream(body)));
    }

    let bytes = to_bytes(body, usize::MAX).await.map_err(compression_error)?;
    let compressed = tokio::task::spawn_blocking(move || {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(&bytes)?;
        encoder.finish()
    });
    Ok(HttpResponse::from_parts(
        head,
        compressed.await.map_err(compression_error)?.map_err(compression_error)?.into(),
    ))
}

fn gzip_stream(body: Body) -> Body {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    // `None` marks the end.
    let chunks = body.into_data_stream().map(Some).chain(stream::iter([None]));
    Body::from_stream(chunks.map(move |chunk| {
        match chunk {
            Some(chunk) => {
                let chunk = chunk.map_err(io::Error::other)?;
                tokio::task::block_in_place(|| encoder.write_all(&chunk))?;
            }
            None => encoder.try_finish()?,
        }
        Ok::<_, io::Error>(std::mem::take(encoder.get_mut()))
    }))
}

fn compression_error(error: impl std::fmt::Display) -> ApiStatus {
    ApiStatus::new(
        StatusReason::InternalError,
        format!("the response cannot be compressed: {error}"),
    )
}
