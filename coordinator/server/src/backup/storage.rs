//! The folder or bucket that holds scheduled backups.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use muster_buckets::{Error as BucketError, Location};
use muster_state::State;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::encode_chunks;
use super::encryption::{BackupKey, encrypt_chunks};

const EXTENSION: &str = ".backup";
/// The number of chunks that are encoded ahead of an upload.
const CHANNEL_CAPACITY: usize = 4;

/// The name of a scheduled backup.
///
/// With these parts, members can share a folder, the order does not depend on the clock, and an
/// idle cluster does not push out older backups. Two restores of one backup repeat member ids and
/// indexes, but not the epoch.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupName {
    pub(super) cluster: String,
    pub(super) epoch: u64,
    pub(super) index: u64,
    pub(super) member: u64,
}

impl BackupName {
    fn parse(text: &str) -> Option<Self> {
        let (cluster, rest) = text.strip_suffix(EXTENSION)?.split_once("-epoch")?;
        let (epoch, rest) = rest.split_once("-member")?;
        let (member, index) = rest.split_once('-')?;
        let name = Self {
            cluster: cluster.to_owned(),
            epoch: epoch.parse().ok()?,
            index: index.parse().ok()?,
            member: member.parse().ok()?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, epoch, index, member } = self;
        write!(f, "{cluster}-epoch{epoch}-member{member}-{index:012}{EXTENSION}")
    }
}

/// Returns the name of the folder with the model versions of a cluster's backups.
pub(super) fn models_folder(cluster: &str) -> String {
    format!("{cluster}-models")
}

/// Whether a file or folder is named like a scheduled backup, or like this cluster's copied models.
pub(crate) fn is_backup_name(cluster: &str, name: &str) -> bool {
    BackupName::parse(name).is_some() || name == models_folder(cluster)
}

/// Why a URL does not lead to a bucket. The message omits the URL, which may contain a password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The URL has a user name or a password.
    #[error("the URL has credentials; put them in AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")]
    Credentials,
    /// The URL has another scheme, or no bucket.
    #[error("the URL is neither s3://BUCKET/PREFIX nor gs://BUCKET/PREFIX")]
    Scheme,
    /// The URL or the variables are invalid.
    #[error("the bucket cannot be used: {0}")]
    Settings(String),
}

/// What a scheduled backup is made from.
pub(super) struct BackupSource {
    /// The [decrypted](State::decrypted) state.
    pub(super) state: State,
    pub(super) term: u64,
    /// The key that the file is encrypted with, if any.
    pub(super) key: Option<BackupKey>,
}

