//! The client of a repository in a registry and its mirrors.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use muster_service::Backoff;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, RANGE, RETRY_AFTER};
use reqwest::{Client, Method, Response, StatusCode, redirect};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::authorization::{Challenge, TokenError};
use crate::error::Error;
use crate::manifest::MANIFEST_MEDIA_TYPES;
use crate::reference::Reference;
use crate::registry::{Login, Registries, RetryPolicy};
use crate::store::Progress;

/// The size limit for a manifest or configuration.
pub(crate) const MAX_METADATA_BYTES: usize = 16 << 20;

/// How much of a refusal is read to find its reason, and how much of the reason is shown.
const MAX_REFUSAL_BYTES: usize = 16 << 10;
const MAX_REASON_CHARS: usize = 300;

/// The attempt limit for a registry that has never responded, since its name may be wrong.
const MAX_ATTEMPTS_WITHOUT_RESPONSE: u32 = 3;

/// A request for a path of the registry API, such as `manifests/latest`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The digest of a manifest, as text. It is empty if the registry does not say.
    Digest { path: String },
    /// A manifest or configuration.
    Metadata { path: String },
    /// The rest of a blob of `size` bytes.
    Blob { path: String, position: u64, size: u64 },
}

/// The client of one image's repository.
pub(crate) struct RegistryClient {
    /// The mirrors, followed by the registry itself.
    endpoints: Vec<Endpoint>,
    retry_policy: RetryPolicy,
    progress: watch::Sender<Progress>,
}

struct Endpoint {
    client: Client,
    /// `https://host:port/v2/repository`.
    base: String,
    host: String,
    repository: String,
    login: Option<Login>,
    /// The most recent `Authorization` header, which later requests reuse.
    authorization: Mutex<Option<String>>,
    has_answered: AtomicBool,
    image: String,
}

/// A failed request.
pub(crate) enum Failure {
    /// A retry may succeed.
    Transient {
        problem: Error,
        /// The delay from the `Retry-After` header.
        after: Option<Duration>,
        /// Whether some data arrived before the failure.
        made_progress: bool,
    },
    Permanent(Error),
}

impl RegistryClient {
    pub(crate) async fn new(
        image: &Reference,
        registries: &Registries,
        login: Option<&Login>,
        tls: ClientConfig,
        progress: &watch::Sender<Progress>,
    ) -> Result<Self, Error> {
        let mut endpoints = Vec::new();
        for mirror in registries.mirrors.iter().filter(|mirror| mirror.registry == image.registry) {
            let (host, folder) = mirror.location.split_once('/').unwrap_or((&mirror.location, ""));
            let repository = format!("{folder}/{}", image.repository);
            let repository = repository.trim_start_matches('/').to_owned();
            let endpoint = Endpoint::new(host, repository, image, registries, &tls);
            endpoints.push(Endpoint { login: mirror.login.clone(), ..endpoint.await? });
        }
        let repository = image.repository.clone();
        let endpoint = Endpoint::new(&image.registry, repository, image, registries, &tls);
        endpoints.push(Endpoint { login: login.cloned(), ..endpoint.await? });
        let retry_policy = registries.retry_policy.clone();
        Ok(Self { endpoints, retry_policy, progress: progress.clone() })
    }

    /// Streams the answer to `on_chunk`, until it ends or `on_chunk` returns false.
    pub(crate) async fn fetch(
        &self,
        request: &Request,
        mut on_chunk: impl AsyncFnMut(Bytes) -> bool,
    ) -> Result<(), Error> {
        let answer = match request {
            Request::Digest { path } => self.fetch_digest(path).await?,
            Request::Metadata { path } => self.fetch_metadata(path).await?,
            Request::Blob { path, position, size } => {
                return self.stream_blob(path, *position, *size, on_chunk).await;
            }
        };
        on_chunk(answer.into()).await;
        Ok(())
    }

    async fn fetch_digest(&self, path: &str) -> Result<Vec<u8>, Error> {
        let read = async |endpoint: &Endpoint| {
            let response = endpoint.request(Method::HEAD, path, 0).await?;
            let digest = response.headers().get("docker-content-digest");
            Ok(digest.map(|digest| digest.as_bytes().to_vec()).unwrap_or_default())
        };
        self.with_retries(read).await
    }

    async fn fetch_metadata(&self, path: &str) -> Result<Vec<u8>, Error> {
        let read = async |endpoint: &Endpoint| {
            let mut response = endpoint.request(Method::GET, path, 0).await?;
            let mut body = Vec::new();
            while let Some(chunk) =
                response.chunk().await.map_err(|e| endpoint.classify_error(&e, false))?
            {
                body.extend_from_slice(&chunk);
                if body.len() > MAX_METADATA_BYTES {
                    let problem = format!("{path} is larger than {} MB", MAX_METADATA_BYTES >> 20);
                    let image = endpoint.image.clone();
                    return Err(Failure::Permanent(Error::Invalid { image, problem }));
                }
            }
            Ok(body)
        };
        self.with_retries(read).await
    }

