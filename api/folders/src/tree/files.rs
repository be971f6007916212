//! A stream of chosen files that a running program may still change. A file that changes or
//! vanishes harms no other file.
//!
//! Each file is a record and its bytes, if it can be opened, and then a verdict.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read, Seek as _, Write};

use xxhash_rust::xxh3::Xxh3;

use super::record::{Kind, Record};

const BUFFER_BYTES: usize = 256 << 10;

/// The attributes of a file in a stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Attributes {
    pub(crate) size: u64,
    pub(crate) mode: u32,
    pub(crate) modified_seconds: i64,
    pub(crate) modified_nanoseconds: i64,
}

/// Why a file of a stream has not arrived.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Missed {
    #[error("it changed while it was copied")]
    Changed,
    #[error("it was deleted before it was copied")]
    Deleted,
    #[error("{0}")]
    Unreadable(String),
}

/// Writes a file with the size that it has now. What a program appends meanwhile is left out.
///
/// # Errors
/// Only if the receiver is gone.
pub(crate) fn write_file(output: &mut impl Write, file: io::Result<File>) -> io::Result<()> {
    let verdict = match file.and_then(|file| Ok((file.metadata()?, file))) {
        Ok((metadata, file)) => {
            write_record(output, &Record::new(Kind::File, b"", &metadata))?;
            let mut content = Hashed::new((&file).take(metadata.len()));
            let failure = copy_available(&mut content, output)?;

            let rest = content.inner.limit();
            io::copy(&mut io::repeat(0).take(rest), output)?;
            let digest = content.hasher.digest128();
            match failure {
                Some(error) => refusal(&error),
                None if rest == 0 && starts_with(&file, &metadata, digest) => {
                    Record { name: digest.to_be_bytes().into(), ..Record::of(Kind::Whole) }
                }
                None => Record::of(Kind::Changed),
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Record::of(Kind::Deleted),
        Err(error) => refusal(&error),
    };
    write_record(output, &verdict)
}

fn refusal(error: &io::Error) -> Record {
    Record { name: error.to_string().into(), ..Record::of(Kind::Unreadable) }
}

fn write_record(output: &mut impl Write, record: &Record) -> io::Result<()> {
    let mut bytes = Vec::new();
    record.append_to(&mut bytes);
    output.write_all(&bytes)
}

/// Returns an error of `input` as a value, because the stream goes on after it.
fn copy_available(
    input: &mut Hashed<io::Take<&File>>,
    output: &mut impl Write,
) -> io::Result<Option<io::Error>> {
    let mut buffer = vec![0; input.inner.limit().min(BUFFER_BYTES as u64) as usize];
    loop {
        match input.read(&mut buffer) {
            Ok(0) => return Ok(None),
            Ok(length) => output.write_all(&buffer[..length])?,
            Err(error) => return Ok(Some(error)),
        }
    }
}

/// Whether a file still starts with the bytes that were sent, as it does after an append.
fn starts_with(mut file: &File, before: &std::fs::Metadata, digest: u128) -> bool {
    let mut compare = || {
        let after = file.metadata()?;
        if after.len() == before.len() && after.modified()? == before.modified()? {
            return Ok(true);
        }
        file.rewind()?;
        let mut start = Hashed::new(file.take(before.len()));
        io::copy(&mut start, &mut io::sink())?;
        io::Result::Ok(start.hasher.digest128() == digest)
    };
    compare().unwrap_or(false)
}

/// Reads the next file of a stream, and passes it to `consume` if it could be opened. The caller
/// must discard what was consumed unless the inner result is `Ok`.
///
/// # Errors
/// If the stream breaks or is damaged, or `consume` fails.
pub(crate) fn read_file(
    input: &mut impl BufRead,
    consume: impl FnOnce(Attributes, &mut dyn Read) -> io::Result<()>,
) -> io::Result<Result<(), Missed>> {
    let mut record = Record::read(input)?;
    let mut digest = None;
    if record.kind == Kind::File as i32 {
        let Record { size, mode, modified_seconds, modified_nanoseconds, .. } = record;
        let mut content = Hashed::new(input.by_ref().take(size));
        let mode = mode & 0o777;
        consume(Attributes { size, mode, modified_seconds, modified_nanoseconds }, &mut content)?;
        digest = Some(content.hasher.digest128().to_be_bytes());
        record = Record::read(input)?;
    }

    match Kind::try_from(record.kind) {
        Ok(Kind::Whole) if digest.is_some_and(|digest| record.name == digest) => Ok(Ok(())),
        Ok(Kind::Changed) => Ok(Err(Missed::Changed)),
        Ok(Kind::Deleted) => Ok(Err(Missed::Deleted)),
        Ok(Kind::Unreadable) => {
            Ok(Err(Missed::Unreadable(String::from_utf8_lossy(&record.name).into_owned())))
        }
        _ => Err(io::Error::new(ErrorKind::InvalidData, super::Error::Damaged)),
    }
}

/// A reader that hashes what passes through it.
struct Hashed<R> {
    inner: R,
    hasher: Xxh3,
}

impl<R> Hashed<R> {
    fn new(inner: R) -> Self {
        Self { inner, hasher: Xxh3::new() }
    }
}

impl<R: Read> Read for Hashed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..length]);
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    /// Changes a file as soon as its first bytes are written.
    struct Meddling<F> {
        change: Option<F>,
        bytes: Vec<u8>,
    }

    impl<F: FnOnce()> Write for Meddling<F> {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            if bytes.len() == BUFFER_BYTES
                && let Some(change) = self.change.take()
            {
                change();
            }
            self.bytes.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Sends a file twice, and returns the sizes that arrive.
    fn received(change: impl FnOnce(&File)) -> [Result<u64, Missed>; 2] {
        let (mut file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.write_all(&vec![b'x'; 1_000_000]).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        let mut output = Meddling { change: Some(|| change(&file)), bytes: Vec::new() };
        write_file(&mut output, File::open(&path)).unwrap();
        write_file(&mut output, File::open(&path)).unwrap();

        let mut input = &output.bytes[..];
        [(); 2].map(|()| {
            let mut size = 0;
            let verdict = read_file(&mut input, |_, content| {
                size = io::copy(content, &mut io::sink())?;
                Ok(())
            });
            verdict.unwrap().map(|()| size)
        })
    }

    #[test]
    fn a_file_that_changes_harms_no_other() {
        let grown = received(|file| file.set_len(1_500_000).unwrap());
        assert_eq!(grown, [Ok(1_000_000), Ok(1_500_000)]);

        let shrunk = received(|file| file.set_len(10).unwrap());
        assert_eq!(shrunk, [Err(Missed::Changed), Ok(10)]);

        let rewritten = received(|file| file.write_all_at(b"new", 0).unwrap());
        assert_eq!(rewritten, [Err(Missed::Changed), Ok(1_000_000)]);
    }
}
