//! The HTTP transport below object_store. It handles what real servers do and that library does
//! not.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::path::Path as Key;
use object_store::{ClientOptions, HeaderValue, ObjectMeta};
use parking_lot::Mutex;

use crate::guard::Guard;
use crate::{IDENTITY_VARIABLE, REQUEST_TIMEOUT};

/// An upload times out below this rate. The kernel detects a connection that has gone silent.
const MIN_UPLOAD_BYTES_PER_SECOND: u64 = 8 << 10;
const REGION_HEADER: &str = "x-amz-bucket-region";
/// Google Cloud Storage may take several minutes to join the parts of an upload.
const JOIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The ETag that listings get for keys that end in a slash, because object_store drops the slash.
const FOLDER_TAG: &str = "/";
/// The error codes with which S3 refuses a session token.
const TOKEN_ERRORS: [&str; 3] = ["ExpiredToken", "InvalidToken", "TokenRefreshRequired"];

/// The state that all requests for one bucket share.
#[derive(Debug)]
pub(crate) struct Bucket {
    /// `None` for anonymous requests.
    pub(crate) credentials: Option<AwsCredentialProvider>,
    /// Sends the requests if a daemon makes them for a namespace.
    pub(crate) guard: Option<Guard>,
    pub(crate) configured_region: String,
    /// The region that the server has named, if it is another one.
    pub(crate) actual_region: OnceLock<String>,
    /// The keys that were left out of listings because they cannot be paths.
    pub(crate) skipped_keys: Mutex<Vec<String>>,
    /// See [`crate::Location::accept_gzip`].
    pub(crate) accepts_gzip: AtomicBool,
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

        let has_token = request.headers().contains_key("x-amz-security-token");
        let knew_region = self.bucket.actual_region.get().is_some();
        let mut response = self.send(request.clone()).await?;
        if !knew_region && let Some(region) = self.other_region(&response) {
            self.bucket.actual_region.get_or_init(|| region);
            response = self.send(request.clone()).await?;
        }
        // The other clients follow redirects by themselves.
        if let Some(guard) = &self.bucket.guard {
            response = guard.follow_redirects(request, response).await?;
        }
        if has_token && matches!(response.status().as_u16(), 400 | 403) {
            return explain_expiry(response).await;
        }
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        let listing =
            adapt_listing(&String::from_utf8_lossy(&body), &mut self.bucket.skipped_keys.lock());
        Ok(HttpResponse::from_parts(head, listing.into()))
    }
}

impl Transport {
    async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(region) = self.bucket.actual_region.get() {
            self.redirect(&mut request, region).await?;
        }
        if let Some(guard) = &self.bucket.guard {
            return guard.send(request).await;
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
        let is_join = request.method() == "POST"
            && request.uri().query().is_some_and(|query| query.contains("uploadId="));
        let wait = if is_join { JOIN_TIMEOUT } else { REQUEST_TIMEOUT };
        let limit = wait + Duration::from_secs(length / MIN_UPLOAD_BYTES_PER_SECOND);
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
    async fn redirect(&self, request: &mut HttpRequest, region: &str) -> Result<(), HttpError> {
        let host = |region: &str| format!("s3.{region}.amazonaws.com/");
        let uri = request.uri().to_string();
        let uri = uri.replacen(&host(&self.bucket.configured_region), &host(region), 1);
        *request.uri_mut() = uri.parse().map_err(permanent)?;
        let Some(credentials) = &self.bucket.credentials else { return Ok(()) };
        let credential = credentials.get_credential().await.map_err(permanent)?;
        AwsAuthorizer::new(&credential, "s3", region)
            .try_authorize(request, None)
            .map_err(permanent)
    }
}

pub(crate) fn permanent(error: impl std::error::Error + Send + Sync + 'static) -> HttpError {
    HttpError::new(HttpErrorKind::Unknown, error)
}

/// Replaces the text with which a session token is refused, because it may quote the token.
async fn explain_expiry(response: HttpResponse) -> Result<HttpResponse, HttpError> {
    let (head, body) = response.into_parts();
    let body = body.bytes().await?;
    let cause = match element(&String::from_utf8_lossy(&body), "Code") {
        Some(code) if TOKEN_ERRORS.contains(&code) => "has expired or is invalid",
        // The answer to a HEAD has no text.
        None if body.is_empty() && head.status == 400 => "may have expired",
        _ => return Ok(HttpResponse::from_parts(head, body.into())),
    };
    let text = format!(
        "the session token {cause}; start again with a new AWS_SESSION_TOKEN, or have the owner \
         set {IDENTITY_VARIABLE}, with which a running agent renews credentials"
    );
    Ok(HttpResponse::from_parts(head, text.into()))
}

fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// Whether a listed object only marks a folder.
pub(crate) fn is_folder(object: &ObjectMeta) -> bool {
    object.e_tag.as_deref() == Some(FOLDER_TAG)
}

/// Tags the markers of folders, and moves keys such as `a//b` to `skipped`. A single one of those
/// would fail the whole listing.
fn adapt_listing(listing: &str, skipped: &mut Vec<String>) -> String {
    let mut kept = String::with_capacity(listing.len());
    for part in listing.split_inclusive("</Contents>") {
        let (before, entry) = part.split_once("<Contents>").unwrap_or_default();
        match element(entry, "Key") {
            Some(key) if Key::parse(key).is_err() => {
                kept.push_str(before);
                skipped.push(key.to_owned());
            }
            Some(key) if key.ends_with('/') => {
                let entry = entry.replace("<ETag", "<Unused").replace("</ETag", "</Unused");
                kept.extend([before, "<Contents><ETag>", FOLDER_TAG, "</ETag>", &entry]);
            }
            _ => kept.push_str(part),
        }
    }
    kept
}
