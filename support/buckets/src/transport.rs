//! The HTTP transport below object_store. It handles what real servers do and that library does
//! not.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path as Key;
use object_store::{ClientOptions, HeaderValue};
use parking_lot::Mutex;

use crate::REQUEST_TIMEOUT;

/// An upload times out below this rate. The kernel detects a connection that has gone silent.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 8 << 10;
const REGION_HEADER: &str = "x-amz-bucket-region";

/// The state that all requests for one bucket share.
#[derive(Debug)]
pub(crate) struct Bucket {
    /// `None` for anonymous requests.
    pub(crate) credential: Option<AwsCredential>,
    pub(crate) configured_region: String,
    /// The region that the server has named, if it is another one.
    pub(crate) actual_region: OnceLock<String>,
    /// The keys that were left out of listings because they cannot be paths.
    pub(crate) skipped_keys: Mutex<Vec<String>>,
    /// See [`crate::Location::accept_gzip`].
    pub(crate) accepts_gzip: AtomicBool,
    /// Whether the latest listing was denied, or named no bucket. The library hides its status.
    pub(crate) is_listing_refused: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct Connector(pub(crate) Arc<Bucket>);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport {
            bucket: Arc::clone(&self.0),
            client: ReqwestConnector::default().connect(options)?,
            upload_options: options.clone().with_read_timeout_disabled(),
            upload_client: OnceLock::new(),
        }))
    }
}

#[derive(Debug)]
struct Transport {
    bucket: Arc<Bucket>,
    client: HttpClient,
    /// Uploads need their own client, because the read timeout also runs while a request is sent.
    upload_options: ClientOptions,
    upload_client: OnceLock<HttpClient>,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type=2"));
        if !is_listing && self.bucket.accepts_gzip.load(Ordering::Relaxed) {
            request.headers_mut().insert("accept-encoding", HeaderValue::from_static("gzip"));
        }

        let knew_region = self.bucket.actual_region.get().is_some();
        let mut response = self.send(request.clone()).await?;
        if !knew_region && let Some(region) = self.other_region(&response) {
            self.bucket.actual_region.get_or_init(|| region);
            response = self.send(request).await?;
        }
        if is_listing {
            let is_refused = matches!(response.status().as_u16(), 401 | 403 | 404);
            self.bucket.is_listing_refused.store(is_refused, Ordering::Relaxed);
        }
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        let listing = without_invalid_keys(
            &String::from_utf8_lossy(&body),
            &mut self.bucket.skipped_keys.lock(),
        );
        Ok(HttpResponse::from_parts(head, listing.into()))
    }
}

impl Transport {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(region) = self.bucket.actual_region.get() {
            self.redirect(&mut request, region)?;
        }
        let length = request.body().content_length() as u64;
        if length == 0 {
            return self.client.execute(request).await;
        }
        let client = match self.upload_client.get() {
            Some(client) => client,
            None => {
                let client = ReqwestConnector::default().connect(&self.upload_options);
                let client = client.map_err(permanent)?;
                self.upload_client.get_or_init(|| client)
            }
        };
        let limit = REQUEST_TIMEOUT + Duration::from_secs(length / MIN_UPLOAD_BYTES_PER_SECOND);
        let response = tokio::time::timeout(limit, client.execute(request)).await;
        response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }

    /// Returns the bucket's region if the request was refused for naming another one.
    fn other_region(&self, response: &HttpResponse) -> Option<String> {
        let region = response.headers().get(REGION_HEADER)?.to_str().ok()?;
        // The name becomes part of a host name.
        let is_name = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let is_refused = matches!(response.status().as_u16(), 301 | 400);
        (is_refused && is_name && region != self.bucket.configured_region).then(|| region.into())
    }

    /// Addresses and signs a request for another region.
    fn redirect(&self, request: &mut HttpRequest, region: &str) -> Result<(), HttpError> {
        let host = |region: &str| format!("s3.{region}.amazonaws.com/");
        let uri = request.uri().to_string();
        let uri = uri.replacen(&host(&self.bucket.configured_region), &host(region), 1);
        *request.uri_mut() = uri.parse().map_err(permanent)?;
        let Some(credential) = &self.bucket.credential else { return Ok(()) };
        AwsAuthorizer::new(credential, "s3", region).try_authorize(request, None).map_err(permanent)
    }
}

fn permanent(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

/// Moves keys such as `a//b` from a listing to `skipped`. A single one would fail the whole
/// listing.
fn without_invalid_keys(listing: &str, skipped: &mut Vec<String>) -> String {
    let mut kept = String::with_capacity(listing.len());
    for part in listing.split_inclusive("</Contents>") {
        let invalid = part.split_once("<Contents>").and_then(|(before, entry)| {
            let key = entry.split_once("<Key>")?.1.split_once("</Key>")?.0;
            Key::parse(key).is_err().then_some((before, key))
        });
        match invalid {
            Some((before, key)) => {
                kept.push_str(before);
                skipped.push(key.to_owned());
            }
            None => kept.push_str(part),
        }
    }
    kept
}
