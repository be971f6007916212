//! One repository in its registry, and in the mirrors that stand for it.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use muster_service::Backoff;
use parking_lot::Mutex;
use reqwest::header::{ACCEPT, AUTHORIZATION, RANGE, RETRY_AFTER};
use reqwest::{Client, Response, StatusCode, redirect};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::sync::watch;

use crate::authorization::{Challenge, TokenError};
use crate::error::Error;
use crate::manifest::MANIFESTS;
use crate::reference::Reference;
use crate::registry::{Login, Patience, Registries};
use crate::sharing::Shared;
use crate::store::Progress;

/// Nobody's manifest or configuration is larger.
const LARGEST: usize = 16 << 20;

/// How often a registry is asked that has not answered at all: its name may be wrong.
const TRIES_OF_SILENT: u32 = 3;

/// Where an image comes from.
pub(crate) struct Remote {
    pub(crate) image: Reference,
    /// The registry itself is the last.
    endpoints: Vec<Endpoint>,
    patience: Patience,
    pub(crate) shared: Option<Shared>,
    progress: watch::Sender<Progress>,
}

struct Endpoint {
    client: Client,
    /// `https://host:port/v2/repository`.
    base: String,
    host: String,
    repository: String,
    login: Option<Login>,
    /// The `Authorization` header that was accepted last.
    shown: Mutex<Option<String>>,
    has_answered: AtomicBool,
    image: String,
}

/// Why a request brought nothing.
pub(crate) enum Failure {
    /// It may work the next time.
    Passing {
        problem: Error,
        /// The registry asks to wait.
        after: Option<Duration>,
        /// Something has come nevertheless.
        moved: bool,
    },
    Final(Error),
}

impl Remote {
    pub(crate) async fn new(
        image: &Reference,
        registries: &Registries,
        login: Option<&Login>,
        shared: Option<Shared>,
        progress: &watch::Sender<Progress>,
    ) -> Result<Self, Error> {
        let tls = trust(registries)?;
        let mut endpoints = Vec::new();
        for mirror in registries.mirrors.iter().filter(|mirror| mirror.registry == image.registry) {
            let (host, folder) = mirror.place.split_once('/').unwrap_or((&mirror.place, ""));
            let repository = format!("{folder}/{}", image.repository);
            let repository = repository.trim_start_matches('/').to_owned();
            let endpoint = Endpoint::new(host, repository, image, registries, &tls);
            endpoints.push(Endpoint { login: mirror.login.clone(), ..endpoint.await? });
        }
        let repository = image.repository.clone();
        let endpoint = Endpoint::new(&image.registry, repository, image, registries, &tls);
        endpoints.push(Endpoint { login: login.cloned(), ..endpoint.await? });
        let (image, patience) = (image.clone(), registries.patience.clone());
        Ok(Self { image, endpoints, patience, shared, progress: progress.clone() })
    }

    /// A manifest or a small blob.
    pub(crate) async fn small(&self, path: &str) -> Result<Vec<u8>, Error> {
        let known = match &self.shared {
            Some(shared) => shared.small(path).await,
            None => None,
        };
        let found = match known {
            Some(known) => known,
            None => self.ask_small(path).await?,
        };
        if let Some(shared) = &self.shared {
            shared.keep(path, &found);
        }
        Ok(found)
    }

    async fn ask_small(&self, path: &str) -> Result<Vec<u8>, Error> {
        let read = async |endpoint: &Endpoint| {
            let mut response = endpoint.get(path, 0).await?;
            let mut whole = Vec::new();
            while let Some(chunk) =
                response.chunk().await.map_err(|e| endpoint.broken(&e, false))?
            {
                whole.extend_from_slice(&chunk);
                if whole.len() > LARGEST {
                    let problem = format!("{path} is larger than {} MB", LARGEST >> 20);
                    let image = endpoint.image.clone();
                    return Err(Failure::Final(Error::Invalid { image, problem }));
                }
            }
            Ok(whole)
        };
        self.persist(read).await
    }

