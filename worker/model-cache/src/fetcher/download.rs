//! Lists and downloads the files of a remote model, whatever its source.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_blobs::{Digest, Hasher};
use muster_buckets::Location;
use muster_model::StorageUri;
use muster_service::Backoff;

use super::archive::{is_archive, unpack_file};
use super::folder::Folder;
use super::web::Web;
use super::{Error, bucket, hub};
use crate::task::{Listing, Remote};

const CONCURRENT_FILES: usize = 4;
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
    pub(super) digest: Option<Digest>,
}

enum Source {
    Bucket(Location),
    Web(Web),
}

async fn open(remote: &Remote) -> Result<(Source, Vec<RemoteFile>), Error> {
    let (source, files) = match StorageUri::parse(&remote.uri) {
        Ok(StorageUri::HuggingFace { repository, revision }) => {
            let (web, files) = hub::list(remote, repository, revision).await?;
            (Source::Web(web), files)
        }
        Ok(StorageUri::Http { host }) => {
            let web = Web::for_host(host, &remote.settings)?;
            let file = web.describe(&remote.uri).await?;
            (Source::Web(web), vec![file])
        }
        _ => {
            let (location, files) = bucket::list(remote).await?;
            (Source::Bucket(location), files)
        }
    };
    if files.is_empty() { Err(Error::Empty) } else { Ok((source, files)) }
}

fn summarize(files: &[RemoteFile]) -> Listing {
    let line = |file: &RemoteFile| {
        Some(format!("{:?} {:?} {:?}\n", file.name, file.size, file.version.as_ref()?))
    };
    let lines: Option<String> = files.iter().map(line).collect();
    Listing {
        version: lines.map(|lines| Digest::of(lines.as_bytes())),
        bytes: files.iter().filter_map(|file| file.size).fold(0, u64::saturating_add),
    }
}

pub(super) async fn list(remote: &Remote) -> Result<Listing, Error> {
    Ok(summarize(&open(remote).await?.1))
}

/// Downloads a model, and unpacks it if it is one archive.
pub(super) async fn download(remote: &Remote, folder: &Folder) -> Result<Listing, Error> {
    let (source, files) = open(remote).await?;
    folder.expect(files.iter().filter_map(|file| file.size))?;
    let transfers = stream::iter(&files).map(|file| fetch(&source, file, folder));
    transfers.buffer_unordered(CONCURRENT_FILES).try_collect::<()>().await?;
    if let [only] = files.as_slice()
        && is_archive(Path::new(&only.name))
    {
        let path = folder.path(Path::new(&only.name))?;
        let archive = File::open(&path)?;
        fs::remove_file(path)?;
        unpack_file(archive, folder)?;
    }
    Ok(summarize(&files))
}

/// Downloads one file. After a broken connection it continues where it was.
async fn fetch(source: &Source, remote: &RemoteFile, folder: &Folder) -> Result<(), Error> {
    let mut file = folder.create(Path::new(&remote.name))?;
    let mut received = 0_u64;
    let mut hasher = Hasher::default();
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
    loop {
        let before = received;
        let attempt = async {
            let mut chunks = match source {
                Source::Bucket(location) => bucket::read(location, remote, before).await?,
                Source::Web(web) => web.read(remote, before).await?,
            };
            while let Some(chunk) = chunks.try_next().await? {
                folder.write(&mut file, &chunk)?;
                if remote.digest.is_some() {
                    hasher.update(&chunk);
                }
                received += chunk.len() as u64;
            }
            Ok::<(), Error>(())
        };

        let Err(error) = attempt.await else { break };
        if received > before {
            backoff.reset();
        }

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

    let is_intact = remote.size.is_none_or(|size| size == received)
        && remote.digest.is_none_or(|digest| digest == hasher.finish());
    if is_intact { Ok(()) } else { Err(Error::Changed(remote.name.clone())) }
}
