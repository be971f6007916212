//! Gets the parts of an image from the cheapest place: the previous pull, a neighbouring machine,
//! or the registry.

use std::collections::BTreeMap;

use bytes::Bytes;
use muster_blobs::Digest;
use parking_lot::Mutex;

use crate::client::{MAX_METADATA_BYTES, RegistryClient, Request};
use crate::error::Error;
use crate::reference::Reference;
use crate::sharing::SharedPull;
use crate::worker::Downloader;

/// The texts of manifests, by their paths in the registry API.
pub(crate) type Manifests = BTreeMap<String, String>;

/// Where the requests to a registry are made.
#[allow(clippy::large_enum_variant, reason = "there is one value for each pull")]
pub(crate) enum Connection {
    InProcess(RegistryClient),
    InWorkers(Downloader),
}

/// One pull from a registry.
pub(crate) struct Remote {
    pub(crate) image: Reference,
    pub(crate) shared: Option<SharedPull>,
    pub(crate) connection: Connection,
    /// The manifests of the previous pull of this reference.
    pub(crate) previous: Manifests,
    /// The manifests of this pull.
    pub(crate) current: Mutex<Manifests>,
}

impl Remote {
    /// Fetches a manifest or configuration, from the neighbouring machine if possible.
    pub(crate) async fn fetch_metadata(&self, path: &str) -> Result<Vec<u8>, Error> {
        let shared_copy = match &self.shared {
            Some(shared) => shared.fetch_metadata(path).await,
            None => None,
        };
        let found = match shared_copy {
            Some(shared_copy) => shared_copy,
            None => self.fetch_metadata_from_registry(path).await?,
        };
        if let Some(shared) = &self.shared {
            shared.publish_metadata(path, &found);
        }
        if path.starts_with("manifests/")
            && let Ok(text) = str::from_utf8(&found)
        {
            self.current.lock().insert(path.to_owned(), text.to_owned());
        }
        Ok(found)
    }

    async fn fetch_metadata_from_registry(&self, path: &str) -> Result<Vec<u8>, Error> {
        // Docker Hub counts a GET of a manifest against its limit of pulls, but not a HEAD.
        if let Some(previous) = self.previous.get(path) {
            let expected = Digest::of(previous.as_bytes()).to_string();
            match self.read(Request::Digest { path: path.into() }).await {
                Ok(digest) if digest == expected.as_bytes() => return Ok(previous.clone().into()),
                Err(error) if !error.is_permanent() => return Err(error),
                // Only the answer to a GET gives the reason for a refusal.
                Ok(_) | Err(_) => {}
            }
        }
        self.read(Request::Metadata { path: path.into() }).await
    }

    /// Streams a blob from `position` to `on_chunk`, until it ends or `on_chunk` returns false.
    pub(crate) async fn stream_blob(
        &self,
        path: &str,
        mut position: u64,
        size: u64,
        mut on_chunk: impl AsyncFnMut(Bytes) -> bool,
    ) -> Result<(), Error> {
        if let Some(shared) = &self.shared
            && !shared.stream_blob(path, &mut position, size, &mut on_chunk).await
        {
            return Ok(());
        }
        self.fetch(Request::Blob { path: path.into(), position, size }, on_chunk).await
    }

    async fn read(&self, request: Request) -> Result<Vec<u8>, Error> {
        let mut body = Vec::new();
        let append = async |chunk: Bytes| {
            body.extend_from_slice(&chunk);
            body.len() <= MAX_METADATA_BYTES
        };
        self.fetch(request, append).await?;
        Ok(body)
    }

    async fn fetch(
        &self,
        request: Request,
        on_chunk: impl AsyncFnMut(Bytes) -> bool,
    ) -> Result<(), Error> {
        match &self.connection {
            Connection::InProcess(client) => client.fetch(&request, on_chunk).await,
            Connection::InWorkers(downloader) => downloader.fetch(request, on_chunk).await,
        }
    }
}
