//! The cache of the provider's discovery document and keys.

use std::sync::Arc;
use std::time::Duration;

use openidconnect::core::CoreProviderMetadata;
use openidconnect::{DiscoveryError, IssuerUrl};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::error::{Error, printable, with_causes};
use crate::http::HttpClient;

/// How long the document and the keys are used. A key that the provider withdraws is trusted for
/// at most this long.
const MAX_AGE: Duration = Duration::from_secs(60);
/// The shortest pause between two fetches, however many people or strangers try to sign in.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) type Metadata = Arc<CoreProviderMetadata>;

#[derive(Debug)]
struct Fetch {
    began: Instant,
    ended: Instant,
    result: Result<Metadata, Error>,
}

#[derive(Debug)]
pub(crate) struct MetadataCache {
    issuer: IssuerUrl,
    /// The lock is held during a fetch, so that concurrent callers share its result.
    last: Mutex<Option<Fetch>>,
}

impl MetadataCache {
    pub(crate) fn new(issuer: IssuerUrl) -> Self {
        Self { issuer, last: Mutex::new(None) }
    }

    /// Returns the cached document with its keys, or fetches them.
    pub(crate) async fn get(&self, http: &HttpClient) -> Result<Metadata, Error> {
        let mut last = self.last.lock().await;
        if let Some(fetch) = &*last {
            let max_age = if fetch.result.is_ok() { MAX_AGE } else { MIN_FETCH_INTERVAL };
            if fetch.ended.elapsed() < max_age {
                return fetch.result.clone();
            }
        }
        last.insert(self.fetch(http).await).result.clone()
    }

    /// Returns keys that were fetched after `since`. It waits for the rate limit instead of
    /// failing, so that nobody is refused because the provider has just rotated its keys.
    pub(crate) async fn refresh(
        &self,
        http: &HttpClient,
        since: Instant,
    ) -> Result<Metadata, Error> {
        let mut last = self.last.lock().await;
        if let Some(fetch) = &*last {
            if fetch.began >= since {
                return fetch.result.clone();
            }
            tokio::time::sleep_until(fetch.ended + MIN_FETCH_INTERVAL).await;
        }
        last.insert(self.fetch(http).await).result.clone()
    }

    async fn fetch(&self, http: &HttpClient) -> Fetch {
        let began = Instant::now();
        let discovered = CoreProviderMetadata::discover_async(self.issuer.clone(), http).await;
        let result = discovered.map_err(explain).and_then(|metadata| {
            http.check_endpoint(metadata.authorization_endpoint().url())?;
            Ok(Arc::new(metadata))
        });
        Fetch { began, ended: Instant::now(), result }
    }
}

fn explain(error: DiscoveryError<Error>) -> Error {
    Error::Misconfigured(match error {
        DiscoveryError::Request(error) => return error,
        DiscoveryError::Validation(reason) => {
            format!("its discovery document has another issuer: {}", printable(&reason))
        }
        other => format!("its discovery document or keys are unusable: {}", with_causes(&other)),
    })
}
