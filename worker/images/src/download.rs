//! Readers for a layer that is being downloaded. The data is saved, hashed and unpacked as it
//! arrives.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use bytes::{Buf as _, Bytes};
use muster_blobs::Hasher;
use tokio::sync::{mpsc, watch};

use crate::manifest::Descriptor;
use crate::store::Progress;

/// Reads the data that an interrupted download left on disk, followed by new chunks, which it also
/// appends to the file.
pub(crate) struct ResumableDownload {
    part: File,
    /// The number of previously downloaded bytes that have not been read yet.
    saved_bytes: u64,
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl ResumableDownload {
    /// Opens or creates the partial file. Also returns the number of bytes that it already holds.
    pub(crate) fn new(path: &Path, chunks: mpsc::Receiver<Bytes>) -> io::Result<(Self, u64)> {
        let part = OpenOptions::new().read(true).append(true).create(true).open(path)?;
        let saved_bytes = part.metadata()?.len();
        Ok((Self { part, saved_bytes, chunks, current: Bytes::new() }, saved_bytes))
    }
}

impl Read for ResumableDownload {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.saved_bytes > 0 {
            let length = (&self.part).take(self.saved_bytes).read(buffer)?;
            self.saved_bytes -= length as u64;
            return Ok(length);
        }
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            if let Err(error) = self.part.write_all(&chunk) {
                // Later chunks would leave a gap in the file.
                self.chunks.close();
                while self.chunks.try_recv().is_ok() {}
                return Err(error);
            }
            self.current = chunk;
        }
        let length = buffer.len().min(self.current.len());
        self.current.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}

/// Hashes the bytes that are read and adds them to the pull's progress.
pub(crate) struct VerifyingReader<R> {
    stream: R,
    layer: Descriptor,
    hasher: Hasher,
    read: u64,
    progress: watch::Sender<Progress>,
}

/// The result of comparing a stream with its descriptor.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verification {
    Valid,
    /// The stream ended early.
    Truncated,
    Mismatch,
}

impl<R: Read> VerifyingReader<R> {
    pub(crate) fn new(stream: R, layer: &Descriptor, progress: &watch::Sender<Progress>) -> Self {
        let hasher = layer.digest.hasher();
        Self { stream, layer: layer.clone(), hasher, read: 0, progress: progress.clone() }
    }

    /// Reads the rest of the stream and checks its size and digest.
    pub(crate) fn finish(mut self) -> io::Result<Verification> {
        io::copy(&mut self, &mut io::sink())?;
        let verification = if self.read < self.layer.size {
            Verification::Truncated
        } else if self.read == self.layer.size && self.hasher.clone().finish() == self.layer.digest
        {
            Verification::Valid
        } else {
            Verification::Mismatch
        };
        if verification == Verification::Valid {
            // Keep `drop` from subtracting these bytes from the progress.
            self.read = 0;
        }
        Ok(verification)
    }
}

impl<R: Read> Read for VerifyingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        self.read += length as u64;
        self.progress.send_modify(|progress| progress.done += length as u64);
        Ok(length)
    }
}

impl<R> Drop for VerifyingReader<R> {
    fn drop(&mut self) {
        self.progress.send_modify(|progress| progress.done -= self.read);
    }
}