    async fn stream_blob(
        &self,
        path: &str,
        mut position: u64,
        size: u64,
        mut on_chunk: impl AsyncFnMut(Bytes) -> bool,
    ) -> Result<(), Error> {
        let read = async |endpoint: &Endpoint| {
            let start = position;
            if start >= size {
                return Ok(());
            }

            let mut response = endpoint.request(Method::GET, path, start).await?;
            // A server that does not support ranges sends the blob from its start.
            let already_received =
                if response.status() == StatusCode::PARTIAL_CONTENT { 0 } else { start };
            let mut skip = usize::try_from(already_received).unwrap_or(usize::MAX);
            loop {
                let chunk = response.chunk().await;
                match chunk.map_err(|error| endpoint.classify_error(&error, position > start))? {
                    Some(mut chunk) => {
                        let already_received = skip.min(chunk.len());
                        skip -= already_received;
                        let chunk = chunk.split_off(already_received);
                        position += chunk.len() as u64;
                        if !chunk.is_empty() && !on_chunk(chunk).await {
                            return Ok(());
                        }
                    }
                    None => return Ok(()),
                }
            }
        };

        self.with_retries(read).await
    }

    /// Tries each mirror once and then the registry, retrying transient errors.
    async fn with_retries<T>(
        &self,
        mut attempt: impl AsyncFnMut(&Endpoint) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let mut last_error = Error::Gone;
        for (number, endpoint) in self.endpoints.iter().enumerate() {
            let is_last = number + 1 == self.endpoints.len();
            let mut max_attempts = if is_last { self.retry_policy.max_attempts } else { 1 };
            let mut attempts = 0;

            // Jitter can halve a delay, and the registry must get at least `initial_delay` to
            // recover.
            let mut backoff =
                Backoff::new(self.retry_policy.initial_delay * 2, self.retry_policy.max_delay);
            last_error = loop {
                attempts += 1;
                let (problem, after) = match attempt(endpoint).await {
                    Ok(done) => {
                        self.progress
                            .send_if_modified(|progress| progress.retry_reason.take().is_some());
                        return Ok(done);
                    }
                    Err(Failure::Permanent(error)) => break error,
                    Err(Failure::Transient { problem, after, made_progress }) => {
                        if made_progress {
                            (attempts, max_attempts) = (1, max_attempts.max(2));
                            backoff.reset();
                        }
                        (problem, after)
                    }
                };

                let has_responded = endpoint.has_answered.load(Ordering::Relaxed);
                let max_attempts = if has_responded {
                    max_attempts
                } else {
                    max_attempts.min(MAX_ATTEMPTS_WITHOUT_RESPONSE)
                };

                if attempts >= max_attempts
                    || after.is_some_and(|after| after > self.retry_policy.max_delay)
                {
                    break problem;
                }

                tracing::debug!(%problem, "retrying the request");
                let problem = problem.summary();
                let retry_reason =
                    format!("{problem}; trying again ({} of {max_attempts})", attempts + 1);
                self.progress.send_modify(|progress| progress.retry_reason = Some(retry_reason));

                // The jitter comes on top of `Retry-After`, because many nodes pull at once.
                let delay = backoff.next_delay();
                tokio::time::sleep(after.map_or(delay, |after| after + delay / 4)).await;
            };
        }

        Err(last_error)
    }
}

impl Endpoint {
    async fn new(
        host: &str,
        repository: String,
        image: &Reference,
        registries: &Registries,
        tls: &ClientConfig,
    ) -> Result<Self, Error> {
        let idle_timeout = registries.retry_policy.idle_timeout;
        let local = is_loopback(host);
        let plain = registries.plain_http.iter().any(|allowed| allowed == host);
        let client = |may_be_plain: bool| {
            let builder = Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")))
                .redirect(redirect::Policy::limited(10))
                .https_only(!may_be_plain)
                .connect_timeout(idle_timeout)
                .read_timeout(idle_timeout);
            let builder = if local { builder.no_proxy() } else { builder };
            builder.build().map_err(|error| Error::Unreachable {
                registry: host.to_owned(),
                problem: describe_failure(&error),
            })
        };

        let is_plain = plain
            || local && {
                // A TLS server answers plain HTTP with status 400, or with data that is not HTTP.
                match client(true)?.get(format!("http://{host}/v2/")).send().await {
                    Ok(answer) => answer.status() != StatusCode::BAD_REQUEST,
                    Err(error) => error.is_connect() || error.is_timeout(),
                }
            };

        let client = client(is_plain)?;
        let scheme = if is_plain { "http" } else { "https" };
        // Docker Hub is the only registry whose API host differs from its name.
        let api_host = if host == "docker.io" { "registry-1.docker.io" } else { host };
        Ok(Self {
            client,
            base: format!("{scheme}://{api_host}/v2/{repository}"),
            host: host.to_owned(),
            repository,
            login: None,
            authorization: Mutex::default(),
            has_answered: AtomicBool::new(false),
            image: image.to_string(),
        })
    }

