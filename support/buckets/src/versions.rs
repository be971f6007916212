//! All objects of a location with their versions, for readers that keep a copy.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::path::Path as Key;
use object_store::{Attribute, GetOptions, GetRange, ObjectMeta, ObjectStoreExt as _};

use crate::transport::is_folder;
use crate::{Error, Location};

/// An object at or below a location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    pub key: String,
    /// Its path below the location, or the last part of its key if it is the location itself.
    pub name: String,
    pub size: u64,
    /// Its ETag.
    pub tag: Option<String>,
}

/// The bytes of an object, as they are stored.
pub struct Body {
    pub chunks: BoxStream<'static, Result<Bytes, Error>>,
    /// Whether the object has `Content-Encoding: gzip`.
    pub is_gzipped: bool,
}

impl Location {
    /// Asks for compressed objects as they are stored. Otherwise Google Cloud Storage decompresses
    /// them, and offers neither their length nor ranges.
    pub fn accept_gzip(&self) {
        self.bucket.accepts_gzip.store(true, Ordering::Relaxed);
    }

    /// Returns at most `limit` objects below this location, or else the object at it.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn objects(&self, limit: usize) -> Result<Vec<Object>, Error> {
        Ok(self.list_objects(limit).await?.0)
    }

    /// Like [`Location::objects`], but returns `None` if there are more than `limit`.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn all_objects(&self, limit: usize) -> Result<Option<Vec<Object>>, Error> {
        let (objects, listed) = self.list_objects(limit + 1).await?;
        Ok((listed <= limit).then_some(objects))
    }

    /// Also returns how many keys were listed, including those of folders.
    async fn list_objects(&self, limit: usize) -> Result<(Vec<Object>, usize), Error> {
        let listed = self.store.list(Some(&self.key)).take(limit);
        let listed: Result<Vec<ObjectMeta>, _> = listed.try_collect().await;
        let below = listed.iter().flatten().filter(|found| found.location != self.key);
        let files = below.filter(|found| !is_folder(found));
        let mut objects: Vec<Object> = files.map(|found| self.describe(found)).collect();
        // Some tools mark a folder with an empty object whose key has no final slash.
        let keys = listed.iter().flatten().map(|found| found.location.as_ref());
        let parents: BTreeSet<&str> =
            keys.flat_map(|key: &str| key.match_indices('/').map(|(end, _)| &key[..end])).collect();
        objects.retain(|object| object.size > 0 || !parents.contains(object.key.as_str()));
        if objects.is_empty() && !self.key.as_ref().is_empty() {
            // One object may be readable in a bucket that may not be listed.
            match self.store.head(&self.key).await {
                Ok(found) => return Ok((vec![self.describe(&found)], 1)),
                Err(object_store::Error::NotFound { .. }) => {}
                // The refusal of a listing has a text, that of a HEAD has none.
                Err(error) => return Err(listed.err().unwrap_or(error).into()),
            }
        }
        Ok((objects, listed?.len()))
    }

    fn describe(&self, found: &ObjectMeta) -> Object {
        let key = found.location.to_string();
        let below = key.strip_prefix(self.key.as_ref()).unwrap_or_default().trim_start_matches('/');
        let name =
            if below.is_empty() { found.location.filename().unwrap_or_default() } else { below };
        Object {
            name: name.to_owned(),
            size: found.size,
            tag: found.e_tag.clone(),
            key: key.clone(),
        }
    }

    /// Reads a range of a listed object. Returns `None` if it has been replaced or deleted since.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn read_range(
        &self,
        object: &Object,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, Error> {
        use object_store::Error::{NotFound, Precondition};

        let range = Some(GetRange::Bounded(range));
        let options = GetOptions { if_match: object.tag.clone(), range, ..GetOptions::default() };
        match self.store.get_opts(&Key::parse(&object.key)?, options).await {
            Ok(found) if found.meta.size == object.size => Ok(Some(found.bytes().await?)),
            Ok(_) | Err(NotFound { .. } | Precondition { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Streams an object of [`Location::objects`] from a byte on.
    ///
    /// # Errors
    /// Fails if the request fails, or the object no longer has the ETag `tag`.
    pub async fn read_from(
        &self,
        key: &str,
        tag: Option<String>,
        offset: u64,
    ) -> Result<Body, Error> {
        let range = (offset > 0).then_some(GetRange::Offset(offset));
        let needs_tag = tag.is_some();
        let options = GetOptions { if_match: tag, range, ..GetOptions::default() };
        let found = self.store.get_opts(&Key::parse(key)?, options).await?;
        // Such a response has ignored the condition, and may not come from an object store at all.
        if needs_tag && found.meta.e_tag.is_none() {
            return Err(Error::Missing);
        }
        let encoding = found.attributes.get(&Attribute::ContentEncoding);
        let is_gzipped = encoding.is_some_and(|encoding| encoding.as_ref() == "gzip");
        Ok(Body { chunks: found.into_stream().map_err(Error::from).boxed(), is_gzipped })
    }
}