    /// Passes on the bytes of a blob from a position on, until all have come or `take` wants no more.
    pub(crate) async fn blob(
        &self,
        path: &str,
        mut position: u64,
        size: u64,
        mut take: impl AsyncFnMut(bytes::Bytes) -> bool,
    ) -> Result<(), Error> {
        if let Some(shared) = &self.shared
            && !shared.blob(path, &mut position, size, &mut take).await
        {
            return Ok(());
        }
        let read = async |endpoint: &Endpoint| {
            let start = position;
            if start >= size {
                return Ok(());
            }
            let mut response = endpoint.get(path, start).await?;
            // Who does not know ranges begins anew.
            let known = if response.status() == StatusCode::PARTIAL_CONTENT { 0 } else { start };
            let mut skip = usize::try_from(known).unwrap_or(usize::MAX);
            loop {
                let chunk = response.chunk().await;
                match chunk.map_err(|error| endpoint.broken(&error, position > start))? {
                    Some(mut chunk) => {
                        let known = skip.min(chunk.len());
                        skip -= known;
                        let chunk = chunk.split_off(known);
                        position += chunk.len() as u64;
                        if !chunk.is_empty() && !take(chunk).await {
                            return Ok(());
                        }
                    }
                    None => return Ok(()),
                }
            }
        };
        self.persist(read).await
    }

    /// Asks the mirrors once each, then the registry as often as errors pass.
    async fn persist<T>(
        &self,
        mut attempt: impl AsyncFnMut(&Endpoint) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let mut last = Error::Gone;
        for (number, endpoint) in self.endpoints.iter().enumerate() {
            let is_last = number + 1 == self.endpoints.len();
            let mut tries = if is_last { self.patience.tries } else { 1 };
            let mut made = 0;
            // Jitter can halve a delay, and `pause` is the least that a registry gets to recover.
            let mut backoff = Backoff::new(self.patience.pause * 2, self.patience.longest);
            last = loop {
                made += 1;
                let (problem, after) = match attempt(endpoint).await {
                    Ok(done) => {
                        self.progress.send_if_modified(|seen| seen.trouble.take().is_some());
                        return Ok(done);
                    }
                    Err(Failure::Final(error)) => break error,
                    Err(Failure::Passing { problem, after, moved }) => {
                        if moved {
                            (made, tries) = (1, tries.max(2));
                            backoff.reset();
                        }
                        (problem, after)
                    }
                };
                let is_there = endpoint.has_answered.load(Ordering::Relaxed);
                let tries = if is_there { tries } else { tries.min(TRIES_OF_SILENT) };
                if made >= tries || after.is_some_and(|after| after > self.patience.longest) {
                    break problem;
                }
                tracing::debug!(%problem, "asking again");
                let problem = problem.summary();
                let trouble = format!("{problem}; trying again ({} of {tries})", made + 1);
                self.progress.send_modify(|seen| seen.trouble = Some(trouble));
                // The jitter comes on top of `Retry-After`, because many nodes pull at once.
                let delay = backoff.next_delay();
                tokio::time::sleep(after.map_or(delay, |after| after + delay / 4)).await;
            };
        }
        Err(last)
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
        let silence = registries.patience.silence;
        let (local, plain) =
            (is_loopback(host), registries.plain_http.iter().any(|one| one == host));
        let client = |may_be_plain: bool| {
            let builder = Client::builder()
                .tls_backend_preconfigured(tls.clone())
                .user_agent(concat!("muster/", env!("CARGO_PKG_VERSION")))
                .redirect(redirect::Policy::limited(10))
                .https_only(!may_be_plain)
                .connect_timeout(silence)
                .read_timeout(silence);
            let builder = if local { builder.no_proxy() } else { builder };
            builder.build().map_err(|error| Error::Unreachable {
                registry: host.to_owned(),
                problem: said(&error),
            })
        };
        let is_plain = plain
            || local && {
                // One with TLS calls this a bad request, or says nothing that a client understands.
                match client(true)?.get(format!("http://{host}/v2/")).send().await {
                    Ok(answer) => answer.status() != StatusCode::BAD_REQUEST,
                    Err(error) => error.is_connect() || error.is_timeout(),
                }
            };
        let (client, scheme) = (client(is_plain)?, if is_plain { "http" } else { "https" });
        // The one registry that is reached by another name than its own.
        let at = if host == "docker.io" { "registry-1.docker.io" } else { host };
        Ok(Self {
            client,
            base: format!("{scheme}://{at}/v2/{repository}"),
            host: host.to_owned(),
            repository,
            login: None,
            shown: Mutex::default(),
            has_answered: AtomicBool::new(false),
            image: image.to_string(),
        })
    }

