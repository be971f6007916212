//! What a version of a data set is made of.

use std::fmt;
use std::path::{Path, PathBuf};

use muster_client::{Client, api};
use muster_folders::Digest;
use muster_folders::sets::{self, Access, Index, Links, Parts, Scanner};
use muster_folders::tree::chunks::{CHUNK_BYTES, ChunkWriter};
use muster_model::{Address, ReplicaPath, StorageUri, without_query};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::bucket::Bucket;
use super::refused;
use super::upload::{check_room, piece};
use crate::args::Global;
use crate::commands::cp::{Counter, download_from_job};
use crate::connect::data_dir;
use crate::exit::Failure;
use crate::output::Spinner;

/// The argument of `muster data add`.
pub(super) enum Source {
    Local(PathBuf),
    Bucket(String),
    /// An empty path stands for all outputs.
    Job {
        name: String,
        path: String,
    },
}

/// Where the files of an index are read.
pub(super) enum Files {
    Directory { root: PathBuf, _download: Option<TempDir> },
    Bucket(Bucket),
}

impl Source {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        if Path::new(text).exists() {
            // A link to a file keeps its own name.
            let is_folder = Path::new(text).is_dir();
            let path =
                if is_folder { std::fs::canonicalize(text) } else { std::path::absolute(text) };
            return Ok(Self::Local(path?));
        }

        let invalid = |reason: &str| Failure::usage(format!("{}: {reason}", without_query(text)));
        match Address::parse(text, |_| false).map_err(|error| invalid(&error.to_string()))? {
            Address::Uri(StorageUri::S3) => Ok(Self::Bucket(text.to_owned())),
            Address::Uri(StorageUri::JobFile { job: name, path })
            | Address::InReplica(ReplicaPath { name, replica: "", path, .. }) => {
                Ok(Self::Job { name: name.to_owned(), path: path.to_owned() })
            }
            Address::Path(_) => Err(invalid(
                "no such file or folder; for the outputs of a job, write JOB:PATH or job://JOB",
            )),
            _ => Err(invalid(
                "a data set is made of a folder or file, s3://BUCKET/PREFIX, JOB:PATH or \
                 job://JOB; download other files with `muster cp` first",
            )),
        }
    }

    /// Lists the files, and hashes them unless the data set `id` has no room for them.
    pub(super) async fn read(
        &self,
        client: &Client,
        global: &Global,
        id: &api::DataSetId,
    ) -> Result<(Index, Files), Failure> {
        let message = format!("reading {self}");
        let counter = Counter::default();
        match self {
            Self::Bucket(uri) => {
                let bucket =
                    Spinner::show_during(&format!("listing {uri}"), Bucket::list(uri)).await?;
                check_room(client, id, bucket.bytes()).await?;
                let index = counter.show_during(&message, bucket.index(&counter)).await?;
                Ok((index, Files::Bucket(bucket)))
            }
            Self::Local(path) => {
                // This leaves out what links lead to. The scan reports what cannot be read.
                let top = std::fs::canonicalize(path)?;
                let listing = spawn_blocking(move || muster_disk::bytes_in(&top).unwrap_or(0));
                let bytes = Spinner::show_during(&format!("listing {self}"), listing).await;
                check_room(client, id, bytes.map_err(refused)?).await?;

                let name = Digest::of(format!("data set {}", path.display()).as_bytes());
                let cache = data_dir(global)?.join("folders").join(name.digits());
                let scanning = scan(path.clone(), Links::All, Some(cache), counter.clone());
                let (index, root) = counter.show_during(&message, scanning).await?;
                Ok((index, Files::Directory { root, _download: None }))
            }
            Self::Job { name, path } => {
                let download = TempDir::with_prefix("muster-data-")?;
                let to =
                    download.path().join(Path::new(path).file_name().unwrap_or("all".as_ref()));
                download_from_job(client, global, name, path, &to).await?;

                let scanning = scan(to, Links::WithinFolder, None, counter.clone());
                let (index, root) = counter.show_during(&message, scanning).await?;
                Ok((index, Files::Directory { root, _download: Some(download) }))
            }
        }
    }
}

async fn scan(
    path: PathBuf,
    links: Links,
    cache: Option<PathBuf>,
    counter: Counter,
) -> Result<(Index, PathBuf), sets::Error> {
    let on_bytes = move |bytes| {
        counter.add(bytes as usize);
    };
    let scan = move || Scanner { links, cache: cache.as_deref(), on_bytes: &on_bytes }.scan(&path);
    spawn_blocking(scan).await?
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(path) => path.display().fmt(f),
            Self::Bucket(uri) => uri.fmt(f),
            Self::Job { name, path } => write!(f, "job://{name}/{path}"),
        }
    }
}

impl Files {
    /// Sends some parts. A receiver that is gone is no error, since its reply has the reason.
    pub(super) async fn send(
        &self,
        index: &Index,
        parts: Parts,
        pieces: mpsc::Sender<api::DataSetPiece>,
        counter: &Counter,
    ) -> Result<(), Failure> {
        let root = match self {
            Self::Bucket(bucket) => return bucket.send(&parts, &pieces, counter).await,
            Self::Directory { root, .. } => root.clone(),
        };

        let index = index.clone();
        let output = counter.wrap(ChunkWriter::new(pieces, CHUNK_BYTES, |data| piece(data.into())));
        let send = move || sets::send(&index, &root, Access::Writable, &parts, output);
        match spawn_blocking(send).await.map_err(refused)? {
            Err(sets::Error::Interrupted) => Ok(()),
            sent => Ok(sent?),
        }
    }

    /// Fails if a bucket no longer has exactly the objects that were read.
    pub(super) async fn check_unchanged(&self) -> Result<(), Failure> {
        match self {
            Self::Bucket(bucket) => {
                Spinner::show_during("listing the bucket again", bucket.check_unchanged()).await
            }
            Self::Directory { .. } => Ok(()),
        }
    }
}
