//! Lists and downloads the files of a remote model, whatever its source.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufReader};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_blobs::Digest;
use muster_model::StorageUri;
use muster_service::Backoff;

use super::archive::{is_archive, unpack_file};
use super::bucket::Bucket;
use super::checksum::{Checksum, Verifier};
use super::folder::Folder;
use super::web::Web;
use super::{Error, hub, mlflow};
use crate::task::{Listing, Purpose, Remote};

const CONCURRENT_FILES: usize = 4;
/// A data set often has many small files, whose time is that of a round trip.
const CONCURRENT_FILES_OF_MOUNT: usize = 16;
/// How often a file is requested again without having received a byte of it.
const MAX_RETRIES: u32 = 4;

pub(super) type Chunks = LocalBoxStream<'static, Result<Bytes, Error>>;

/// A file of a remote model.
#[derive(Debug, Default)]
pub(super) struct RemoteFile {
    /// Its path in the model's folder.
    pub(super) name: String,
    /// Its URL, or its key in the bucket.
    pub(super) address: String,
    pub(super) size: Option<u64>,
    /// Changes with its content.
    pub(super) version: Option<String>,
    pub(super) checksum: Option<Checksum>,
}

impl RemoteFile {
    /// Whether it is an empty file without an extension, such as `_SUCCESS`.
    pub(super) fn is_flag(&self) -> bool {
        self.size == Some(0) && !self.name.contains('.')
    }
}

/// What the server has said about a file that is being downloaded.
#[derive(Default)]
pub(super) struct Transfer {
    /// The ETag or the time of the first response.
    pub(super) validator: Option<String>,
    /// Whether the file is stored compressed, and its readers expect it uncompressed.
    pub(super) is_gzipped: bool,
    /// Whether the server refuses to send the file in one response.
    pub(super) needs_ranges: bool,
}

pub(super) enum Server {
    Bucket(Bucket),
    Web(Web),
}

/// A model's files, and the server that has them.
pub(super) struct Source {
    pub(super) server: Server,
    pub(super) files: Vec<RemoteFile>,
    /// See [`Remote::resolved`].
    pub(super) resolved: Option<String>,
}

impl Source {
    async fn open(remote: &Remote) -> Result<Self, Error> {
        let source = match StorageUri::parse(&remote.uri) {
            Ok(StorageUri::HuggingFace { repository, revision, path }) => {
                hub::list(remote, repository, revision, path).await?
            }
            Ok(StorageUri::Mlflow { name, version }) => mlflow::list(remote, name, version).await?,
            _ if remote.uri.starts_with("http") => {
                let host = remote.uri.split('/').nth(2).unwrap_or_default();
                let web = Web::for_host(host, &remote.settings)?;
                let files = vec![web.describe(&remote.uri).await?];
                Self { server: Server::Web(web), files, resolved: None }
            }
            _ => Bucket::list(&remote.uri, remote).await?,
        };
        if source.files.is_empty() { Err(Error::Empty) } else { Ok(source) }
    }

    async fn check_bucket_unchanged(&self, remote: &Remote) -> Result<(), Error> {
        fn versions(source: &Source) -> BTreeSet<(&str, Option<&str>)> {
            source.files.iter().map(|file| (&*file.name, file.version.as_deref())).collect()
        }
        let now = Self::open(&Remote { resolved: self.resolved.clone(), ..remote.clone() }).await?;
        match versions(self).symmetric_difference(&versions(&now)).next() {
            Some((name, _)) => Err(Error::SourceChanged((*name).to_owned())),
            None => Ok(()),
        }
    }

    fn listing(&self) -> Listing {
        let line = |file: &RemoteFile| {
            Some(format!("{:?} {:?} {:?}\n", file.name, file.size, file.version.as_ref()?))
        };
        let lines: Option<String> = self.files.iter().map(line).collect();
        Listing {
            version: lines.map(|lines| Digest::of(lines.as_bytes())),
            bytes: self.files.iter().filter_map(|file| file.size).fold(0, u64::saturating_add),
            resolved: self.resolved.clone(),
        }
    }
}

pub(super) async fn list(remote: &Remote) -> Result<Listing, Error> {
    Ok(Source::open(remote).await?.listing())
}

