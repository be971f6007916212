//! Writes a file or directory of this machine as the archive that `receive.sh` unpacks.

use std::fs::{self, File, Metadata};
use std::io::{self, Read as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use tar::{Builder, EntryType, Header};

use super::remote::present::Present;
use super::{Copied, with_path};
use crate::output::{counted, print_message};

/// The name of the source in the archive.
const TOP: &str = "data";

/// Follows `source` itself if it is a link. Links below it stay links. Files that are `present` are
/// left out.
pub(super) fn pack(source: &Path, present: &Present, output: impl Write) -> io::Result<Copied> {
    let source = fs::canonicalize(source).map_err(with_path(source))?;
    let mut archive = Builder::new(output);
    let mut copied = Copied::default();
    let mut unchanged = 0;
    for entry in muster_disk::walk(&source) {
        let entry = entry?;
        if entry.metadata.is_file() && present.has(&entry.relative, &entry.path, &entry.metadata) {
            unchanged += 1;
        } else {
            append(&mut archive, &entry, &mut copied)?;
        }
    }
    if unchanged > 0 {
        print_message(format!("the destination has {} already", counted(unchanged, "file")));
    }

    // An archive that is cut off between two entries would look complete to tar.
    let mut header = Header::new_gnu();
    header.set_size(0);
    header.set_mode(0o600);
    archive.append_data(&mut header, "complete", io::empty())?;
    archive.into_inner()?.flush()?;
    Ok(copied)
}

fn append(
    archive: &mut Builder<impl Write>,
    entry: &muster_disk::WalkEntry,
    copied: &mut Copied,
) -> io::Result<()> {
    let muster_disk::WalkEntry { path, metadata, .. } = entry;
    let name = &entry.under(Path::new(TOP));
    if metadata.is_dir() {
        archive.append_data(&mut header(EntryType::Directory, metadata), name, io::empty())?;
    } else if metadata.is_symlink() {
        let target = fs::read_link(path).map_err(with_path(path))?;
        archive.append_link(&mut header(EntryType::Symlink, metadata), name, target)?;
        copied.files += 1;
    } else if metadata.is_file() {
        copied.bytes += append_file(archive, path, name).map_err(with_path(path))?;
        copied.files += 1;
    } else {
        print_message(format!("warning: {} is a socket, pipe or device; skipped", path.display()));
    }
    Ok(())
}

/// Returns the size of the file.
fn append_file(archive: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<u64> {
    let file = File::open(path)?;
    let before = file.metadata()?;
    let mut content = (&file).take(before.len());
    archive.append_data(&mut header(EntryType::Regular, &before), name, &mut content)?;

    let after = file.metadata()?;
    let is_same = after.len() == before.len() && after.modified()? == before.modified()?;
    if content.limit() > 0 || !is_same {
        return Err(io::Error::other("it changed while it was copied"));
    }
    Ok(before.len())
}

fn header(kind: EntryType, metadata: &Metadata) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(if kind.is_file() { metadata.len() } else { 0 });
    header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
    // A directory must be writable to be moved into place.
    let added = if kind.is_dir() { 0o700 } else { 0 };
    header.set_mode(metadata.mode() & 0o777 | added);
    header
}
