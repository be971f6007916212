//! Single objects below a location, as streams.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _};
use object_store::ObjectStoreExt as _;
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use tokio::io::AsyncWriteExt as _;

use crate::{Error, Location, MOST_PARTS, PART};

impl Location {
    fn below(&self, name: &str) -> Result<Key, Error> {
        Ok(Key::parse(format!("{}/{name}", self.key))?)
    }

    /// The names of the objects and folders in a folder.
    ///
    /// # Errors
    /// When the server does not say.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, Error> {
        let found = self.store.list_with_delimiter(Some(&self.below(folder)?)).await?;
        let keys = found.objects.iter().map(|one| &one.location).chain(&found.common_prefixes);
        Ok(keys.filter_map(|key| key.filename().map(String::from)).collect())
    }

    /// The bytes of an object.
    ///
    /// # Errors
    /// [`Error::Missing`] when the server says that it is not there.
    pub async fn read(
        &self,
        name: &str,
    ) -> Result<impl Stream<Item = Result<Bytes, Error>> + use<>, Error> {
        match self.store.get(&self.below(name)?).await {
            Err(object_store::Error::NotFound { .. }) => Err(Error::Missing),
            found => Ok(found?.into_stream().err_into()),
        }
    }

    /// Writes an object of about `size` bytes. It appears only if all pieces come.
    ///
    /// # Errors
    /// That of a piece, or of the server.
    pub async fn write<E: From<Error>>(
        &self,
        name: &str,
        size: u64,
        mut pieces: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), E> {
        let part = PART.max(size as usize / MOST_PARTS);
        let writer = BufWriter::with_capacity(Arc::clone(&self.store), self.below(name)?, part);
        let mut writer = writer.with_max_concurrency(2);
        while let Some(piece) = pieces.next().await {
            match piece {
                Ok(piece) => writer.put(piece).await.map_err(Error::from)?,
                Err(error) => {
                    // Parts that stay cost money.
                    let _ = writer.abort().await;
                    return Err(error);
                }
            }
        }
        Ok(writer.shutdown().await.map_err(Error::from)?)
    }

    /// Deletes the objects below a folder.
    ///
    /// # Errors
    /// When some may be left.
    pub async fn delete(&self, folder: &str) -> Result<(), Error> {
        let keys = self.store.list(Some(&self.below(folder)?)).map_ok(|one| one.location);
        Ok(self.store.delete_stream(keys.boxed()).map_ok(drop).try_collect().await?)
    }
}