/// Downloads a model, and unpacks it if it is one archive. The folder keeps its files only after a
/// failure that a later attempt can continue from.
pub(super) async fn download(
    remote: &Remote,
    folder: &Folder,
    partial: Option<Digest>,
) -> Result<Listing, Error> {
    let source = Source::open(remote).await?;
    let listing = source.listing();
    folder.credit_existing();
    if listing.version != partial {
        folder.clear()?;
    }

    folder.expect(source.files.iter().filter_map(|file| file.size))?;
    let transfers = stream::iter(&source.files).map(|file| fetch(&source.server, file, folder));
    let concurrency =
        if remote.purpose == Purpose::Mount { CONCURRENT_FILES_OF_MOUNT } else { CONCURRENT_FILES };
    let mut fetched = transfers.buffer_unordered(concurrency).try_collect::<Vec<_>>().await;
    if remote.purpose == Purpose::Mount && matches!(source.server, Server::Bucket(_)) {
        // A change also explains a file that could not be read.
        fetched = source.check_bucket_unchanged(remote).await.and(fetched);
    }
    let result = match fetched {
        Ok(fetched) => unpack(&fetched, folder),
        // The files are kept under the version that the agent expects.
        Err(error @ (Error::Connection(_) | Error::Answer { .. } | Error::Bucket(_)))
            if listing.version == partial =>
        {
            return Err(error);
        }
        Err(error) => Err(error),
    };
    if result.is_err() {
        folder.clear()?;
    }
    result.map(|()| listing)
}

/// A file that has been downloaded.
struct Fetched<'a> {
    name: &'a Path,
    is_flag: bool,
    is_gzipped: bool,
}

fn unpack(files: &[Fetched<'_>], folder: &Folder) -> Result<(), Error> {
    let take = |name: &Path| -> Result<File, Error> {
        let path = folder.path(name)?;
        let file = File::open(&path)?;
        fs::remove_file(path)?;
        Ok(file)
    };
    for file in files.iter().filter(|file| file.is_gzipped) {
        folder.copy(file.name, MultiGzDecoder::new(BufReader::new(take(file.name)?)))?;
    }
    let contents: Vec<_> = files.iter().filter(|file| !file.is_flag).collect();
    match contents[..] {
        [only] if is_archive(only.name) => unpack_file(take(only.name)?, folder),
        _ => Ok(()),
    }
}

/// Downloads one file. After a broken connection it continues where it was.
async fn fetch<'a>(
    server: &Server,
    remote: &'a RemoteFile,
    folder: &Folder,
) -> Result<Fetched<'a>, Error> {
    let name = Path::new(&remote.name);
    let size = remote.size.unwrap_or(0);
    // Only a response tells whether an object is compressed, so its last byte is requested again.
    let limit = if matches!(server, Server::Bucket(_)) { size.saturating_sub(1) } else { size };
    let (mut file, mut received) = folder.continue_file(name, limit)?;
    let mut verifier = Verifier::new(remote.checksum.as_ref(), size);
    if remote.checksum.is_some() {
        io::copy(&mut file, &mut verifier)?;
    }

    let mut transfer = Transfer::default();
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
    while received == 0 || remote.size != Some(received) {
        let before = received;
        let attempt = async {
            let mut chunks = match server {
                Server::Bucket(bucket) => bucket.read(remote, before, &mut transfer).await?,
                Server::Web(web) => web.read(remote, before, &mut transfer).await?,
            };
            while let Some(chunk) = chunks.try_next().await? {
                folder.write(&mut file, &chunk)?;
                verifier.update(&chunk);
                received += chunk.len() as u64;
            }
            Ok::<(), Error>(())
        };

        let result = attempt.await;
        if received > before {
            backoff.reset();
        }
        let error = match result {
            Ok(()) if transfer.needs_ranges && received > before && received < size => continue,
            Ok(()) => break,
            Err(error) => error,
        };

        // The client of a bucket repeats a failed request itself.
        let is_temporary = match &error {
            Error::Connection(_) => true,
            Error::Answer { status, .. } => status.is_server_error() || status.as_u16() == 429,
            _ => false,
        };
        if !is_temporary || backoff.failures() >= MAX_RETRIES {
            return Err(error);
        }

        backoff.wait().await;
    }

    if remote.size.is_some_and(|size| size != received) || !verifier.matches() {
        return Err(Error::Changed(remote.name.clone()));
    }
    Ok(Fetched { name, is_flag: remote.is_flag(), is_gzipped: transfer.is_gzipped })
}
