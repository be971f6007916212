//! A layer on its way: what has arrived is written to disk, hashed, and unpacked as it comes.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::path::Path;

use bytes::{Buf as _, Bytes};
use muster_blobs::Hasher;
use tokio::sync::{mpsc, watch};

use crate::manifest::Descriptor;
use crate::store::Progress;

/// A download, with what an earlier one has left of it in front.
pub(crate) struct Arriving {
    part: File,
    /// Bytes of the file that are still to be read.
    kept: u64,
    chunks: mpsc::Receiver<Bytes>,
    current: Bytes,
}

impl Arriving {
    /// Opens or creates the file, and answers how much of the layer it has.
    pub(crate) fn new(path: &Path, chunks: mpsc::Receiver<Bytes>) -> io::Result<(Self, u64)> {
        let part = OpenOptions::new().read(true).append(true).create(true).open(path)?;
        let kept = part.metadata()?.len();
        Ok((Self { part, kept, chunks, current: Bytes::new() }, kept))
    }
}

impl Read for Arriving {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.kept > 0 {
            let length = (&self.part).take(self.kept).read(buffer)?;
            self.kept -= length as u64;
            return Ok(length);
        }
        while self.current.is_empty() {
            let Some(chunk) = self.chunks.blocking_recv() else { return Ok(0) };
            if let Err(error) = self.part.write_all(&chunk) {
                // What comes later would be missing its beginning.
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

/// What is read is hashed and counted.
pub(crate) struct Verified<R> {
    stream: R,
    layer: Descriptor,
    hasher: Hasher,
    read: u64,
    progress: watch::Sender<Progress>,
}

/// What a stream turned out to be.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Whole,
    /// It ended too early.
    Short,
    Other,
}

impl<R: Read> Verified<R> {
    pub(crate) fn new(stream: R, layer: &Descriptor, progress: &watch::Sender<Progress>) -> Self {
        let hasher = layer.digest.hasher();
        Self { stream, layer: layer.clone(), hasher, read: 0, progress: progress.clone() }
    }

    /// Reads what is left, and judges the whole.
    pub(crate) fn finish(mut self) -> io::Result<Verdict> {
        io::copy(&mut self, &mut io::sink())?;
        let verdict = if self.read < self.layer.size {
            Verdict::Short
        } else if self.read == self.layer.size && self.hasher.clone().finish() == self.layer.digest
        {
            Verdict::Whole
        } else {
            Verdict::Other
        };
        if verdict == Verdict::Whole {
            // It stays counted.
            self.read = 0;
        }
        Ok(verdict)
    }
}

impl<R: Read> Read for Verified<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        self.read += length as u64;
        self.progress.send_modify(|progress| progress.done += length as u64);
        Ok(length)
    }
}

impl<R> Drop for Verified<R> {
    fn drop(&mut self) {
        self.progress.send_modify(|progress| progress.done -= self.read);
    }
}
