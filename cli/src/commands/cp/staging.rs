//! Unpacks an archive from a replica beside its destination, and moves it there once it is whole.
//!
//! The replica's programs choose what the archive holds. So no name may lead out of the
//! destination, and no link is followed, not even one that an earlier copy has brought.

use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;

use super::{Copied, with_path};

const PREFIX: &str = ".muster-cp-";
/// A directory of this age was left by a command that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// A hidden directory that is deleted on drop.
pub(super) struct Staging {
    directory: TempDir,
    destination: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Check,
    Move,
}

impl Staging {
    /// `destination` is an absolute path.
    pub(super) fn new(destination: &Path) -> io::Result<Self> {
        let parent = destination.parent().unwrap_or(destination);
        fs::create_dir_all(parent).map_err(with_path(parent))?;
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let age = entry.metadata().ok().and_then(|found| found.modified().ok()?.elapsed().ok());
            let is_staging = entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes());
            if is_staging && age > Some(ABANDONED_AFTER) {
                let _ = fs::remove_dir_all(entry.path());
            }
        }

        let directory = TempDir::with_prefix_in(PREFIX, parent).map_err(with_path(parent))?;
        Ok(Self { directory, destination: destination.to_owned() })
    }

    pub(super) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Moves the one entry that was unpacked to the destination. Directories are merged.
    pub(super) fn commit(self) -> io::Result<()> {
        let entries: Vec<_> = fs::read_dir(self.path())?.collect::<io::Result<_>>()?;
        let [entry] = &entries[..] else {
            return Err(io::Error::other("the source is neither a file nor a directory"));
        };
        merge(Pass::Check, &entry.path(), &self.destination)?;
        merge(Pass::Move, &entry.path(), &self.destination)
    }
}

/// Unpacks a whole archive into an empty directory.
pub(super) fn unpack(input: impl Read, directory: &Path) -> io::Result<Copied> {
    let mut archive = tar::Archive::new(input);
    let mut copied = Copied::default();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_fifo() || kind.is_character_special() || kind.is_block_special() {
            continue;
        }

        let name = entry.path()?.into_owned();
        if name.has_root() || !entry.unpack_in(directory).map_err(with_cause)? {
            let message = format!("the archive leads out of the copy: {}", name.display());
            return Err(io::Error::other(message));
        }
        if kind.is_dir() {
            // Its entries follow, so it must be writable. `unpack_in` has refused a link here.
            let mode = entry.header().mode()? & 0o777 | 0o700;
            fs::set_permissions(directory.join(name), Permissions::from_mode(mode))?;
        } else {
            copied.files += 1;
            copied.bytes += entry.size();
        }
    }

    muster_folders::check_archive_end(archive.into_inner())?;
    Ok(copied)
}

/// Adds the cause, such as a full disk, which the messages of the tar crate leave out.
fn with_cause(error: io::Error) -> io::Error {
    let causes = std::iter::successors(std::error::Error::source(&error), |cause| cause.source());
    match causes.last() {
        Some(cause) => io::Error::new(error.kind(), format!("{error}: {cause}")),
        None => error,
    }
}

fn merge(pass: Pass, from: &Path, to: &Path) -> io::Result<()> {
    let is_directory = fs::symlink_metadata(from)?.is_dir();
    let onto_directory = fs::symlink_metadata(to).ok().map(|existing| existing.is_dir());
    let conflict = match (is_directory, onto_directory) {
        (true, Some(true)) => {
            for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
                merge(pass, &entry.path(), &to.join(entry.file_name()))?;
            }
            return Ok(());
        }
        (true, Some(false)) => "a file or a link, which a directory cannot replace",
        (false, Some(true)) => "a directory, which a file cannot replace",
        _ if pass == Pass::Check => return Ok(()),
        _ => return fs::rename(from, to).map_err(with_path(to)),
    };
    Err(io::Error::other(format!("{} is {conflict}", to.display())))
}
