//! L2: files and folders in S3-compatible storage, by URIs such as `s3://bucket/key`. A folder is
//! the objects below a key.

mod guard;
mod identity;
mod objects;
mod settings;
#[cfg(test)]
mod tests;
mod token_file;
mod transport;
mod versions;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::buffered::BufWriter;
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::fs::{self, File};
use tokio::io::{AsyncWriteExt as _, BufReader};

pub use guard::{Author, NamespaceRules, Reach};
pub use identity::{ALL_NAMESPACES, IDENTITY_VARIABLE, Identity, IdentityError, LENT_VARIABLE};
pub use versions::{Body, Object};

/// The number of files that are transferred concurrently.
const CONCURRENT_TRANSFERS: usize = 8;
/// The part size of an upload, unless that would need more than [`MAX_PARTS`] parts.
const PART_BYTES: usize = 8 << 20;
const MAX_PARTS: usize = 9_000;
/// How long a server may be unresponsive or keep failing before a request is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// An error from accessing a bucket.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URI is malformed.
    #[error("it is not a URI such as s3://bucket/key")]
    Uri,
    /// The scheme has no default endpoint, and none is configured.
    #[error("set AWS_ENDPOINT_URL to the address of the server")]
    NoEndpoint,
    #[error("AWS_CA_BUNDLE holds no certificate; set it to a readable PEM file, or to its text")]
    Authorities,
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Neither an object nor a folder has the key.
    #[error("it is not there")]
    Missing,
    /// The server rejected the request or cannot be reached.
    #[error("{}", root_cause(.0))]
    Storage(#[from] object_store::Error),
    /// A file's name is not a valid object key.
    #[error(transparent)]
    Name(#[from] object_store::path::Error),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] io::Error),
}

impl Error {
    /// Whether the address, the settings or the credentials are wrong.
    pub fn is_refusal(&self) -> bool {
        use object_store::Error::{NotFound, PermissionDenied, Unauthenticated};
        matches!(
            self,
            Self::Uri
                | Self::NoEndpoint
                | Self::Authorities
                | Self::Storage(NotFound { .. } | PermissionDenied { .. } | Unauthenticated { .. })
        )
    }
}

/// Returns the innermost cause, because the outer errors repeat the address.
fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string().trim_end_matches([':', ' ']).into(), root_cause)
}

/// A file or folder in a bucket.
#[derive(Debug)]
pub struct Location {
    store: Arc<dyn ObjectStore>,
    bucket: Arc<transport::Bucket>,
    key: Key,
}

impl Location {
    /// Parses a URI. `setting` looks up the environment variables of the AWS tools. Without an
    /// access key and an identity, requests are anonymous.
    ///
    /// # Errors
    /// Fails if the URI or the settings are invalid.
    pub fn new(
        uri: &str,
        setting: impl Fn(&str) -> Option<String>,
        identity: Option<Identity>,
    ) -> Result<Self, Error> {
        Self::open(uri, &setting, identity, None)
    }

    fn open(
        uri: &str,
        setting: &dyn Fn(&str) -> Option<String>,
        identity: Option<Identity>,
        guard: Option<guard::Guard>,
    ) -> Result<Self, Error> {
        let (scheme, rest) = uri.split_once("://").ok_or(Error::Uri)?;
        let (name, key) = rest.split_once('/').unwrap_or((rest, ""));
        let settings::Client { store, bucket } =
            settings::client(scheme, name, setting, identity, guard)?;
        Ok(Self { store: Arc::new(store), bucket, key: Key::parse(key)? })
    }

