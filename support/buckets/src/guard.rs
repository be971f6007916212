//! Limits the requests that a daemon makes with the settings of a namespace.
//!
//! These settings can name any address, and the daemon's machine may reach more than the
//! namespace's users may. Each request is judged by the URL that is really sent, also after a
//! redirect.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use object_store::{HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;
use reqwest::{Certificate, Method, Url};
use tokio::sync::Mutex;

use crate::transport::permanent;
use crate::{IDENTITY_VARIABLE, REQUEST_TIMEOUT, settings};

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REDIRECTS: usize = 10;
/// The headers that hold credentials.
const CREDENTIAL_HEADERS: [&str; 2] = ["authorization", "x-amz-security-token"];
/// The variables with which the owner of this process names its servers.
const ENDPOINT_VARIABLES: [&str; 3] =
    ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL_STS"];
/// The documents with which S3 servers answer a request for `/`.
const S3_DOCUMENTS: [&str; 3] = ["<Error><Code>", "<ListAllMyBucketsResult", "<ListBucketResult"];

/// Whether a namespace may have the daemon connect to an address. Later variants are stricter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    Allowed,
    /// Only if an S3 server listens there.
    OnlyStorage,
    Forbidden,
}

/// The daemon's rules for the buckets of namespaces.
pub trait NamespaceRules: Debug + Send + Sync {
    /// Judges an address that `host` resolves to.
    fn reach(&self, host: &str, address: IpAddr, author: Author) -> Reach;

    /// Whether a file or folder with this name holds the daemon's own data, for which the machine's
    /// identity does not sign on behalf of a namespace.
    fn is_reserved(&self, name: &str) -> bool;
}

/// Who last wrote the settings of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Author {
    /// The daemon's own user, who has access to its networks and its identity anyway.
    Owner,
    Other,
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "{0} is not a public address, and does not answer as an S3 server; correct \
         AWS_ENDPOINT_URL, or ask an admin to start the coordinator with --gateway-allow {0}"
    )]
    NotStorage(String),
    #[error("{0} is an address of a cloud's metadata service; correct AWS_ENDPOINT_URL")]
    Forbidden(String),
    #[error(
        "access is denied, and the machine's identity ({IDENTITY_VARIABLE}) does not sign for \
         backups or for {0}, unless its owner has named that server; add access keys"
    )]
    Unsigned(String),
    #[error("the server redirects to an invalid address; correct AWS_ENDPOINT_URL")]
    InvalidRedirect,
    #[error("the server redirects more than {MAX_REDIRECTS} times; correct AWS_ENDPOINT_URL")]
    TooManyRedirects,
}

/// The HTTP client for the bucket of a namespace.
#[derive(Debug)]
pub(crate) struct Guard {
    rules: Arc<dyn NamespaceRules>,
    author: Author,
    /// Whether the machine's identity signs the requests.
    pub(crate) uses_identity: bool,
    /// Further headers for the namespace's own server, which may hold credentials.
    pub(crate) headers: HeaderMap,
    pub(crate) authorities: Vec<Certificate>,
    pub(crate) accepts_any_certificate: bool,
    /// The client of each origin that has been checked.
    clients: Mutex<BTreeMap<String, HttpClient>>,
}

impl Guard {
    pub(crate) fn new(rules: Arc<dyn NamespaceRules>, author: Author) -> Self {
        Self {
            rules,
            author,
            uses_identity: false,
            headers: HeaderMap::new(),
            authorities: Vec::new(),
            accepts_any_certificate: false,
            clients: Mutex::default(),
        }
    }

    /// Sends a request to the namespace's own server.
    pub(crate) async fn send(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url = url_of(&request)?;
        let client = self.client_for(&url, self.author).await?;
        // A public bucket needs no signature.
        let is_unsigned = self.uses_identity && !self.may_sign(&url);
        if is_unsigned {
            remove_credentials(&mut request);
        }
        for (name, value) in &self.headers {
            request.headers_mut().entry(name).or_insert_with(|| value.clone());
        }

        let response = client.execute(request).await?;
        if is_unsigned && matches!(response.status().as_u16(), 401 | 403) {
            return Err(permanent(Refusal::Unsigned(host_of(&url).to_owned())));
        }
        Ok(response)
    }

