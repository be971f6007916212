//! L2: files and folders in S3-compatible storage, by URIs such as `s3://bucket/key`. A folder is the objects below a key.

mod objects;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::aws::AmazonS3Builder;
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt as _, RetryConfig};
use tokio::fs::{self, File};
use tokio::io::{AsyncWriteExt as _, BufReader};

/// So many files travel at a time.
const AT_A_TIME: usize = 8;
/// The size of the parts of an upload, unless there would be more than [`MOST_PARTS`].
const PART: usize = 8 << 20;
const MOST_PARTS: usize = 9_000;
/// How long a server may be silent, or fail again and again.
const PATIENCE: Duration = Duration::from_secs(60);

/// Why something could not be copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URI cannot be read.
    #[error("it is no URI such as s3://bucket/key")]
    Uri,
    /// The scheme has no usual address.
    #[error("AWS_ENDPOINT_URL does not say where the server is")]
    NoEndpoint,
    /// Neither an object nor a folder has the key.
    #[error("it is not there")]
    Missing,
    /// The server has refused, or cannot be reached.
    #[error("{}", cause(.0))]
    Storage(#[from] object_store::Error),
    /// A file's name is none that an object can have.
    #[error(transparent)]
    Name(#[from] object_store::path::Error),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
}

/// The innermost cause: the outer ones repeat the address.
fn cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string().trim_end_matches([':', ' ']).into(), cause)
}

/// A file or folder in a bucket.
#[derive(Debug)]
pub struct Location {
    store: Arc<dyn ObjectStore>,
    key: Key,
}

impl Location {
    /// `setting` has the variables of AWS' tools. Without a key, requests are anonymous: the machine's own role is not every
    /// user's.
    ///
    /// # Errors
    /// What is wrong with the URI or the settings.
    pub fn new(uri: &str, setting: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let setting =
            |name: &str| Some(setting(name)?.trim().to_owned()).filter(|it| !it.is_empty());
        let (scheme, rest) = uri.split_once("://").ok_or(Error::Uri)?;
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        // It fails where there is one already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let options = ClientOptions::new().with_timeout_disabled().with_read_timeout(PATIENCE);
        let region = setting("AWS_REGION").or_else(|| setting("AWS_DEFAULT_REGION"));
        let mut store = AmazonS3Builder::new()
            .with_client_options(options.with_allow_http(true))
            .with_retry(RetryConfig { retry_timeout: PATIENCE, ..RetryConfig::default() })
            .with_region(region.unwrap_or_else(|| "us-east-1".into()))
            .with_bucket_name(bucket);
        let endpoint = setting("AWS_ENDPOINT_URL");
        let mut keys = setting("AWS_ACCESS_KEY_ID").zip(setting("AWS_SECRET_ACCESS_KEY"));
        match (scheme, endpoint) {
            ("gs", endpoint) => {
                let google = "https://storage.googleapis.com";
                // The keys of another server are none of Google's business.
                keys = keys.filter(|_| endpoint.as_deref() == Some(google));
                store = store.with_endpoint(google);
            }
            (_, Some(endpoint)) => store = store.with_endpoint(endpoint),
            ("s3", None) => {}
            (_, None) => return Err(Error::NoEndpoint),
        }
        store = store.with_skip_signature(keys.is_none());
        // Empty keys, too, keep the library from looking for others.
        let (id, secret) = keys.unwrap_or_default();
        store = store.with_access_key_id(id).with_secret_access_key(secret);
        if let Some(token) = setting("AWS_SESSION_TOKEN") {
            store = store.with_token(token);
        }
        Ok(Self { store: Arc::new(store.build()?), key: Key::parse(key)? })
    }

    /// Whether it is there.
    ///
    /// # Errors
    /// When the server does not say.
    pub async fn exists(&self) -> Result<bool, Error> {
        Ok(self.size().await?.is_some()
            || self.store.list(Some(&self.key)).try_next().await?.is_some())
    }

    /// The size of the object that has just this key.
    async fn size(&self) -> Result<Option<u64>, Error> {
        if self.key.as_ref().is_empty() {
            return Ok(None);
        }
        match self.store.head(&self.key).await {
            Ok(found) => Ok(Some(found.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Copies it to a path.
    ///
    /// # Errors
    /// When it is not there, or not all of it has come.
    pub async fn download(&self, to: &Path) -> Result<(), Error> {
        // Some servers and tools have an empty object for each folder.
        let size = self.size().await?;
        let mut below: Vec<Key> = Vec::new();
        if size.is_none_or(|size| size == 0) {
            below =
                self.store.list(Some(&self.key)).map_ok(|one| one.location).try_collect().await?;
            below.retain(|key| *key != self.key);
        }
        if below.is_empty() {
            size.ok_or(Error::Missing)?;
            return self.fetch(&self.key, to).await;
        }
        let mut files = Vec::new();
        for key in &below {
            // A key has no part such as `..`.
            let parts = key.prefix_match(&self.key).into_iter().flatten();
            let path = parts.fold(to.to_owned(), |path, part| path.join(part.as_ref()));
            fs::create_dir_all(path.parent().unwrap_or(to)).await?;
            files.push((key, path));
        }
        let files = stream::iter(files.iter().filter(|(_, path)| !path.is_dir()));
        files
            .map(|(key, path)| self.fetch(key, path))
            .buffer_unordered(AT_A_TIME)
            .try_collect()
            .await
    }

    async fn fetch(&self, key: &Key, to: &Path) -> Result<(), Error> {
        let mut pieces = self.store.get(key).await?.into_stream();
        fs::create_dir_all(to.parent().unwrap_or(to)).await?;
        let mut file = File::create(to).await?;
        while let Some(piece) = pieces.try_next().await? {
            file.write_all(&piece).await?;
        }
        Ok(file.flush().await?)
    }

    /// Copies a file, or the files below a folder, there.
    ///
    /// # Errors
    /// When not all of it has arrived.
    pub async fn upload(&self, from: &Path) -> Result<(), Error> {
        let files = files(from)?;
        let uploads = stream::iter(&files).map(|path| async move {
            let below = path.strip_prefix(from).unwrap_or(path);
            let key = Key::parse(format!("{}/{}", self.key, below.display()))?;
            let file = File::open(path).await?;
            let part = PART.max(file.metadata().await?.len() as usize / MOST_PARTS);
            let writer = BufWriter::with_capacity(Arc::clone(&self.store), key, part);
            let mut writer = writer.with_max_concurrency(2);
            tokio::io::copy_buf(&mut BufReader::with_capacity(1 << 20, file), &mut writer).await?;
            Ok(writer.shutdown().await?)
        });
        uploads.buffer_unordered(AT_A_TIME).try_collect().await
    }
}

/// A file itself, or the files below a folder. Links are followed.
///
/// # Errors
/// When one of them cannot be looked at.
pub fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut open, mut found) = (vec![path.to_owned()], Vec::new());
    while let Some(path) = open.pop() {
        let named = |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
        let kind = path.metadata().map_err(named)?;
        if kind.is_dir() {
            for entry in path.read_dir().map_err(named)? {
                open.push(entry?.path());
            }
        } else if kind.is_file() {
            found.push(path);
        }
    }
    Ok(found)
}
