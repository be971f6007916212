//! Splits a stream with a file or a tar archive into parts of the folder store.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use muster_folders::tree::chunks::{ChunkReader, read_stream, with_stall_timeout};
use muster_folders::{Content, Digest, FolderWriter, ModelFiles};

use super::ImportError;

pub(super) const MAX_FILES: usize = 10_000;
/// How long a sender may be silent.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

type Chunks = BoxStream<'static, io::Result<Bytes>>;
/// Files by their paths in the version.
pub(super) type Files = BTreeMap<PathBuf, StoredFile>;

/// A file whose parts are in the store.
#[derive(Debug)]
pub(super) struct StoredFile {
    pub(super) content: Content,
    pub(super) mode: u32,
    pub(super) sha256: Digest,
}

#[derive(Clone)]
pub(super) struct Receiver {
    pub(super) writer: Arc<FolderWriter>,
    /// The limit for the files of one stream.
    pub(super) max_bytes: u64,
    /// Which files of an archive are stored, if not all.
    pub(super) selected: Option<ModelFiles>,
}

impl Receiver {
    /// Stores one file.
    pub(super) async fn file(
        &self,
        name: PathBuf,
        size: u64,
        chunks: Chunks,
    ) -> Result<Files, ImportError> {
        let receiver = self.clone();
        read_blocking(chunks, move |reader| {
            if size > receiver.max_bytes {
                return Err(ImportError::NoRoom(receiver.max_bytes));
            }
            let file = receiver.store(&name, reader, size, 0)?;
            Ok(Files::from([(name, file)]))
        })
        .await
    }

    /// Stores the files below the top-level folder of an archive, or its only file as `name`.
    pub(super) async fn archive(
        &self,
        name: PathBuf,
        chunks: Chunks,
    ) -> Result<Files, ImportError> {
        let receiver = self.clone();
        read_blocking(chunks, move |reader| receiver.unpack(&name, reader)).await
    }

    fn unpack(&self, name: &Path, reader: impl Read) -> Result<Files, ImportError> {
        let mut files = Files::new();
        let mut bytes = 0_u64;
        let mut archive = tar::Archive::new(reader);
        for entry in archive.entries()? {
            let entry = entry?;
            let kind = entry.header().entry_type();
            let inside: PathBuf = entry.path()?.components().skip(1).collect();
            if kind.is_dir() || self.selected.is_some_and(|selected| !selected.includes(&inside)) {
                continue;
            }
            let path = if inside == Path::new("") { name.to_owned() } else { inside };

            let size = entry.size();
            bytes = bytes.saturating_add(size);
            if !kind.is_file() && !kind.is_gnu_sparse() {
                return Err(ImportError::Link(path));
            } else if bytes > self.max_bytes {
                return Err(ImportError::NoRoom(self.max_bytes));
            } else if files.len() == MAX_FILES {
                return Err(ImportError::TooManyFiles);
            }
            let mode = entry.header().mode()?;
            let file = self.store(&path, entry, size, mode)?;
            files.insert(path, file);
        }
        muster_folders::check_archive_end(archive.into_inner())?;
        Ok(files)
    }

    fn store(
        &self,
        path: &Path,
        reader: impl Read,
        size: u64,
        mode: u32,
    ) -> Result<StoredFile, ImportError> {
        let (content, sha256) = self.writer.store(path, reader.take(size))?;
        if content.size() != size {
            return Err(io::Error::other(format!("{} has ended early", path.display())).into());
        }
        Ok(StoredFile { content, mode, sha256 })
    }
}

/// Passes a stream to `consume` on a thread that may block. An error of the stream takes
/// precedence, also after the end of what `consume` reads: a sender that fails still ends its
/// archive properly.
async fn read_blocking(
    chunks: Chunks,
    consume: impl FnOnce(&mut ChunkReader) -> Result<Files, ImportError> + Send + 'static,
) -> Result<Files, ImportError> {
    let chunks = with_stall_timeout(chunks, STALL_TIMEOUT, || ErrorKind::TimedOut.into());
    let read = move |reader: &mut ChunkReader| {
        let files = consume(reader)?;
        io::copy(reader, &mut io::sink())?;
        Ok(files)
    };
    read_stream(chunks, read).await?
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};
    use muster_folders::Store;

    use super::*;

    fn archive(entries: &[(&str, tar::EntryType, &[u8])]) -> Bytes {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, kind, bytes) in entries {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(*kind);
            header.set_mode(0o600);
            header.set_size(bytes.len() as u64);
            builder.append_data(&mut header, path, *bytes).unwrap();
        }
        builder.into_inner().unwrap().into()
    }

    async fn receive(chunks: Vec<io::Result<Bytes>>) -> Result<Vec<PathBuf>, ImportError> {
        let directory = tempfile::tempdir().unwrap();
        let writer = FolderWriter::new(&Store::open(directory.path()).unwrap()).unwrap();
        let receiver = Receiver { writer: Arc::new(writer), max_bytes: 10, selected: None };
        let files = receiver.archive("net.pt".into(), stream::iter(chunks).boxed()).await?;
        Ok(files.into_keys().collect())
    }

    #[tokio::test]
    async fn only_whole_archives_of_regular_files_within_the_limit_are_stored() {
        let file = tar::EntryType::Regular;
        let one = archive(&[("model", file, b"abc")]);
        assert_eq!(receive(vec![Ok(one.clone())]).await.unwrap(), [Path::new("net.pt")]);
        let folder =
            archive(&[("model", tar::EntryType::Directory, b""), ("model/a/b", file, b"x")]);
        assert_eq!(receive(vec![Ok(folder)]).await.unwrap(), [Path::new("a/b")]);

        let cut = receive(vec![Ok(one.slice(..514))]).await;
        assert!(matches!(cut, Err(ImportError::Read(_))), "{cut:?}");
        let failed = receive(vec![Ok(one), Err(ErrorKind::PermissionDenied.into())]).await;
        assert!(matches!(failed, Err(ImportError::Read(_))), "{failed:?}");
        let link = receive(vec![Ok(archive(&[("model/a", tar::EntryType::Symlink, b"")]))]).await;
        assert!(matches!(link, Err(ImportError::Link(_))), "{link:?}");
        let large = archive(&[("model/a", file, b"123456"), ("model/b", file, b"123456")]);
        assert!(matches!(receive(vec![Ok(large)]).await, Err(ImportError::NoRoom(10))));
    }
}
