//! Splits the files of a tree into parts of the folder store.

use std::collections::BTreeMap;
use std::io::{self, BufRead, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_folders::tree::chunks::{ByteStream, read_stream, with_stall_timeout};
use muster_folders::tree::{self, Kind};
use muster_folders::{Content, Digest, FolderWriter, ModelFiles};

use super::ImportError;

pub(super) const MAX_FILES: usize = 10_000;
/// How long a sender may be silent.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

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
    /// Which files of a tree are stored, if not all.
    pub(super) selected: Option<ModelFiles>,
}

impl Receiver {
    /// Stores the files below the top of a tree. If the top is a file, it is stored as `name`.
    pub(super) async fn tree(&self, name: PathBuf, tree: ByteStream) -> Result<Files, ImportError> {
        let receiver = self.clone();
        let tree = with_stall_timeout(tree, STALL_TIMEOUT, || io::Error::from(ErrorKind::TimedOut));
        read_stream(tree, move |input| receiver.store(&name, input)).await?
    }

    fn store(&self, name: &Path, input: &mut dyn BufRead) -> Result<Files, ImportError> {
        let mut files = Files::new();
        let mut bytes = 0_u64;
        tree::read(input, |entry, content| {
            let is_selected = self.selected.is_none_or(|selected| selected.includes(&entry.path));
            if entry.kind == Kind::Directory || !is_selected {
                return Ok(());
            }
            let path = if entry.path.is_empty() { name } else { &entry.path }.to_owned();

            bytes = bytes.saturating_add(entry.size());
            if matches!(entry.kind, Kind::Link(_)) {
                return Err(ImportError::Link(path));
            } else if bytes > self.max_bytes {
                return Err(ImportError::NoRoom(self.max_bytes));
            } else if files.len() == MAX_FILES {
                return Err(ImportError::TooManyFiles);
            }
            let (content, sha256) = match self.writer.store(&path, content) {
                Err(muster_folders::Error::Io { source, .. })
                    if source.kind() == ErrorKind::UnexpectedEof =>
                {
                    return Err(ImportError::Read(source));
                }
                stored => stored?,
            };
            files.insert(path, StoredFile { content, mode: entry.mode, sha256 });
            Ok(())
        })?;
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::{StreamExt as _, stream};
    use muster_folders::Store;

    use super::*;

    fn encode(entries: &[(&str, Kind)]) -> Bytes {
        let mut bytes = Vec::new();
        let mut writer = tree::Writer::new(&mut bytes).unwrap();
        for (path, kind) in entries {
            let entry = tree::Entry::new(path.into(), kind.clone(), 0o600);
            writer.add(&entry, &mut &b"123456"[..]).unwrap();
        }
        writer.finish().unwrap();
        bytes.into()
    }

    async fn receive(chunks: Vec<io::Result<Bytes>>) -> Result<Vec<PathBuf>, ImportError> {
        let directory = tempfile::tempdir().unwrap();
        let writer = FolderWriter::new(&Store::open(directory.path()).unwrap()).unwrap();
        let receiver = Receiver { writer: Arc::new(writer), max_bytes: 10, selected: None };
        let files = receiver.tree("net.pt".into(), stream::iter(chunks).boxed()).await?;
        Ok(files.into_keys().collect())
    }

    #[tokio::test]
    async fn only_whole_trees_of_regular_files_within_the_limit_are_stored() {
        let file = || Kind::File { size: 6 };
        let one = encode(&[("", file())]);
        assert_eq!(receive(vec![Ok(one.clone())]).await.unwrap(), [Path::new("net.pt")]);
        let folder = encode(&[("", Kind::Directory), ("a/b", file())]);
        assert_eq!(receive(vec![Ok(folder)]).await.unwrap(), [Path::new("a/b")]);

        for length in 0..one.len() {
            let cut = receive(vec![Ok(one.slice(..length))]).await;
            assert!(matches!(cut, Err(ImportError::Read(_))), "{cut:?}");
        }
        let failed = receive(vec![Ok(one), Err(ErrorKind::PermissionDenied.into())]).await;
        assert!(matches!(failed, Err(ImportError::Read(_))), "{failed:?}");
        let link = receive(vec![Ok(encode(&[("a", Kind::Link("b".into()))]))]).await;
        assert!(matches!(link, Err(ImportError::Link(_))), "{link:?}");
        let large = encode(&[("a", file()), ("b", file())]);
        assert!(matches!(receive(vec![Ok(large)]).await, Err(ImportError::NoRoom(10))));
    }
}
