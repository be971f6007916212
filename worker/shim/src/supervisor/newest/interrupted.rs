//! Recognizes a program's own checkpoint whose save was interrupted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::{MAX_DEPTH, if_accessible, names_in};

/// How many earlier checkpoints must have a file that a later one lacks. A single one may have an
/// additional file, such as the mark of the best model.
const COMPARED_CHECKPOINTS: usize = 2;
/// The last file that torch.distributed.checkpoint writes. Other hidden files are often temporary.
const DISTRIBUTED_METADATA: &str = ".metadata";
/// The files with which torch.distributed.checkpoint and Hugging Face's Trainer end a save.
const FINAL_FILES: [&str; 2] = [DISTRIBUTED_METADATA, "trainer_state.json"];
const ZIP_START: &[u8] = b"PK\x03\x04";
const ZIP_END: &[u8] = b"PK\x05\x06";
/// The last record of a zip archive, with the longest comment.
const MAX_ZIP_END_BYTES: u64 = 22 + 65_535;
/// More JSON than this is not read, because it would delay the start.
const MAX_JSON_BYTES: u64 = 16 << 20;

/// The modification times of files.
type Files = BTreeMap<PathBuf, SystemTime>;

/// Whether a file or a directory is empty, has a file that ends too early, or lacks the last files
/// of the earlier checkpoints. Those are given with the newest first.
pub(super) fn is_incomplete(path: &Path, earlier: &[PathBuf]) -> io::Result<bool> {
    let own = files(path, MAX_DEPTH)?;
    let mut others = Vec::new();
    for other in earlier.iter().take(COMPARED_CHECKPOINTS) {
        others.push(relative(&files(other, MAX_DEPTH)?, other));
    }
    if own.is_empty() || lacks_last_files(&relative(&own, path), &others) {
        return Ok(true);
    }
    for file in own.keys() {
        if if_accessible(is_truncated(file))? == Some(true) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether a checkpoint lacks the last file of all others, or one that is known to end a save.
fn lacks_last_files(own: &Files, others: &[Files]) -> bool {
    let longer = Vec::from_iter(others.iter().filter(|other| is_beginning_of(own, other)));
    let ends_save = |name: &PathBuf| FINAL_FILES.iter().any(|last| name.ends_with(last));
    let mut missing = longer.iter().flat_map(|it| it.keys()).filter(|it| !own.contains_key(*it));
    missing.any(ends_save) || (!others.is_empty() && longer.len() == others.len())
}

/// Whether a checkpoint has only files of another one, and lacks one that was written last there.
fn is_beginning_of(own: &Files, other: &Files) -> bool {
    let last = other.values().max();
    own.keys().all(|name| other.contains_key(name))
        && other.iter().any(|(name, time)| Some(time) == last && !own.contains_key(name))
}

/// Returns the files with any content at or below a path.
fn files(path: &Path, depth: u32) -> io::Result<Files> {
    let mut found = Files::new();
    let Some(metadata) = if_accessible(fs::metadata(path))? else { return Ok(found) };
    if metadata.is_file() && metadata.len() > 0 {
        found.insert(path.to_owned(), metadata.modified()?);
    } else if metadata.is_dir() && depth > 0 {
        for name in names_in(path)? {
            if !name.starts_with('.') || name == DISTRIBUTED_METADATA {
                found.extend(files(&path.join(name), depth - 1)?);
            }
        }
    }
    Ok(found)
}

fn relative(files: &Files, root: &Path) -> Files {
    files
        .iter()
        .filter_map(|(file, time)| Some((file.strip_prefix(root).ok()?.to_owned(), *time)))
        .collect()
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
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_directory_is_incomplete_if_it_lacks_the_last_file_of_the_earlier_ones() {
        let folder = tempfile::tempdir().unwrap();
        let write = |names: &&str| {
            let directory = folder.path().join(names);
            fs::create_dir_all(&directory).unwrap();
            for (name, seconds) in names.split(' ').zip(1..) {
                fs::write(directory.join(name), "data").unwrap();
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
                File::open(directory.join(name)).unwrap().set_modified(time).unwrap();
            }
            directory
        };

        for (earlier, expected) in [
            (["model state", "model state"], true),
            (["model .metadata", "model .metadata"], true),
            (["model .metadata", "model"], true),
            (["model scores", "model"], false),
            (["best model", "best model"], false),
            (["other state", "other state"], false),
        ] {
            let directories = Vec::from_iter(earlier.iter().map(write));
            assert_eq!(
                is_incomplete(&write(&"model"), &directories).unwrap(),
                expected,
                "{earlier:?}"
            );
        }
    }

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
                assert_eq!(is_incomplete(&path, &[]).unwrap(), length < bytes.len(), "{name}");
            }
        }
    }
}
