//! Models in buckets of S3 and of Google Cloud Storage.

use std::sync::Arc;

use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_buckets::{Identity, Location};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::download::{Chunks, RemoteFile, Server, Source, Transfer};
use super::{Error, MAX_FILES, google};
use crate::settings::{GOOGLE_KEY, Settings};
use crate::task::{Purpose, Remote};

pub(super) struct Bucket {
    uri: String,
    settings: Settings,
    client: Mutex<Client>,
}

struct Client {
    location: Arc<Location>,
    /// When it needs a new access token, if it has one.
    renew_at: Option<Instant>,
}

impl Client {
    async fn new(uri: &str, settings: &Settings) -> Result<Self, Error> {
        let is_google = uri.starts_with("gs://");
        let token = match settings.get(GOOGLE_KEY) {
            Some(key) if is_google => Some(google::access_token(key).await?),
            _ => None,
        };
        let setting = |name: &str| match name {
            "GOOGLE_OAUTH_ACCESS_TOKEN" => Some(token.as_ref()?.value.clone()),
            name => settings.get(name).map(str::to_owned),
        };
        let identity = if settings.uses_identity() { Identity::of_process()? } else { None };
        let location = Location::new(uri, setting, identity)?;
        if is_google {
            location.accept_gzip();
        }
        Ok(Self { location: location.into(), renew_at: token.map(|token| token.renew_at) })
    }
}

impl Bucket {
    pub(super) async fn list(uri: &str, remote: &Remote) -> Result<Source, Error> {
        let settings = &remote.settings;
        let client = Client::new(uri, settings).await?;
        let objects = client.location.objects(MAX_FILES + 1).await?;
        if remote.purpose == Purpose::Mount
            && let Some(key) = client.location.take_skipped_keys().pop()
        {
            return Err(Error::NotAPath(key));
        }
        if objects.len() > MAX_FILES {
            return Err(Error::TooManyFiles);
        }

        let files = objects.into_iter().map(|object| RemoteFile {
            name: object.name,
            address: object.key,
            size: Some(object.size),
            version: object.tag,
            checksum: None,
        });
        // Servers do not read them, and the stored pins of services lack them.
        let files = files.filter(|file| remote.purpose != Purpose::Model || !file.is_flag());
        let bucket =
            Self { uri: uri.to_owned(), settings: settings.clone(), client: client.into() };
        Ok(Source { server: Server::Bucket(bucket), files: files.collect(), resolved: None })
    }

    async fn location(&self) -> Result<Arc<Location>, Error> {
        let mut client = self.client.lock().await;
        if client.renew_at.is_some_and(|time| time <= Instant::now()) {
            *client = Client::new(&self.uri, &self.settings).await?;
        }
        Ok(Arc::clone(&client.location))
    }

    pub(super) async fn read(
        &self,
        file: &RemoteFile,
        offset: u64,
        transfer: &mut Transfer,
    ) -> Result<Chunks, Error> {
        let location = self.location().await?;
        let body = location.read_from(&file.address, file.version.clone(), offset).await?;
        // Google's clients decompress such an object, and those of S3 do not.
        transfer.is_gzipped = body.is_gzipped && self.uri.starts_with("gs://");
        Ok(body.chunks.map_err(|error| Error::Connection(error.to_string())).boxed_local())
    }
}
