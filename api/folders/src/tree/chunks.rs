//! Connects code that blocks to streams of chunks.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::pin::pin;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use prost::bytes::Buf as _;
pub use prost::bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;

/// The size of a chunk between nodes, and between a node and a client.
pub const CHUNK_BYTES: usize = 256 << 10;
/// How many chunks may wait for the disk.
const READ_AHEAD: usize = 8;
/// How many chunks may wait for the network.
const WRITE_AHEAD: usize = 4;

/// A stream that ends with an error unless it is complete.
pub type ByteStream = BoxStream<'static, io::Result<Bytes>>;

/// Passes a stream to `read` on a thread that may block, until one of them ends.
///
/// # Errors
/// The outer error is that of the stream. It takes precedence, because `read` only sees an end.
pub async fn read_stream<T, ReadError, StreamError>(
    chunks: impl Stream<Item = Result<Bytes, StreamError>>,
    read: impl FnOnce(&mut ChunkReader) -> Result<T, ReadError> + Send + 'static,
) -> Result<Result<T, ReadError>, StreamError>
where
    T: Send + 'static,
    ReadError: From<JoinError> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(READ_AHEAD);
    let reading = spawn_blocking(move || read(&mut ChunkReader { receiver, chunk: Bytes::new() }));
    let forwarded = forward(chunks, sender).await;
    let result = reading.await.unwrap_or_else(|panic| Err(panic.into()));

    if let Err(error) = forwarded {
        // Dropping a result may write or delete files, and so block.
        let _ = spawn_blocking(move || drop(result)).await;
        return Err(error);
    }
    Ok(result)
}

async fn forward<E>(
    chunks: impl Stream<Item = Result<Bytes, E>>,
    sender: mpsc::Sender<Bytes>,
) -> Result<(), E> {
    let mut chunks = pin!(chunks);
    while let Some(chunk) = chunks.next().await {
        if sender.send(chunk?).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Yields the error `stalled` if a stream is silent for too long. Time that its reader takes does
/// not count.
pub fn with_stall_timeout<T, E>(
    chunks: impl Stream<Item = Result<T, E>> + Unpin,
    limit: Duration,
    stalled: fn() -> E,
) -> impl Stream<Item = Result<T, E>> {
    stream::unfold(chunks, move |mut chunks| async move {
        let next = timeout(limit, chunks.next()).await.unwrap_or_else(|_| Some(Err(stalled())));
        Some((next?, chunks))
    })
}

/// A blocking reader of a stream.
#[derive(Debug)]
pub struct ChunkReader {
    receiver: mpsc::Receiver<Bytes>,
    chunk: Bytes,
}

impl BufRead for ChunkReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.chunk.is_empty()
            && let Some(next) = self.receiver.blocking_recv()
        {
            self.chunk = next;
        }
        Ok(&self.chunk)
    }

    fn consume(&mut self, amount: usize) {
        self.chunk.advance(amount);
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}

/// Returns the messages with what `write` writes and flushes on a thread that may block, followed
/// by its error.
pub fn write_stream<T: Send + 'static, E: Send + 'static>(
    message: fn(Vec<u8>) -> Result<T, E>,
    write: impl FnOnce(ChunkWriter<Result<T, E>>) -> Result<(), E> + Send + 'static,
) -> ReceiverStream<Result<T, E>> {
    let (sender, receiver) = mpsc::channel(WRITE_AHEAD);
    spawn_blocking(move || {
        if let Err(error) = write(ChunkWriter::new(sender.clone(), CHUNK_BYTES, message)) {
            // The receiver may be gone.
            let _ = sender.blocking_send(Err(error));
        }
    });
    ReceiverStream::new(receiver)
}

/// Like [`write_stream`], for work that also waits. It runs while the result is read, and must pass
/// the writer to threads that may block.
pub fn produce<F>(work: impl FnOnce(ChunkWriter<Bytes>) -> F) -> ByteStream
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let (sender, chunks) = mpsc::channel(WRITE_AHEAD);
    let working = work(ChunkWriter::new(sender, CHUNK_BYTES, Bytes::from));
    let failure =
        stream::once(Box::pin(working)).filter_map(|ended| async { ended.err().map(Err) });
    stream::select(ReceiverStream::new(chunks).map(Ok), failure).boxed()
}

/// A blocking writer that sends its bytes as messages, none of them empty.
///
/// It does not flush when it is dropped, so work that fails at once sends nothing.
#[derive(Debug)]
pub struct ChunkWriter<T> {
    sender: mpsc::Sender<T>,
    chunk_bytes: usize,
    message: fn(Vec<u8>) -> T,
    buffer: Vec<u8>,
}

impl<T> ChunkWriter<T> {
    /// `message` wraps each chunk of at most `chunk_bytes`.
    pub fn new(sender: mpsc::Sender<T>, chunk_bytes: usize, message: fn(Vec<u8>) -> T) -> Self {
        Self { sender, chunk_bytes, message, buffer: Vec::with_capacity(chunk_bytes) }
    }
}

impl<T> Write for ChunkWriter<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.chunk_bytes {
            self.flush()?;
        }
        let length = bytes.len().min(self.chunk_bytes - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = std::mem::replace(&mut self.buffer, Vec::with_capacity(self.chunk_bytes));
        self.sender.blocking_send((self.message)(chunk)).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_follows_the_full_chunks_and_takes_precedence() {
        let write = |mut output: ChunkWriter<io::Result<Bytes>>| {
            output.write_all(&vec![7; 2 * CHUNK_BYTES + 1])?;
            Err(ErrorKind::StorageFull.into())
        };
        let chunks = write_stream(|data| Ok(data.into()), write);
        let read = |input: &mut ChunkReader| io::copy(input, &mut io::sink());
        assert_eq!(read_stream(chunks, read).await.unwrap_err().kind(), ErrorKind::StorageFull);

        let chunks = write_stream(|data| Ok(data.into()), write);
        let lengths: Vec<_> = chunks.map(|chunk| chunk.ok().map(|it| it.len())).collect().await;
        assert_eq!(lengths, [Some(CHUNK_BYTES), Some(CHUNK_BYTES), None]);
    }

    #[tokio::test]
    async fn a_silent_stream_fails() {
        let silent = stream::pending::<Result<Bytes, &str>>();
        let chunks = with_stall_timeout(silent, Duration::from_millis(1), || "stalled");
        let read = |input: &mut ChunkReader| io::copy(input, &mut io::sink());
        assert_eq!(read_stream(chunks, read).await.unwrap_err(), "stalled");
    }
}
