//! Puts downloaded files into place.
//!
//! A job chooses the names and links that arrive. So a link that a download has brought is never
//! followed. Such links have a modification time that was set, which tells them from the user's
//! own.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Staging;
use crate::outputs::with_path;

/// What happens to a directory whose place in the destination is taken by a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    Refuse,
    /// It is merged into the directory to which a link of the user leads.
    FollowOwn,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Check,
    Move,
}

/// Moves an entry to `to`, after checking that all of it fits there. Directories are merged.
pub(super) fn merge_into(links: Links, from: &Path, to: &Path) -> io::Result<()> {
    merge(Pass::Check, links, from, to)?;
    merge(Pass::Move, links, from, to)
}

fn merge(pass: Pass, links: Links, from: &Path, to: &Path) -> io::Result<()> {
    let is_directory = fs::symlink_metadata(from)?.is_dir();
    let mut existing = fs::symlink_metadata(to).ok();

    let is_link = existing.as_ref().is_some_and(fs::Metadata::is_symlink);
    if is_directory
        && is_link
        && links == Links::FollowOwn
        && let Ok(target) = fs::metadata(to)
    {
        if passes_downloaded_link(to)? {
            return Err(io::Error::other(format!(
                "{} leads through a link that a copy or an archive has brought, and the job has a \
                 directory there; delete the link, or create it again with `ln -sfn` to have it \
                 followed",
                to.display()
            )));
        }
        existing = Some(target);
    }

    let onto_directory = existing.map(|existing| existing.is_dir());
    let conflict = match (is_directory, onto_directory) {
        (true, Some(true)) => {
            // An entry below may replace the link itself.
            let to = if is_link { fs::canonicalize(to)? } else { to.to_owned() };
            for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
                merge(pass, links, &entry.path(), &to.join(entry.file_name()))?;
            }
            return Ok(());
        }
        (true, Some(false)) => "a file or a link, which a directory cannot replace",
        (false, Some(true)) => "a directory, which a file cannot replace",
        _ if pass == Pass::Check => return Ok(()),
        _ => return move_entry(from, to).map_err(with_path(to)),
    };
    Err(io::Error::other(format!("{} is {conflict}", to.display())))
}

/// Renames an entry. On another file system, it is first copied to a place beside its target.
fn move_entry(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            let staging = Staging::for_download(to, Arc::new(drop))?;
            for entry in muster_disk::walk(from) {
                let entry = entry?;
                staging.receiver().add_local(&entry.relative, &entry.path)?;
            }
            staging.receiver().seal(|| fs::rename(staging.top(), to))
        }
        renamed => renamed,
    }
}

/// Whether the way to an existing path leads through a link that a download has brought.
fn passes_downloaded_link(path: &Path) -> io::Result<bool> {
    let mut prefix = PathBuf::new();
    for component in path.components() {
        let parent = prefix.clone();
        prefix.push(component);
        let found = fs::symlink_metadata(&prefix)?;
        if !found.is_symlink() {
            continue;
        }
        if is_downloaded(&found) || passes_downloaded_link(&parent.join(fs::read_link(&prefix)?))? {
            return Ok(true);
        }
        // The links so far need no second check.
        prefix = fs::canonicalize(&prefix)?;
    }
    Ok(false)
}

/// Whether a link was marked, or was unpacked from an archive. Archives have times in whole
/// seconds. So do some file systems, but there a link that was created in place has never changed
/// since.
pub fn is_downloaded(link: &fs::Metadata) -> bool {
    link.mtime_nsec() == 0 && (link.mtime() != link.ctime() || link.ctime_nsec() != 0)
}
