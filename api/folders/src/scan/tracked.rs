//! Lists the files that git tracks, from its index (gitformat-index(5)).
//!
//! A node needs the same list as the client. It may have no git, and must not run one in a user's
//! repository, whose settings can name programs.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

const MAX_INDEX_BYTES: u64 = 256 << 20;
/// The lengths of object names with SHA-1 and SHA-256.
const HASH_LENGTHS: [usize; 2] = [20, 32];
/// The length of the times, ids, mode and size with which an entry begins.
const STAT_BYTES: usize = 40;
const MODE_OFFSET: usize = 24;
const SUBMODULE_MODE: u32 = 0o160_000;
const EXTENDED_FLAG: u16 = 0x4000;
const NAME_LENGTH_MASK: u16 = 0xfff;
const MAX_SUBMODULE_DEPTH: usize = 8;

/// Returns the files below a directory that git tracks, relative to it. There are none without a
/// repository that can be read. Ignored files are then reported as left out.
pub fn tracked_files(directory: &Path) -> Vec<PathBuf> {
    let Ok(directory) = directory.canonicalize() else { return Vec::new() };
    let Some(root) = directory.ancestors().find(|it| it.join(".git").exists()) else {
        return Vec::new();
    };
    let mut files = Vec::new();
    add_repository(root, MAX_SUBMODULE_DEPTH, &mut files);
    files.iter().filter_map(|path| path.strip_prefix(&directory).ok()).map(Path::to_owned).collect()
}

/// Adds the absolute paths of the files of a repository and of its submodules.
fn add_repository(root: &Path, depth: usize, files: &mut Vec<PathBuf>) {
    for entry in entries_of(root).into_iter().flatten() {
        let path = root.join(OsStr::from_bytes(&entry.path));
        if !entry.is_submodule {
            files.push(path);
        } else if depth > 0 && path != root {
            add_repository(&path, depth - 1, files);
        }
    }
}

fn entries_of(root: &Path) -> Option<Vec<Entry>> {
    let mut git = root.join(".git");
    // In a worktree and in a submodule, it names the directory.
    if let Some(text) = read(&git) {
        git = root.join(OsStr::from_bytes(text.strip_prefix(b"gitdir: ")?.trim_ascii_end()));
    }

    let Index { mut entries, shared } = Index::read(&git.join("index"))?;
    if let Some(base) = shared.and_then(|name| Index::read(&git.join(name))) {
        entries.extend(base.entries);
    }
    // An entry that replaces one of the shared index has no path of its own.
    entries.retain(|entry| !entry.path.is_empty());
    Some(entries)
}

fn read(path: &Path) -> Option<Vec<u8>> {
    fs::metadata(path).ok().filter(|it| it.is_file() && it.len() <= MAX_INDEX_BYTES)?;
    fs::read(path).ok()
}

struct Index {
    entries: Vec<Entry>,
    /// The file with the other entries of a split index.
    shared: Option<String>,
}

struct Entry {
    path: Vec<u8>,
    is_submodule: bool,
}

impl Index {
    /// An index does not name its hash. With the wrong one, the lengths of its paths do not match.
    fn read(path: &Path) -> Option<Self> {
        let bytes = read(path)?;
        HASH_LENGTHS.into_iter().find_map(|length| Self::parse(&bytes, length))
    }

    fn parse(bytes: &[u8], hash_length: usize) -> Option<Self> {
        let mut rest = bytes.strip_prefix(b"DIRC")?;
        let version = u32::from_be_bytes(take(&mut rest)?);
        let count = u32::from_be_bytes(take(&mut rest)?);
        if !(2..=4).contains(&version) {
            return None;
        }

        let mut entries: Vec<Entry> = Vec::new();
        for _ in 0..count {
            let before = rest.len();
            let mut mode = rest.split_off(..STAT_BYTES + hash_length)?.get(MODE_OFFSET..)?;
            let is_submodule = u32::from_be_bytes(take(&mut mode)?) == SUBMODULE_MODE;
            let flags = u16::from_be_bytes(take(&mut rest)?);
            if flags & EXTENDED_FLAG != 0 {
                take::<2>(&mut rest)?;
            }

            let mut path = Vec::new();
            if version == 4 {
                // The path replaces the end of the previous one.
                let previous = entries.last().map_or(&[][..], |entry| &entry.path);
                path.extend(&previous[..previous.len().checked_sub(take_offset(&mut rest)?)?]);
            }
            let length = rest.iter().position(|byte| *byte == 0)?;
            path.extend(rest.split_off(..length)?);
            let padding = if version == 4 { 1 } else { 8 - (before - rest.len()) % 8 };
            let is_padded = rest.split_off(..padding)?.iter().all(|byte| *byte == 0);
            // No file has a longer path than the mask can hold.
            if !is_padded || path.len() != usize::from(flags & NAME_LENGTH_MASK) {
                return None;
            }
            entries.push(Entry { path, is_submodule });
        }
        Some(Self { entries, shared: shared_index(rest, hash_length) })
    }
}