impl BackupSource {
    fn chunks(&self, cluster: &str) -> impl Iterator<Item = Vec<u8>> {
        encrypt_chunks(encode_chunks(&self.state, cluster, self.term), self.key.as_ref())
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Storage {
    Folder(PathBuf),
    Bucket(Arc<Location>),
}

impl Storage {
    /// Opens a folder, or the URL of a bucket with the `AWS_*` variables of this process. Sends no
    /// request.
    pub(crate) fn open(place: &Path) -> Result<Self, UrlError> {
        let url = place.to_string_lossy();
        let Some((scheme, rest)) = url.split_once("://") else {
            return Ok(Self::Folder(place.to_owned()));
        };
        // A secret key may contain a slash.
        if rest.split_once('@').is_some_and(|(user, _)| user.contains(':') || !user.contains('/')) {
            return Err(UrlError::Credentials);
        }
        if !matches!(scheme, "s3" | "gs") || rest.is_empty() || rest.starts_with('/') {
            return Err(UrlError::Scheme);
        }

        let bucket = Location::for_process(&url);
        let bucket = bucket.map_err(|error| UrlError::Settings(error.to_string()))?;
        Ok(Self::Bucket(Arc::new(bucket)))
    }

    /// Returns the scheduled backups. Those of one cluster are sorted from the oldest state on.
    pub(super) async fn list(&self) -> io::Result<Vec<BackupName>> {
        let names = self.names_in("").await?;
        let mut backups: Vec<_> = names.iter().filter_map(|name| BackupName::parse(name)).collect();
        backups.sort();
        Ok(backups)
    }

    pub(super) async fn modified(&self, name: &BackupName) -> io::Result<SystemTime> {
        let name = name.to_string();
        match self {
            Self::Bucket(bucket) => bucket.modified(&name).await.map_err(bucket_error),
            Self::Folder(folder) => tokio::fs::metadata(folder.join(name)).await?.modified(),
        }
    }

    pub(super) async fn read(&self, name: &Path) -> io::Result<Vec<u8>> {
        let bucket = match self {
            Self::Bucket(bucket) => bucket,
            Self::Folder(folder) => return tokio::fs::read(folder.join(name)).await,
        };
        let chunks = bucket.read(&name.to_string_lossy()).await.map_err(bucket_error)?;
        chunks.map_ok(Vec::from).try_concat().await.map_err(bucket_error)
    }

    /// Writes a backup, which appears only when it is complete.
    pub(super) async fn write(&self, name: BackupName, source: BackupSource) -> io::Result<()> {
        match self.clone() {
            Self::Bucket(bucket) => upload(&bucket, name, source).await.map_err(bucket_error),
            Self::Folder(folder) => {
                spawn_blocking(move || write_file(&folder, &name, &source)).await?
            }
        }
    }

    /// Writes a small file, which appears only when it is complete.
    pub(super) async fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let path = match self {
            Self::Bucket(bucket) => {
                let chunks = stream::iter([Ok(Bytes::from(bytes))]);
                return bucket.write(name, 0, chunks).await.map_err(bucket_error);
            }
            Self::Folder(folder) => folder.join(name),
        };
        let writing = spawn_blocking(move || {
            path.parent().map_or(Ok(()), muster_disk::create_private_dir)?;
            muster_disk::write_atomic_private(&path, &bytes, muster_disk::Durability::Synced)
        });
        writing.await?
    }

    /// Returns the names in a subfolder, which need not exist.
    pub(super) async fn names_in(&self, name: &str) -> io::Result<Vec<String>> {
        let path = match self {
            Self::Bucket(bucket) => return bucket.list(name).await.map_err(bucket_error),
            Self::Folder(folder) => folder.join(name),
        };
        let entries = spawn_blocking(move || muster_disk::entries(&path)).await??;
        Ok(entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
    }

    /// Deletes a file, unless another member has done so.
    pub(super) async fn delete(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Bucket(bucket) => bucket.delete_object(name).await.map_err(bucket_error),
            Self::Folder(folder) => unless_gone(tokio::fs::remove_file(folder.join(name)).await),
        }
    }

    pub(super) async fn delete_folder(&self, name: &str) -> io::Result<()> {
        match self {
            Self::Bucket(bucket) => bucket.delete(name).await.map_err(bucket_error),
            Self::Folder(folder) => unless_gone(tokio::fs::remove_dir_all(folder.join(name)).await),
        }
    }
}

fn unless_gone(deleted: io::Result<()>) -> io::Result<()> {
    match deleted {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Returns the newest backup of each cluster in a sorted list.
pub(super) fn newest_of_each_cluster(backups: &[BackupName]) -> Vec<&BackupName> {
    backups.chunk_by(|a, b| a.cluster == b.cluster).filter_map(<[_]>::last).collect()
}

fn bucket_error(error: BucketError) -> io::Error {
    let is_missing = matches!(error, BucketError::Missing);
    let kind = if is_missing { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
    let mut message = error.to_string();
    // A server that rejects a signature quotes the signed headers.
    if let Some(token) = std::env::var("AWS_SESSION_TOKEN").ok().filter(|token| !token.is_empty()) {
        message = message.replace(&token, "***");
    }
    io::Error::new(kind, format!("{message}; check the URL and the AWS_* variables"))
}

async fn upload(
    bucket: &Location,
    name: BackupName,
    source: BackupSource,
) -> Result<(), BucketError> {
    let key = name.to_string();
    let (sender, chunks) = mpsc::channel(CHANNEL_CAPACITY);
    let encoder = spawn_blocking(move || {
        for chunk in source.chunks(&name.cluster) {
            if sender.blocking_send(Ok(Bytes::from(chunk))).is_err() {
                return;
            }
        }
    });

    // If the encoder has panicked, the stream ends with an error, and the upload is abandoned.
    let end = stream::once(encoder)
        .map(|ended| ended.map(|()| Bytes::new()).map_err(|error| BucketError::File(error.into())));
    bucket.write(&key, 0, ReceiverStream::new(chunks).chain(end).boxed()).await
}

fn write_file(folder: &Path, name: &BackupName, source: &BackupSource) -> io::Result<()> {
    muster_disk::create_private_dir(folder)?;
    let BackupName { cluster, epoch, member, .. } = name;
    let temporary = folder.join(format!(".{cluster}-epoch{epoch}-member{member}-new"));
    write_private(&temporary, source.chunks(cluster))
        .and_then(|()| fs::rename(&temporary, folder.join(name.to_string())))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    File::open(folder)?.sync_all()
}

fn write_private(path: &Path, chunks: impl Iterator<Item = Vec<u8>>) -> io::Result<()> {
    // A member that was killed may have left the file.
    let _ = fs::remove_file(path);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    for chunk in chunks {
        file.write_all(&chunk)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_with_credentials_or_without_a_bucket_is_refused() {
        let error = |url: &str| Storage::open(Path::new(url)).unwrap_err();
        for url in ["s3://key:secret@bucket/a", "s3://key:se/cret@bucket", "s3://key@bucket"] {
            assert_eq!(error(url), UrlError::Credentials);
        }
        for url in ["https://bucket/a", "s3://", "s3:///a"] {
            assert_eq!(error(url), UrlError::Scheme);
        }
    }

    #[test]
    fn backups_are_ordered_by_epoch_and_then_by_index() {
        let names = [
            "c-epoch0-member3-000000000009.backup",
            "c-epoch0-member1-000000000010.backup",
            "c-epoch5-member101-000000000002.backup",
        ];
        assert!(names.map(|name| BackupName::parse(name).unwrap()).is_sorted());
        assert_eq!(BackupName::parse("c-epoch0-member1-9.backup"), None);
    }
}