    /// Follows the redirects that begin with the response to a request, if that only reads.
    pub(crate) async fn follow_redirects(
        &self,
        mut request: HttpRequest,
        mut response: HttpResponse,
    ) -> Result<HttpResponse, HttpError> {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            return Ok(response);
        }
        let mut url = url_of(&request)?;
        let origin = url.origin();
        let mut has_left = false;
        for _ in 0..=MAX_REDIRECTS {
            let Some(target) = redirect_target(&url, &response).map_err(permanent)? else {
                return Ok(response);
            };
            url = target;
            *request.uri_mut() = url.as_str().parse().map_err(permanent)?;
            request.headers_mut().remove("host");

            has_left |= url.origin() != origin;
            response = if has_left {
                // A server has chosen this address, so it gets neither the credentials nor the
                // trust that the daemon's owner has.
                remove_credentials(&mut request);
                self.client_for(&url, Author::Other).await?.execute(request.clone()).await?
            } else {
                self.send(request.clone()).await?
            };
        }
        Err(permanent(Refusal::TooManyRedirects))
    }

    fn may_sign(&self, url: &Url) -> bool {
        let path = percent_decode_str(url.path()).decode_utf8_lossy();
        if path.split('/').any(|name| self.rules.is_reserved(name)) {
            return false;
        }
        let named = ENDPOINT_VARIABLES.map(|name| settings::trimmed(std::env::var(name).ok()));
        let is_named = named.iter().flatten().any(|endpoint| is_of_server(url, endpoint));
        self.author == Author::Owner || is_amazon_s3(url) || is_named
    }

    async fn client_for(&self, url: &Url, author: Author) -> Result<HttpClient, HttpError> {
        let origin = url.origin().ascii_serialization();
        let mut clients = self.clients.lock().await;
        if let Some(client) = clients.get(&origin) {
            return Ok(client.clone());
        }

        let host = host_of(url);
        let found = tokio::net::lookup_host((host, 0)).await;
        let mut addresses: Vec<SocketAddr> = found.into_iter().flatten().collect();
        let reach = |address| self.rules.reach(host, address, author);
        let strictest = if addresses.is_empty() {
            // Only a proxy can resolve the name, so it may be private.
            reach(Ipv4Addr::UNSPECIFIED.into())
        } else {
            // A machine's own name often has a link-local address besides its usual ones.
            addresses.retain(|address| reach(address.ip()) != Reach::Forbidden);
            addresses.iter().map(|address| reach(address.ip())).max().unwrap_or(Reach::Forbidden)
        };

        let client = self.connect(host, &addresses).map_err(permanent)?;
        let retryable = |error| HttpError::new(HttpErrorKind::Connect, error);
        match strictest {
            Reach::Allowed => {}
            Reach::OnlyStorage if is_storage(&client, &origin).await.map_err(retryable)? => {}
            Reach::OnlyStorage => return Err(permanent(Refusal::NotStorage(host.into()))),
            Reach::Forbidden => return Err(permanent(Refusal::Forbidden(host.into()))),
        }
        Ok(clients.entry(origin).or_insert(HttpClient::new(client)).clone())
    }

    /// Builds a client that dials only the checked addresses, and follows no redirect.
    fn connect(&self, host: &str, addresses: &[SocketAddr]) -> reqwest::Result<reqwest::Client> {
        let mut headers = HeaderMap::new();
        // The coordinator's APIs do not trust requests of proxies for coming from its own user.
        headers.insert("via", HeaderValue::from_static("1.1 muster"));
        reqwest::Client::builder()
            .user_agent("muster")
            .resolve_to_addrs(host, addresses)
            .redirect(reqwest::redirect::Policy::none())
            .default_headers(headers)
            .tls_certs_merge(self.authorities.clone())
            .tls_danger_accept_invalid_certs(self.accepts_any_certificate)
            .connect_timeout(PROBE_TIMEOUT)
            .read_timeout(REQUEST_TIMEOUT)
            .http1_only()
            .build()
    }
}

