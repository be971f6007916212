//! Reads that tell a missing file from an unreadable one.
//!
//! Only "not found" gives an empty value. Every other error keeps its kind and names the path.

use std::fs::{self, DirEntry, Metadata};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Adds the path to the error of a read, or of parsing what was read.
pub fn unreadable(path: &Path, error: impl Into<io::Error>) -> io::Error {
    let error = error.into();
    io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
}

/// Converts the result of any read of `path`, so that `None` means that it does not exist.
///
/// # Errors
/// The read has failed for another reason.
pub fn optional<T>(path: &Path, result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unreadable(path, error)),
    }
}

/// Lists a folder in no particular order. A folder that does not exist has no entries.
///
/// # Errors
/// The folder cannot be listed completely.
pub fn entries(folder: &Path) -> io::Result<Vec<DirEntry>> {
    let listing = fs::read_dir(folder).and_then(Iterator::collect);
    Ok(optional(folder, listing)?.unwrap_or_default())
}

/// Reads a file, or returns `None` if it does not exist.
///
/// # Errors
/// The file cannot be read.
pub fn read_optional(path: &Path) -> io::Result<Option<Vec<u8>>> {
    optional(path, fs::read(path))
}

/// Reads a text file, or returns `None` if it does not exist.
///
/// # Errors
/// The file cannot be read, or is not UTF-8.
pub fn read_text_optional(path: &Path) -> io::Result<Option<String>> {
    optional(path, fs::read_to_string(path))
}

/// Reads and parses a file, or returns `None` if it does not exist.
///
/// # Errors
/// The file cannot be read, or `parse` refuses it.
pub fn parse_optional<T, E: Into<io::Error>>(
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, E>,
) -> io::Result<Option<T>> {
    let Some(bytes) = read_optional(path)? else { return Ok(None) };
    parse(&bytes).map(Some).map_err(|error| unreadable(path, error))
}

/// Returns the metadata of a path without following a link, or `None` if it does not exist.
///
/// # Errors
/// It is unknown whether the path exists.
pub fn metadata_optional(path: &Path) -> io::Result<Option<Metadata>> {
    optional(path, fs::symlink_metadata(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_path_is_empty() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        assert!(entries(&file).unwrap().is_empty());
        assert_eq!(read_optional(&file).unwrap(), None);
        assert!(metadata_optional(&file).unwrap().is_none());

        fs::write(&file, [0xff]).unwrap();
        assert_eq!(entries(folder.path()).unwrap()[0].path(), file);
        assert_eq!(read_optional(&file).unwrap(), Some(vec![0xff]));

        let refuse = |_: &[u8]| Err::<(), _>(ErrorKind::InvalidData);
        for (error, kind) in [
            (entries(&file).unwrap_err(), ErrorKind::NotADirectory),
            (read_optional(folder.path()).unwrap_err(), ErrorKind::IsADirectory),
            (read_text_optional(&file).unwrap_err(), ErrorKind::InvalidData),
            (parse_optional(&file, refuse).unwrap_err(), ErrorKind::InvalidData),
        ] {
            assert_eq!(error.kind(), kind);
            assert!(error.to_string().contains(folder.path().to_str().unwrap()), "{error}");
        }
    }
}