/// Returns the name of the file that the extension `link` refers to.
fn shared_index(mut extensions: &[u8], hash_length: usize) -> Option<String> {
    loop {
        let signature: [u8; 4] = take(&mut extensions)?;
        let length = u32::from_be_bytes(take(&mut extensions)?);
        let content = extensions.split_off(..length as usize)?;
        if signature == *b"link" {
            let mut name = "sharedindex.".to_owned();
            for byte in content.get(..hash_length)? {
                write!(name, "{byte:02x}").ok()?;
            }
            return Some(name);
        }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}

/// Reads a number in git's encoding of offsets, which has seven bits in each byte.
fn take_offset(bytes: &mut &[u8]) -> Option<usize> {
    let mut value = 0_usize;
    loop {
        let [byte] = take(bytes)?;
        value = value.checked_add(usize::from(byte & 0x7f))?;
        if byte & 0x80 == 0 {
            return Some(value);
        }
        value = value.checked_add(1)?.checked_mul(0x80)?;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::process::Command;

    use super::*;

    const FILES: &str = "mkdir -p src/models; long=src/$(printf 'x%.0s' $(seq 200)); \
        touch a b.py 'c d' $long src/models/net.py src/z untracked; git add -f a b.py c* src";

    fn shell(directory: &Path, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(directory);
        for (name, value) in [("NAME", "a"), ("EMAIL", "a@example.org")] {
            command.env(format!("GIT_AUTHOR_{name}"), value);
            command.env(format!("GIT_COMMITTER_{name}"), value);
        }
        let output = command.output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn every_form_of_a_repository_gives_the_list_of_git() {
        let submodule = "git commit -qm first; git clone -q . ../library; \
            git -c protocol.file.allow=always submodule -q add \"$PWD/../library\" src/library";
        for (options, change, directory) in [
            ("", "true", "."),
            ("", "true", "src"),
            ("", "git add -N untracked", "."),
            ("", "git update-index --index-version 4", "."),
            ("", "git update-index --split-index; echo 1 > a; git add a untracked", "."),
            ("--object-format=sha256", "true", "."),
            ("--object-format=sha256", "git update-index --index-version 4", "."),
            ("", "git commit -qm first; git worktree add -q ../other", "../other"),
            ("", submodule, "."),
        ] {
            let folder = tempfile::tempdir().unwrap();
            shell(folder.path(), &format!("git init -q {options} top; cd top; {FILES}; {change}"));
            let directory = folder.path().join("top").join(directory);
            let listed = shell(&directory, "git ls-files --recurse-submodules");
            let expected: BTreeSet<PathBuf> = listed.lines().map(PathBuf::from).collect();
            assert_eq!(BTreeSet::from_iter(tracked_files(&directory)), expected, "{change}");
        }
    }

    #[test]
    fn no_damage_to_an_index_causes_a_panic() {
        for version in [2, 4] {
            let folder = tempfile::tempdir().unwrap();
            let script =
                format!("git init -q; {FILES}; git update-index --index-version {version}");
            shell(folder.path(), &script);
            let good = fs::read(folder.path().join(".git/index")).unwrap();
            for position in 0..good.len() {
                let mut damaged = good.clone();
                damaged[position] ^= 0xff;
                Index::parse(&damaged, 20);
                Index::parse(&good[..position], 20);
            }
        }
    }
}