    async fn request(&self, method: Method, path: &str, from: u64) -> Result<Response, Failure> {
        let known = self.authorization.lock().clone();
        let mut response = self.send_request(method.clone(), path, from, known.as_deref()).await?;
        // The challenge for an expired token may name another token server, which refuses clients
        // that the first one serves.
        if response.status() == StatusCode::UNAUTHORIZED && known.is_some() {
            response = self.send_request(method.clone(), path, from, None).await?;
        }
        if response.status() != StatusCode::UNAUTHORIZED {
            return self.check_status(response).await;
        }
        let Some(challenge) = Challenge::from_headers(response.headers()) else {
            return self.check_status(response).await;
        };
        let authorization =
            challenge.authorize(&self.client, self.login.as_ref(), &self.repository).await;
        let authorization = authorization.map_err(|error| match &error {
            TokenError::Request(error) => match error.status() {
                Some(status)
                    if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS =>
                {
                    Failure::Permanent(self.access_denied(None))
                }
                _ => self.classify_error(error, false),
            },
            // A proxy's error page, for example. A login would not help, but a retry may.
            TokenError::Unreadable => self.transient_failure(error.to_string(), false),
        })?;
        if authorization.is_none() {
            return Err(Failure::Permanent(self.access_denied(None)));
        }
        self.authorization.lock().clone_from(&authorization);
        self.check_status(self.send_request(method, path, from, authorization.as_deref()).await?)
            .await
    }

    async fn send_request(
        &self,
        method: Method,
        path: &str,
        from: u64,
        authorization: Option<&str>,
    ) -> Result<Response, Failure> {
        let accept =
            if path.starts_with("manifests/") { &*MANIFEST_MEDIA_TYPES.join(", ") } else { "*/*" };
        let mut request =
            self.client.request(method, format!("{}/{path}", self.base)).header(ACCEPT, accept);
        if let Some(authorization) = authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let response = request.send().await.map_err(|error| self.classify_error(&error, false))?;
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(response)
    }

    async fn check_status(&self, response: Response) -> Result<Response, Failure> {
        let registry = self.host.clone();
        let after = response.headers().get(RETRY_AFTER).and_then(|after| after.to_str().ok());
        let until =
            |date| httpdate::parse_http_date(date).ok()?.duration_since(SystemTime::now()).ok();
        let wait = after
            .and_then(|after| after.parse().map(Duration::from_secs).ok().or_else(|| until(after)));
        let after = wait.map(|wait| wait.as_secs());

        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::NOT_FOUND => {
                Err(Failure::Permanent(Error::Unknown { image: self.image.clone(), registry }))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Failure::Permanent(self.access_denied(refusal_reason(response).await)))
            }
            StatusCode::TOO_MANY_REQUESTS => {
                let problem = Error::Busy { registry, after };
                Err(Failure::Transient { problem, after: wait, made_progress: false })
            }
            status => {
                let problem = Error::Unreachable { registry, problem: status.to_string() };
                if status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT {
                    Err(Failure::Transient { problem, after: wait, made_progress: false })
                } else {
                    Err(Failure::Permanent(problem))
                }
            }
        }
    }

    fn access_denied(&self, reason: Option<String>) -> Error {
        Error::Login {
            image: self.image.clone(),
            registry: self.host.clone(),
            has_login: self.login.is_some(),
            reason,
        }
    }

    fn transient_failure(&self, problem: String, made_progress: bool) -> Failure {
        let problem = Error::Unreachable { registry: self.host.clone(), problem };
        Failure::Transient { problem, after: None, made_progress }
    }

    fn classify_error(&self, error: &reqwest::Error, made_progress: bool) -> Failure {
        if let Some(rustls::Error::InvalidCertificate(problem)) = find_tls_error(error) {
            let registry = self.host.clone();
            let problem = problem.to_string();
            return Failure::Permanent(Error::Certificate { registry, problem });
        }
        self.transient_failure(describe_failure(error), made_progress)
    }
}

/// Returns the first message in the body of an error response.
async fn refusal_reason(mut response: Response) -> Option<String> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.ok()?
        && body.len() < MAX_REFUSAL_BYTES
    {
        body.extend_from_slice(&chunk);
    }
    let body: serde_json::Value = serde_json::from_slice(&body).ok()?;
    Some(body["errors"][0]["message"].as_str()?.chars().take(MAX_REASON_CHARS).collect())
}

/// Returns the TLS error in the chain of causes, if there is one.
fn find_tls_error<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    if let Some(found) = error.downcast_ref() {
        return Some(found);
    }
    // `io::Error::source` skips the error that it wraps.
    let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    inner.map_or_else(|| find_tls_error(error.source()?), |inner| find_tls_error(inner))
}

/// Describes the innermost cause, because the outer ones only repeat the URL.
fn describe_failure(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "the request timed out".to_owned();
    }
    muster_service::root_cause(error)
}

fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    };
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

pub(crate) fn tls_config(registries: &Registries) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    for file in &registries.authorities {
        let read = CertificateDer::pem_file_iter(file);
        let found: Vec<_> = read.into_iter().flatten().flatten().collect();
        if roots.add_parsable_certificates(found).0 == 0 {
            return Err(Error::Authority { file: file.clone() });
        }
    }
    Ok(muster_trust::external_client(roots))
}
