//! Unpacks an archive from a replica. Its programs choose what the archive holds, so no name may
//! lead out of the directory.

use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::Copied;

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
        if kind.is_symlink() {
            muster_folders::outputs::mark_downloaded_link(&directory.join(&name))?;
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