    async fn get(&self, path: &str, from: u64) -> Result<Response, Failure> {
        let response = self.ask(path, from).await?;
        if response.status() != StatusCode::UNAUTHORIZED {
            return self.judge(response);
        }
        let Some(challenge) = Challenge::of(response.headers()) else {
            return self.judge(response);
        };
        let shown = challenge.answer(&self.client, self.login.as_ref(), &self.repository).await;
        let shown = shown.map_err(|error| match &error {
            TokenError::Request(error) => match error.status() {
                Some(status)
                    if status.is_client_error() && status != StatusCode::TOO_MANY_REQUESTS =>
                {
                    Failure::Final(self.no_login())
                }
                _ => self.broken(error, false),
            },
            // A proxy's error page, for example. A login would not help, but a retry may.
            TokenError::Unreadable => self.passing(error.to_string(), false),
        })?;
        if shown.is_none() {
            return Err(Failure::Final(self.no_login()));
        }
        *self.shown.lock() = shown;
        self.judge(self.ask(path, from).await?)
    }

    async fn ask(&self, path: &str, from: u64) -> Result<Response, Failure> {
        let accept = if path.starts_with("manifests/") { &*MANIFESTS.join(", ") } else { "*/*" };
        let mut request = self.client.get(format!("{}/{path}", self.base)).header(ACCEPT, accept);
        let shown = self.shown.lock().clone();
        if let Some(shown) = shown {
            request = request.header(AUTHORIZATION, shown);
        }
        if from > 0 {
            request = request.header(RANGE, format!("bytes={from}-"));
        }
        let response = request.send().await.map_err(|error| self.broken(&error, false))?;
        self.has_answered.store(true, Ordering::Relaxed);
        Ok(response)
    }

    fn judge(&self, response: Response) -> Result<Response, Failure> {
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
                Err(Failure::Final(Error::Unknown { image: self.image.clone(), registry }))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                Err(Failure::Final(self.no_login()))
            }
            StatusCode::TOO_MANY_REQUESTS => {
                let problem = Error::Busy { registry, after };
                Err(Failure::Passing { problem, after: wait, moved: false })
            }
            status => {
                let problem = Error::Unreachable { registry, problem: status.to_string() };
                match status.is_server_error() || status == StatusCode::REQUEST_TIMEOUT {
                    true => Err(Failure::Passing { problem, after: wait, moved: false }),
                    false => Err(Failure::Final(problem)),
                }
            }
        }
    }

    fn no_login(&self) -> Error {
        Error::Login {
            image: self.image.clone(),
            registry: self.host.clone(),
            known: self.login.is_some(),
        }
    }

    fn passing(&self, problem: String, moved: bool) -> Failure {
        let problem = Error::Unreachable { registry: self.host.clone(), problem };
        Failure::Passing { problem, after: None, moved }
    }

    fn broken(&self, error: &reqwest::Error, moved: bool) -> Failure {
        if let Some(rustls::Error::InvalidCertificate(problem)) = within(error) {
            let (registry, problem) = (self.host.clone(), problem.to_string());
            return Failure::Final(Error::Certificate { registry, problem });
        }
        self.passing(said(error), moved)
    }
}

/// What TLS said, if it was that.
fn within<'a>(error: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    if let Some(found) = error.downcast_ref() {
        return Some(found);
    }
    // An io::Error does not name what it was made from as its source.
    let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
    inner.map_or_else(|| within(error.source()?), |inner| within(inner))
}

/// The innermost cause: the outer ones repeat the address.
fn said(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "it is silent".to_owned();
    }
    let mut cause: &dyn std::error::Error = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        _ => host,
    };
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

fn trust(registries: &Registries) -> Result<ClientConfig, Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    for file in &registries.authorities {
        let read = CertificateDer::pem_file_iter(file);
        let found: Vec<_> = read.into_iter().flatten().flatten().collect();
        if roots.add_parsable_certificates(found).0 == 0 {
            return Err(Error::Authority { file: file.clone() });
        }
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider);
    // ring supports every version.
    let builder = builder.with_safe_default_protocol_versions();
    let builder = builder.map_err(|error| Error::Unreachable {
        registry: "TLS".to_owned(),
        problem: error.to_string(),
    })?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}