    /// Uses the variables and the identity of this process, for its own user.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn for_process(uri: &str) -> Result<Self, Error> {
        Self::new(uri, |name| std::env::var(name).ok(), Identity::of_process()?)
    }

    /// Uses the variables of this process, which a job has set. They cannot choose an identity.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn for_job(uri: &str) -> Result<Self, Error> {
        Self::new(uri, |name| std::env::var(name).ok(), Identity::lent())
    }

    /// Uses the settings of a namespace, and the identity of this process if it is granted to it.
    /// `rules` limit where the requests go.
    ///
    /// # Errors
    /// See [`Self::new`].
    pub fn for_namespace(
        uri: &str,
        namespace: &str,
        setting: impl Fn(&str) -> Option<String>,
        author: Author,
        rules: Arc<dyn NamespaceRules>,
    ) -> Result<Self, Error> {
        let identity = Identity::chosen()?.filter(|it| it.grant(namespace).is_some());
        Self::open(uri, &setting, identity, Some(guard::Guard::new(rules, author)))
    }

    /// Takes the keys that listings and downloads have left out so far because they cannot be
    /// paths, such as `a//b`.
    pub fn take_skipped_keys(&self) -> Vec<String> {
        std::mem::take(&mut self.bucket.skipped_keys.lock())
    }

    /// Returns whether an object or a folder exists at this location.
    ///
    /// # Errors
    /// Fails if the request fails.
    pub async fn exists(&self) -> Result<bool, Error> {
        Ok(self.size().await?.is_some()
            || self.store.list(Some(&self.key)).try_next().await?.is_some())
    }

    /// Returns the size of the object with exactly this key.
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

    /// Downloads the object or folder to a path.
    ///
    /// # Errors
    /// Fails if it does not exist or the download is incomplete.
    pub async fn download(&self, to: &Path) -> Result<(), Error> {
        // Some servers and tools have an empty object for each folder.
        let size = self.size().await?;
        let mut children = Vec::new();
        if size.is_none_or(|size| size == 0) {
            children = self.store.list(Some(&self.key)).try_collect().await?;
        }

        let is_folder = !children.is_empty();
        children.retain(|child| child.location != self.key);
        if children.is_empty() {
            return match size {
                Some(_) => self.fetch(&self.key, to).await,
                None if is_folder => Ok(fs::create_dir_all(to).await?),
                None => Err(Error::Missing),
            };
        }

        let mut files = Vec::new();
        for child in children {
            // A key has no part such as `..`.
            let parts = child.location.prefix_match(&self.key).into_iter().flatten();
            let path = parts.fold(to.to_owned(), |path, part| path.join(part.as_ref()));
            fs::create_dir_all(path.parent().unwrap_or(to)).await?;
            files.push((child, path));
        }

        files.retain(|(_, path)| !path.is_dir());
        let downloads = stream::iter(files).map(|(child, path)| async move {
            if transport::is_folder(&child) {
                return Ok(fs::create_dir_all(path).await?);
            }
            self.fetch(&child.location, &path).await
        });

        downloads.buffer_unordered(CONCURRENT_TRANSFERS).try_collect().await
    }

    async fn fetch(&self, key: &Key, to: &Path) -> Result<(), Error> {
        let mut chunks = self.stream(key.clone()).await?;
        fs::create_dir_all(to.parent().unwrap_or(to)).await?;
        let mut file = File::create(to).await?;
        while let Some(chunk) = chunks.try_next().await? {
            file.write_all(&chunk).await?;
        }
        Ok(file.flush().await?)
    }

    /// Uploads a file, or the files below a folder, to this location.
    ///
    /// # Errors
    /// Fails if the upload is incomplete.
    pub async fn upload(&self, from: &Path) -> Result<(), Error> {
        let files = files(from)?;
        let uploads = stream::iter(&files).map(|path| async move {
            let relative = path.strip_prefix(from).unwrap_or(path);
            let key = Key::parse(format!("{}/{}", self.key, relative.display()))?;
            let file = File::open(path).await?;
            let part = PART_BYTES.max(file.metadata().await?.len() as usize / MAX_PARTS);
            let writer = BufWriter::with_capacity(Arc::clone(&self.store), key, part);
            let mut writer = writer.with_max_concurrency(2);
            tokio::io::copy_buf(&mut BufReader::with_capacity(1 << 20, file), &mut writer).await?;
            Ok(writer.shutdown().await?)
        });
        uploads.buffer_unordered(CONCURRENT_TRANSFERS).try_collect().await
    }
}

/// Returns the file itself, or the files below a folder. Follows symbolic links.
///
/// # Errors
/// Fails if a file or folder cannot be read.
pub fn files(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut pending = vec![path.to_owned()];
    let mut found = Vec::new();
    while let Some(path) = pending.pop() {
        let with_path = |error: io::Error| io::Error::other(format!("{}: {error}", path.display()));
        let kind = path.metadata().map_err(with_path)?;
        if kind.is_dir() {
            for entry in path.read_dir().map_err(with_path)? {
                pending.push(entry?.path());
            }
        } else if kind.is_file() {
            found.push(path);
        }
    }
    Ok(found)
}
