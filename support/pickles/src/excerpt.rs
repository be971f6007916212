//! Reads the parts of a model's file that name its modules and libraries.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read, Seek as _, SeekFrom};
use std::path::Path;

use flate2::bufread::{MultiGzDecoder, ZlibDecoder};

/// Libraries write their version near the beginning or the end of a file.
const HEAD_BYTES: u64 = 16 << 20;
const TAIL_BYTES: u64 = 1 << 20;
/// A compressed file has to be read to reach its end.
const MAX_DECOMPRESSED_BYTES: u64 = 8 << 30;

/// Returns the beginning and the end of a file, decompressed if joblib compressed it.
///
/// # Errors
/// If the file cannot be read.
pub fn ends(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = BufReader::new(File::open(path)?);
    let size = file.get_ref().metadata()?.len();
    let start = file.fill_buf()?;
    let is_gzip = start.starts_with(&[0x1f, 0x8b]);
    let is_zlib = start.starts_with(&[0x78]);
    if is_gzip {
        return Ok(ends_of_stream(MultiGzDecoder::new(file)));
    } else if is_zlib {
        return Ok(ends_of_stream(ZlibDecoder::new(file)));
    }
    let mut bytes = Vec::new();
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut bytes)?;
    file.seek(SeekFrom::Start(size.saturating_sub(TAIL_BYTES).max(HEAD_BYTES)))?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the beginning and the end of a stream. A damaged one ends early, which the library that
/// loads it reports better.
pub fn ends_of_stream(stream: impl Read) -> Vec<u8> {
    let mut stream = stream.take(MAX_DECOMPRESSED_BYTES);
    let mut read = |limit: u64| {
        let mut bytes = Vec::new();
        let _ = stream.by_ref().take(limit).read_to_end(&mut bytes);
        bytes
    };
    let head = read(HEAD_BYTES);
    let mut earlier = Vec::new();
    let mut last = read(TAIL_BYTES);
    while last.len() as u64 == TAIL_BYTES {
        earlier = std::mem::replace(&mut last, read(TAIL_BYTES));
    }
    [head, earlier, last].concat()
}

/// Returns what follows the first occurrence of `needle`.
pub fn find<'a>(bytes: &'a [u8], needle: &[u8]) -> Option<&'a [u8]> {
    let mut rest = bytes;
    loop {
        // This uses the standard library's fast search for one byte.
        rest.skip_until(*needle.first()?).ok().filter(|skipped| *skipped > 0)?;
        if let Some(after) = rest.strip_prefix(&needle[1..]) {
            return Some(after);
        }
    }
}
