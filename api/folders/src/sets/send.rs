//! Reads the parts that a receiver wants.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use super::receive::is_as_received;
use super::{Error, Index, Parts};
use crate::tree::chunks::CHUNK_BYTES;

/// Whose files a directory holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// A user's own.
    Writable,
    /// A node's, which a [`Receiver`](super::Receiver) has written.
    ReadOnly,
}

/// Writes some parts of the files below `root`. Blocks.
///
/// # Errors
/// [`Error::Changed`] if a file is gone or has another size, or a read-only one has been edited.
/// The receiver finds any other change.
pub fn send(
    index: &Index,
    root: &Path,
    access: Access,
    parts: &Parts,
    mut output: impl Write,
) -> Result<(), Error> {
    let mut buffer = vec![0; CHUNK_BYTES];
    for listed in index.listed_files().filter(|file| file.among(parts).next().is_some()) {
        let path = root.join(&listed.path);
        let failed = Error::file(&path);
        let file = match File::open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                return Err(Error::Changed(listed.path));
            }
            opened => opened.map_err(&failed)?,
        };

        let metadata = file.metadata().map_err(&failed)?;
        let is_unchanged = match access {
            Access::Writable => metadata.len() == listed.content.size(),
            Access::ReadOnly => is_as_received(&listed.content, &path, &metadata),
        };
        if !is_unchanged {
            return Err(Error::Changed(listed.path));
        }

        for part in listed.among(parts) {
            for start in (0..part.size).step_by(CHUNK_BYTES) {
                let chunk = &mut buffer[..CHUNK_BYTES.min((part.size - start) as usize)];
                file.read_exact_at(chunk, part.offset + start).map_err(&failed)?;
                output.write_all(chunk).or(Err(Error::Interrupted))?;
            }
        }
    }
    output.flush().or(Err(Error::Interrupted))
}
