//! Single objects below a location, as streams.

use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt as _};
use tokio::io::AsyncWriteExt as _;

use crate::{Error, Location, MAX_PARTS, PART_BYTES};

impl Location {
    fn child_key(&self, name: &str) -> Result<Key, Error> {
        Ok(Key::parse(format!("{}/{name}", self.key))?)
    }

    /// Returns the names of the objects and folders in a folder.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, Error> {
        let found = self.store.list_with_delimiter(Some(&self.child_key(folder)?)).await?;
        let keys =
            found.objects.iter().map(|object| &object.location).chain(&found.common_prefixes);
        Ok(keys.filter_map(|key| key.filename().map(String::from)).collect())
    }

    /// Streams the contents of an object.
    ///
    /// # Errors
    /// [`Error::Missing`] if the object does not exist.
    pub async fn read(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, Error>> + use<>, Error> {
        self.stream(self.child_key(name)?).await
    }

    /// Streams an object, and resumes a broken download for as long as each attempt makes progress.
    pub(crate) async fn stream(
        &self,
        key: Key,
    ) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
        let response = match self.store.get(&key).await {
            Err(object_store::Error::NotFound { .. }) => return Err(Error::Missing),
            response => response?,
        };
        let download = Download {
            store: Arc::clone(&self.store),
            key,
            e_tag: response.meta.e_tag.clone(),
            chunks: response.into_stream(),
            position: 0,
            resumed_at: 0,
        };
        let chunks = stream::try_unfold(download, |mut download| async move {
            Ok(download.next_chunk().await?.map(|chunk| (chunk, download)))
        });
        Ok(chunks.boxed())
    }

    /// Writes an object of about `size` bytes. The object appears only if the whole stream
    /// succeeds.
    ///
    /// # Errors
    /// Returns the error of the stream or of the server.
    pub async fn write<E: From<Error>>(
        &self,
        name: &str,
        size: u64,
        mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), E> {
        let part = PART_BYTES.max(size as usize / MAX_PARTS);
        let writer = BufWriter::with_capacity(Arc::clone(&self.store), self.child_key(name)?, part);
        let mut writer = writer.with_max_concurrency(2);
        while let Some(chunk) = chunks.next().await {
            match chunk {
                Ok(chunk) => writer.put(chunk).await.map_err(Error::from)?,
                Err(error) => {
                    // Abandoned parts would be billed.
                    let _ = writer.abort().await;
                    return Err(error);
                }
            }
        }
        Ok(writer.shutdown().await.map_err(Error::from)?)
    }

    /// Returns when an object was written, by the clock of the server.
    ///
    /// # Errors
    /// Fails if the object does not exist, or the request fails.
    pub async fn modified(&self, name: &str) -> Result<SystemTime, Error> {
        Ok(self.store.head(&self.child_key(name)?).await?.last_modified.into())
    }

    /// Deletes one object.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn delete_object(&self, name: &str) -> Result<(), Error> {
        Ok(self.store.delete(&self.child_key(name)?).await?)
    }

    /// Deletes the objects below a folder.
    ///
    /// # Errors
    /// Fails if a request fails, in which case some objects may remain.
    pub async fn delete(&self, folder: &str) -> Result<(), Error> {
        let keys = self.store.list(Some(&self.child_key(folder)?)).map_ok(|object| object.location);
        Ok(self.store.delete_stream(keys.boxed()).map_ok(drop).try_collect().await?)
    }
}

/// A download in progress. object_store resumes one only until its retry timeout.
struct Download {
    store: Arc<dyn ObjectStore>,
    key: Key,
    /// Identifies the version of the object, so that parts of two versions are never joined.
    e_tag: Option<String>,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    position: u64,
    resumed_at: u64,
}

impl Download {
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            match self.chunks.try_next().await {
                Ok(chunk) => {
                    self.position += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
                    return Ok(chunk);
                }
                Err(_) if self.e_tag.is_some() && self.position > self.resumed_at => {}
                Err(error) => return Err(error.into()),
            }
            self.resumed_at = self.position;
            let options = GetOptions {
                range: Some(GetRange::Offset(self.position)),
                if_match: self.e_tag.clone(),
                ..GetOptions::default()
            };
            self.chunks = self.store.get_opts(&self.key, options).await?.into_stream();
        }
    }
}
