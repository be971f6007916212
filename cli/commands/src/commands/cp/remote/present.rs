//! Finds the files of an upload that its destination has already.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use muster_folders::Digest;

/// What `compare.sh` has printed. A file that it has not described is sent.
#[derive(Debug, Default)]
pub(in crate::commands::cp) struct Present {
    umask: u32,
    /// The mode, size and modification time of each file.
    facts: HashMap<PathBuf, [u64; 3]>,
    digests: HashMap<PathBuf, String>,
}

impl Present {
    /// Returns the input of `compare.sh`: the names of the files below `source`.
    pub(super) fn question(source: &Path) -> Vec<u8> {
        let mut names = Vec::new();
        // Packing reports what cannot be read.
        for entry in muster_disk::walk_inside(source).flatten() {
            let name = entry.relative.as_os_str().as_bytes();
            // The answer has a line for each name.
            if entry.metadata.is_file() && !name.contains(&b'\n') {
                names.extend([b"./", name, b"\0"].concat());
            }
        }
        names
    }

    /// Reads the output of `compare.sh`. If the source is a file, it has the empty path.
    pub(super) fn parse(output: &[u8], is_directory: bool) -> Self {
        let path = |name: &[u8]| match name.strip_prefix(b"./") {
            Some(name) if is_directory => PathBuf::from(OsStr::from_bytes(name)),
            _ => PathBuf::new(),
        };
        let number =
            |text: &[u8], radix| u64::from_str_radix(str::from_utf8(text).ok()?, radix).ok();

        let mut present = Self::default();
        for line in output.split(|byte| *byte == b'\n') {
            let words = |count| line.splitn(count, |byte| *byte == b' ').collect::<Vec<_>>();
            if let [b"umask", mask] = words(2)[..] {
                present.umask = number(mask, 8).and_then(|mask| mask.try_into().ok()).unwrap_or(0);
            } else if let [b"stat", mode, size, time, name] = words(5)[..]
                && let [Some(mode), Some(size), Some(time)] =
                    [number(mode, 8), number(size, 10), number(time, 10)]
            {
                present.facts.insert(path(name), [mode, size, time]);
            } else if let [digest, b"", name] = words(3)[..] {
                present.digests.insert(path(name), String::from_utf8_lossy(digest).into_owned());
            }
        }
        present
    }

    /// Whether sending the local `file` would change nothing at `path` in the destination.
    pub(in crate::commands::cp) fn has(&self, path: &Path, file: &Path, own: &Metadata) -> bool {
        let Some([mode, size, time]) = self.facts.get(path) else { return false };
        // tar applies the umask, unless it runs as root.
        let modes = [0, self.umask].map(|mask| u64::from(own.mode() & 0o777 & !mask));
        let has_content =
            |digest: &String| Digest::of_file(file).is_ok_and(|it| it.digits() == *digest);
        modes.contains(mode)
            && *size == own.len()
            && u64::try_from(own.mtime()) == Ok(*time)
            && self.digests.get(path).is_some_and(has_content)
    }
}