fn url_of(request: &HttpRequest) -> Result<Url, HttpError> {
    Url::parse(&request.uri().to_string()).map_err(permanent)
}

fn remove_credentials(request: &mut HttpRequest) {
    for name in CREDENTIAL_HEADERS {
        request.headers_mut().remove(name);
    }
}

/// Returns the address to which the response to a request for `url` redirects, if it does.
fn redirect_target(url: &Url, response: &HttpResponse) -> Result<Option<Url>, Refusal> {
    if !matches!(response.status().as_u16(), 301..=303 | 307 | 308) {
        return Ok(None);
    }
    let Some(location) = response.headers().get("location") else { return Ok(None) };
    let target = location.to_str().ok().and_then(|location| url.join(location).ok());
    let target = target.filter(|target| ["http", "https"].contains(&target.scheme()));
    target.map(Some).ok_or(Refusal::InvalidRedirect)
}

fn host_of(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

/// Whether a request goes to a server, with the bucket in its path or before its host name.
fn is_of_server(url: &Url, endpoint: &str) -> bool {
    let Ok(server) = Url::parse(endpoint) else { return false };
    let bucket = host_of(url).strip_suffix(host_of(&server));
    bucket.is_some_and(|bucket| bucket.is_empty() || bucket.ends_with('.'))
        && url.scheme() == server.scheme()
        && url.port() == server.port()
}

/// Other hosts below Amazon's domains, such as load balancers, belong to its customers.
fn is_amazon_s3(url: &Url) -> bool {
    let host = host_of(url);
    let name = host.strip_suffix(".cn").unwrap_or(host).strip_suffix(".amazonaws.com");
    let is_service = |label: &str| matches!(label, "s3" | "s3-fips" | "s3-accelerate");
    let is_s3 = |name: &str| {
        // The older form is `s3-REGION.amazonaws.com`.
        let is_older = name.rsplit('.').next().is_some_and(|last| last.starts_with("s3-"));
        is_older || name.split('.').any(is_service)
    };
    url.scheme() == "https" && name.is_some_and(is_s3)
}

/// Asks for the root of a server, so that the namespace chooses no path before the server is known.
async fn is_storage(client: &reqwest::Client, origin: &str) -> reqwest::Result<bool> {
    let mut response = client.get(origin).timeout(PROBE_TIMEOUT).send().await?;
    if response.headers().contains_key("x-amz-request-id") {
        return Ok(true);
    }
    let start = response.chunk().await?.unwrap_or_default();
    let start: String = String::from_utf8_lossy(&start).split_whitespace().collect();
    Ok(S3_DOCUMENTS.iter().any(|document| start.contains(document)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_hosts_of_s3_itself_are_amazons() {
        for (url, expected) in [
            ("https://s3.eu-west-1.amazonaws.com/bucket", true),
            ("https://bucket.s3.cn-north-1.amazonaws.com.cn/", true),
            ("https://bucket.vpce-1a2b.s3.us-east-1.vpce.amazonaws.com/", true),
            ("https://s3-us-west-2.amazonaws.com/bucket", true),
            ("http://s3.eu-west-1.amazonaws.com/", false),
            ("https://s3-1234.us-east-1.elb.amazonaws.com/", false),
            ("https://s3.amazonaws.com.example.org/", false),
            ("https://s3.x@example.org/.amazonaws.com", false),
        ] {
            assert_eq!(is_amazon_s3(&Url::parse(url).unwrap()), expected, "{url}");
        }
    }

    #[test]
    fn a_named_server_includes_the_hosts_of_its_buckets() {
        for (url, expected) in [
            ("https://s3.example/bucket", true),
            ("https://bucket.s3.example:443/", true),
            ("https://others3.example/", false),
            ("https://s3.example:8443/", false),
            ("http://s3.example/", false),
        ] {
            assert_eq!(
                is_of_server(&Url::parse(url).unwrap(), "https://s3.example"),
                expected,
                "{url}"
            );
        }
    }
}
