//! Streams the outputs of a listing, for readers that have no directory to put them in.

use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, stream};
use muster_outputs::Rivals;
use muster_outputs::versions::Kind;
use muster_proto::v1::outputs_question::Operation;
use prost::bytes::Bytes;
use tar::{Builder, EntryType, Header};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::ask::{Answer, Failure};
use super::listing::Listing;
use super::{join, with_path};
use crate::tree;
use crate::tree::chunks::{CHUNK_BYTES, ChunkReader, ChunkWriter, WRITE_AHEAD};

type Output = ChunkWriter<Bytes>;

impl Listing {
    /// Streams a tar archive whose one entry at the top is called `name`. The stream ends with an
    /// error if a file cannot be read whole.
    pub fn into_archive(mut self, name: PathBuf, rivals: Rivals) -> Answer {
        produce(move |output| async move {
            self.join_equal_versions().await;
            let places = self.places(rivals).into_iter();
            let places: Vec<_> = places.map(|place| Some(join(&name, &place?))).collect();

            let mut files = Vec::new();
            let mut others = Vec::new();
            for (position, output) in self.outputs.iter().enumerate() {
                match (&output.kind, &places[position]) {
                    (_, None) => {}
                    (Kind::File { .. }, Some(_)) => files.push(position),
                    (kind, Some(path)) => others.push((path.clone(), kind.clone(), output.mode)),
                }
            }

            let mut archive = spawn_blocking(move || start_archive(output, others)).await??;
            for (node, batch) in self.batches(files) {
                let paths: Vec<_> = batch.iter().filter_map(|at| places[*at].clone()).collect();
                let read = move |input: &mut ChunkReader| {
                    for path in paths {
                        append_file(&mut archive, input, &path).map_err(with_path(&path))?;
                    }
                    Ok(archive)
                };
                let files = self.locations(&batch);
                archive = node.ask(Operation::Read, self.path.as_deref(), &files, read).await?;
            }
            spawn_blocking(move || archive.into_inner()?.flush()).await?
        })
    }

    /// Streams the content of the first output, which must be a regular file.
    pub fn into_content(self) -> Answer {
        produce(move |mut output| async move {
            let first = self.outputs.first().ok_or(ErrorKind::NotFound)?;
            let read = move |input: &mut ChunkReader| {
                let copy = |_, content: &mut dyn io::Read| io::copy(content, &mut output).map(drop);
                tree::read_file(input, copy)?.map_err(io::Error::other)?;
                output.flush()
            };
            let files = self.locations(&[0]);
            let node = &self.nodes[first.nodes[0]];
            Ok(node.ask(Operation::Read, self.path.as_deref(), &files, read).await?)
        })
    }
}

fn start_archive(
    output: Output,
    entries: Vec<(PathBuf, Kind, u32)>,
) -> io::Result<Builder<Output>> {
    let mut archive = Builder::new(output);
    for (path, kind, mode) in entries {
        match kind {
            Kind::Link(target) => {
                archive.append_link(&mut header(EntryType::Symlink, mode), path, target)?;
            }
            _ => archive.append_data(&mut header(EntryType::Directory, mode), path, io::empty())?,
        }
    }
    Ok(archive)
}

fn append_file(
    archive: &mut Builder<Output>,
    input: &mut ChunkReader,
    path: &Path,
) -> io::Result<()> {
    let verdict = tree::read_file(input, |attributes, content| {
        let mut header = header(EntryType::Regular, attributes.mode);
        header.set_size(attributes.size);
        header.set_mtime(attributes.modified_seconds.try_into().unwrap_or(0));
        archive.append_data(&mut header, path, content)
    });
    verdict?.map_err(io::Error::other)
}

fn header(kind: EntryType, mode: u32) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(0);
    header.set_mode(mode);
    header
}

/// Returns what `work` writes, and its error. Only threads that may block can write.
fn produce<F>(work: impl FnOnce(Output) -> F) -> Answer
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (sender, chunks) = mpsc::channel(WRITE_AHEAD);
    let working = work(ChunkWriter::new(sender, CHUNK_BYTES, Bytes::from));
    let failure =
        stream::once(Box::pin(working)).filter_map(|ended| async { ended.err().map(Err) });
    // The receiver comes first, so that it is closed before an unfinished archive is dropped.
    stream::select(ReceiverStream::new(chunks).map(Ok), failure).boxed()
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Node(gap) => Self::other(gap),
            Failure::Local(error) => error,
        }
    }
}
