//! Recognizes a program's own checkpoint whose save was interrupted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{MAX_DEPTH, if_accessible, names_in};

const ZIP_START: &[u8] = b"PK\x03\x04";
const ZIP_END: &[u8] = b"PK\x05\x06";
/// The last record of a zip archive, with the longest comment.
const MAX_ZIP_END_BYTES: u64 = 22 + 65_535;
/// More JSON than this is not read, because it would delay the start.
const MAX_JSON_BYTES: u64 = 16 << 20;

/// Whether a file or a directory is empty, has a file that ends too early, or has only some of the
/// files of the previous checkpoint.
pub(super) fn is_incomplete(path: &Path, previous: Option<&Path>) -> io::Result<bool> {
    let own = files(path, MAX_DEPTH)?;
    if own.is_empty() {
        return Ok(true);
    }
    if let Some(previous) = previous {
        let earlier = files(previous, MAX_DEPTH)?;
        let names = relative(&own, path);
        if names.len() < earlier.len() && names.is_subset(&relative(&earlier, previous)) {
            return Ok(true);
        }
    }
    for file in &own {
        if if_accessible(is_truncated(file))? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the files with any content at or below a path. Hidden ones are often temporary.
fn files(path: &Path, depth: u32) -> io::Result<Vec<PathBuf>> {
    let Some(metadata) = if_accessible(fs::metadata(path))? else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    if metadata.is_file() && metadata.len() > 0 {
        found.push(path.to_owned());
    } else if metadata.is_dir() && depth > 0 {
        for name in names_in(path)?.iter().filter(|name| !name.starts_with('.')) {
            found.extend(files(&path.join(name), depth - 1)?);
        }
    }
    Ok(found)
}

fn relative<'a>(files: &'a [PathBuf], root: &Path) -> BTreeSet<&'a Path> {
    files.iter().filter_map(|file| file.strip_prefix(root).ok()).collect()
}

/// Whether a file ends before its format allows. `torch.save`, NumPy and Keras write zip archives.
fn is_truncated(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    match path.extension().and_then(|extension| extension.to_str()) {
        Some("json") if size <= MAX_JSON_BYTES => {
            let parsed = serde_json::from_reader::<_, IgnoredAny>(BufReader::new(file));
            Ok(parsed.is_err_and(|error| error.is_eof()))
        }
        Some("safetensors") => lacks_tensors(&file, size),
        _ => lacks_end_of_zip(&file, size),
    }
}

fn read(file: &File, start: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(length).map_err(io::Error::other)?];
    file.read_exact_at(&mut bytes, start)?;
    Ok(bytes)
}

fn lacks_end_of_zip(file: &File, size: u64) -> io::Result<bool> {
    if read(file, 0, size.min(ZIP_START.len() as u64))? != ZIP_START {
        return Ok(false);
    }
    let length = size.min(MAX_ZIP_END_BYTES);
    let tail = read(file, size - length, length)?;
    Ok(!tail.windows(ZIP_END.len()).any(|bytes| bytes == ZIP_END))
}

/// An entry in the header of a safetensors file.
#[derive(Deserialize)]
struct Tensor {
    /// Where it starts and ends after the header. The entry with the metadata has none.
    data_offsets: Option<[u64; 2]>,
}

fn lacks_tensors(mut file: &File, size: u64) -> io::Result<bool> {
    let mut prefix = [0; 8];
    let Some(rest) = size.checked_sub(prefix.len() as u64) else { return Ok(true) };
    file.read_exact(&mut prefix)?;
    let header_size = u64::from_le_bytes(prefix);
    let Some(data_size) = rest.checked_sub(header_size) else { return Ok(true) };

    let header = BufReader::new(file.take(header_size.min(MAX_JSON_BYTES)));
    let tensors = serde_json::from_reader::<_, BTreeMap<String, Tensor>>(header);
    let is_missing = |tensor: &Tensor| tensor.data_offsets.is_some_and(|[_, end]| end > data_size);
    Ok(tensors.is_ok_and(|tensors| tensors.values().any(is_missing)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_or_a_file_of_tensors_is_complete_only_with_its_end() {
        let header = br#"{"__metadata__":{"format":"pt"},"w":{"data_offsets":[0,4]}}"#;
        let tensors = [&(header.len() as u64).to_le_bytes()[..], header, b"1234"].concat();
        let archive = [ZIP_START, b"weights", ZIP_END].concat();
        let folder = tempfile::tempdir().unwrap();

        for (name, bytes) in [("model.safetensors", tensors), ("model.pt", archive)] {
            let path = folder.path().join(name);
            for length in ZIP_START.len()..=bytes.len() {
                fs::write(&path, &bytes[..length]).unwrap();
                assert_eq!(is_incomplete(&path, None).unwrap(), length < bytes.len(), "{name}");
            }
        }
    }
}
