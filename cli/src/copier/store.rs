//! A job's folder on a disk or in a bucket. Names are relative to it, and a file appears whole or not at all.

use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_buckets::Location;
use serde::{Deserialize, Serialize};
use tokio::fs::{self, File};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

const PIECE: usize = 1 << 20;

/// Why something was not copied.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Error {
    /// The source has answered, and does not have it whole. Only this lets a gang give a checkpoint up.
    #[error("{0}")]
    Damaged(String),
    /// It may work later.
    #[error("{0}")]
    Unavailable(String),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;
pub(crate) type Pieces<'a> = LocalBoxStream<'a, Result<Bytes>>;

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<muster_buckets::Error> for Error {
    fn from(error: muster_buckets::Error) -> Self {
        let advice =
            "check its name, AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        Self::Unavailable(format!("the bucket cannot be used ({advice}): {error}"))
    }
}

/// Where files come from.
pub(crate) trait Source {
    /// The names in a folder; none if it is not there.
    async fn list(&self, folder: &str) -> Result<Vec<String>>;
    async fn read(&self, name: &str) -> Result<Pieces<'static>>;
}

/// See the module.
#[derive(Debug)]
pub(crate) enum Store {
    Folder(PathBuf),
    Bucket(Location),
}

impl Source for Store {
    async fn list(&self, folder: &str) -> Result<Vec<String>> {
        let path = match self {
            Self::Bucket(bucket) => return Ok(bucket.list(folder).await?),
            Self::Folder(root) => mounted(root).await?.join(folder),
        };
        let mut names = Vec::new();
        let mut entries = match fs::read_dir(&path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(names),
            entries => entries.map_err(at(&path))?,
        };
        while let Some(entry) = entries.next_entry().await.map_err(at(&path))? {
            names.extend(entry.file_name().into_string());
        }
        Ok(names)
    }

    async fn read(&self, name: &str) -> Result<Pieces<'static>> {
        let missing = || Err(Error::Damaged(format!("{name} is missing")));
        match self {
            Self::Bucket(bucket) => match bucket.read(name).await {
                Err(muster_buckets::Error::Missing) => missing(),
                found => Ok(found?.err_into().boxed_local()),
            },
            Self::Folder(root) => {
                let path = mounted(root).await?.join(name);
                match fs::metadata(&path).await {
                    Err(error) if error.kind() == ErrorKind::NotFound => missing(),
                    Ok(found) if !found.is_file() => missing(),
                    _ => Ok(pieces(File::open(&path).await.map_err(at(&path))?)),
                }
            }
        }
    }
}

impl Store {
    /// A path, or a URI with the keys of this process.
    pub(crate) fn open(place: &str) -> Result<Self> {
        if !place.starts_with("s3://") {
            return Ok(Self::Folder(place.into()));
        }
        Ok(Self::Bucket(Location::new(place, |name| std::env::var(name).ok())?))
    }

    /// Writes a file durably.
    pub(super) async fn write(&self, name: &str, size: u64, mut pieces: Pieces<'_>) -> Result<()> {
        let root = match self {
            Self::Bucket(bucket) => return bucket.write(name, size, pieces).await,
            Self::Folder(root) => mounted(root).await?,
        };
        let path = root.join(name);
        // What a kill leaves behind goes with its checkpoint, and is not among the program's files.
        let aside = name.split_once('/').map(|(top, _)| root.join(top).join(".muster"));
        let aside = aside.unwrap_or_else(|| root.to_owned());
        for folder in [&aside, path.parent().unwrap_or(root)] {
            fs::create_dir_all(folder).await.map_err(at(folder))?;
        }
        let partial = tokio::task::spawn_blocking(|| {
            tempfile::Builder::new().permissions(Permissions::from_mode(0o666)).tempfile_in(aside)
        });
        let (file, mut partial) = partial.await.map_err(io::Error::from)??.into_parts();
        let mut file = File::from_std(file);
        while let Some(piece) = pieces.try_next().await? {
            file.write_all(&piece).await.map_err(at(&path))?;
        }
        file.flush().await.map_err(at(&path))?;
        file.sync_all().await.map_err(at(&path))?;
        fs::rename(&partial, &path).await.map_err(at(&path))?;
        partial.disable_cleanup(true);
        for folder in path.ancestors().skip(1).take(name.split('/').count() + 1) {
            // Some network file systems cannot do it for a folder.
            let _ = async { File::open(folder).await?.sync_all().await }.await;
        }
        Ok(())
    }

    pub(super) async fn write_bytes(&self, name: &str, bytes: Bytes) -> Result<()> {
        self.write(name, bytes.len() as u64, stream::iter([Ok(bytes)]).boxed_local()).await
    }

    pub(super) async fn delete(&self, folder: &str) -> Result<()> {
        match self {
            Self::Bucket(bucket) => Ok(bucket.delete(folder).await?),
            Self::Folder(root) => fs::remove_dir_all(root.join(folder)).await.map_err(at(root)),
        }
    }
}

/// The folder that the user has named is never made: where a mount is missing, uploads would end on the node's own disk.
async fn mounted(root: &Path) -> Result<&Path> {
    let named = root.parent().unwrap_or(root);
    let found = fs::metadata(named).await;
    found.map(|_| root).map_err(|error| {
        Error::Unavailable(format!("{}: {error}; make or mount it", named.display()))
    })
}

fn at(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Unavailable(format!("{}: {error}", path.display()))
}

pub(super) fn pieces(reader: impl AsyncRead + Unpin + 'static) -> Pieces<'static> {
    let all = stream::try_unfold(reader, |mut reader| async {
        let mut piece = BytesMut::with_capacity(PIECE);
        while piece.len() < PIECE && reader.read_buf(&mut piece).await? > 0 {}
        Ok((!piece.is_empty()).then(|| (piece.freeze(), reader)))
    });
    all.boxed_local()
}
