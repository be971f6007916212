//! Writes a file or directory of this machine as the archive that `receive.sh` unpacks.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use muster_disk::WalkEntry;
use muster_folders::tree::{Archive, Entry, Kind};

use super::remote::present::Present;
use super::{Copied, with_path};
use crate::output::{counted, print_message};

/// The name of the source in the archive.
const TOP: &str = "data";

/// Follows `source` itself if it is a link. Links below it stay links. Files that are `present` are
/// left out.
pub(super) fn pack(source: &Path, present: &Present, output: impl Write) -> io::Result<Copied> {
    let source = fs::canonicalize(source).map_err(with_path(source))?;
    let mut archive = Archive::new(output, TOP.into());
    let mut copied = Copied::default();
    let mut unchanged = 0;
    for entry in muster_disk::walk(&source) {
        let entry = entry?;
        if entry.metadata.is_file() && present.has(&entry.relative, &entry.path, &entry.metadata) {
            unchanged += 1;
        } else {
            append(&mut archive, &entry, &mut copied).map_err(with_path(&entry.path))?;
        }
    }
    if unchanged > 0 {
        print_message(format!("the destination has {} already", counted(unchanged, "file")));
    }

    // An archive that is cut off between two entries would look complete to tar.
    archive.finish(Some("complete"))?;
    Ok(copied)
}

fn append(
    archive: &mut Archive<impl Write>,
    found: &WalkEntry,
    copied: &mut Copied,
) -> io::Result<()> {
    let WalkEntry { path, relative, metadata } = found;
    let Some(entry) = Entry::of(relative, path, metadata)? else {
        print_message(format!("warning: {} is a socket, pipe or device; skipped", path.display()));
        return Ok(());
    };
    match entry.kind {
        // A directory must be writable to be moved into place.
        Kind::Directory => {
            return archive.add(&Entry { mode: entry.mode | 0o700, ..entry }, &mut io::empty());
        }
        Kind::Link(_) => archive.add(&entry, &mut io::empty())?,
        Kind::File { size } => {
            let mut file = File::open(path)?;
            let added = archive.add(&entry, &mut file);
            let after = file.metadata()?;
            if after.len() != size || after.modified()? != metadata.modified()? {
                return Err(io::Error::other("it changed while it was copied"));
            }
            added?;
        }
    }
    copied.files += 1;
    copied.bytes += entry.size();
    Ok(())
}
