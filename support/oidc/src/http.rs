//! The HTTP client for the provider: no redirects, and limits on time and size.

use std::pin::Pin;
use std::time::Duration;

use openidconnect::url::Url;
use openidconnect::{AsyncHttpClient, HttpRequest, HttpResponse};

use crate::config::{Config, is_confidential, is_loopback};
use crate::error::{Error, printable, with_causes};

/// The time for one request, including its body.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct HttpClient {
    client: reqwest::Client,
    /// Whether the issuer is on loopback without TLS. Only then may its endpoints be, too.
    allows_plaintext: bool,
}

impl HttpClient {
    pub(crate) fn new(config: &Config, issuer: &Url) -> Result<Self, String> {
        muster_trust::install_crypto_provider();
        let mut builder = reqwest::Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(REQUEST_TIMEOUT)
            .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")));
        if let Some(authorities) = config.read_authorities()? {
            builder = builder.tls_certs_only(authorities);
        }
        if is_loopback(issuer) {
            builder = builder.no_proxy();
        }

        let client = builder.build().map_err(|error| {
            format!("TLS cannot be set up ({}); check --oidc-ca-file", with_causes(&error))
        })?;
        Ok(Self { client, allows_plaintext: issuer.scheme() == "http" })
    }

    /// Checks that an endpoint of the provider is fit for passwords, codes and keys.
    pub(crate) fn check_endpoint(&self, url: &Url) -> Result<(), Error> {
        if url.scheme() == "https" || (self.allows_plaintext && is_confidential(url)) {
            return Ok(());
        }
        let url = printable(url.as_str());
        Err(Error::Misconfigured(format!("its endpoint {url} does not use https")))
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, Error> {
        let request = reqwest::Request::try_from(request)
            .map_err(|error| Error::Misconfigured(with_causes(&error)))?;
        self.check_endpoint(request.url())?;
        let url = printable(request.url().as_str());
        let unreachable = |error: reqwest::Error| {
            Error::Unreachable(if error.is_timeout() {
                format!("{url} did not answer within {REQUEST_TIMEOUT:?}")
            } else {
                format!("{url}: {}", with_causes(&error.without_url()))
            })
        };

        let mut response = self.client.execute(request).await.map_err(unreachable)?;
        let status = response.status();
        if status.is_server_error() {
            return Err(Error::Unreachable(format!("{url} answered {status}")));
        }
        if status.is_redirection() {
            return Err(Error::Misconfigured(format!(
                "{url} answered with a redirect, which Muster does not follow"
            )));
        }

        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_RESPONSE_BYTES {
                return Err(Error::Misconfigured(format!("{url} sent more than 1 MiB")));
            }
        }

        let mut whole = HttpResponse::new(body);
        *whole.status_mut() = status;
        *whole.headers_mut() = response.headers().clone();
        Ok(whole)
    }
}

impl<'c> AsyncHttpClient<'c> for HttpClient {
    type Error = Error;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, Error>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(self.send(request))
    }
}
