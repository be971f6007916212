//! Sends files as a tar archive.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write};
use std::path::{Path, PathBuf};

use muster_folders::outputs::{Workspace, with_path};
use muster_outputs::versions::Kind;
use muster_proto::v1 as wire;
use rustix::fs::SeekFrom;
use tar::{Builder, Header};

/// Archives a path of a workspace. Blocks.
pub(super) fn write(
    workspace: &Workspace,
    path: &Path,
    wanted: &wire::FilesWanted,
    output: impl Write,
) -> io::Result<()> {
    let selection = workspace.select(Some(path))?;
    if !selection.is_found() {
        return Err(with_path(&workspace.folder.join(path))(rustix::io::Errno::NOENT.into()));
    }

    let mut archive = Builder::new(output);
    archive.follow_symlinks(false);
    selection.scan(&mut |location, found| {
        let source = selection.absolute(&location)?;
        let name: PathBuf = Path::new(&wanted.name).iter().chain(&location.shown()).collect();
        let added = match found.version.kind {
            Kind::Deleted => Ok(()),
            Kind::File { .. } => append_file(&mut archive, &source, &name),
            _ if found.is_closed => Err(rustix::io::Errno::ACCESS.into()),
            _ => archive.append_path_with_name(&source, &name),
        };
        match added {
            // A running program may delete its files at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            added => added.map_err(with_path(&source)),
        }
    })?;
    archive.into_inner()?.flush()
}

/// Adds a file with the size that it has now. The tar crate would copy a growing file to its end,
/// and the receiver would take the excess for the next header.
fn append_file(archive: &mut Builder<impl Write>, path: &Path, name: &Path) -> io::Result<()> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let size = metadata.len();
    let is_sparse = rustix::fs::seek(&file, SeekFrom::Hole(0)).is_ok_and(|hole| hole < size);
    file.rewind()?;

    let has_shrunk = if is_sparse {
        // Here the tar crate copies only the regions that it has listed in the header.
        archive.append_file(name, &mut file)?;
        file.metadata()?.len() < size
    } else {
        let mut header = Header::new_gnu();
        header.set_metadata(&metadata);
        let mut content = file.take(size);
        archive.append_data(&mut header, name, &mut content)?;
        content.limit() > 0
    };
    if has_shrunk {
        return Err(io::Error::other("it shrank while it was copied; try again"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes the size of a file as soon as its header is written.
    struct Resizing {
        file: File,
        size: u64,
        bytes: Vec<u8>,
    }

    impl Write for Resizing {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.file.set_len(self.size)?;
            self.bytes.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// Archives a file twice, and returns the sizes that a receiver gets.
    fn received_sizes(size: u64, later_size: u64) -> io::Result<Vec<u64>> {
        let (mut file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        file.write_all(&[b'x'; 1000]).unwrap();
        file.set_len(size).unwrap();
        let mut archive = Builder::new(Resizing { file, size: later_size, bytes: Vec::new() });
        append_file(&mut archive, &path, Path::new("first"))?;
        append_file(&mut archive, &path, Path::new("second"))?;

        let bytes = archive.into_inner().unwrap().bytes;
        let mut archive = tar::Archive::new(&bytes[..]);
        archive.entries()?.map(|entry| io::copy(&mut entry?, &mut io::sink())).collect()
    }

    #[test]
    fn a_file_that_grows_harms_no_other_and_one_that_shrinks_is_an_error() {
        // The larger file has a hole.
        for size in [1000, 1_000_000] {
            assert_eq!(received_sizes(size, size + 2048).unwrap(), [size, size + 2048]);
            let error = received_sizes(size, 10).unwrap_err();
            assert!(error.to_string().contains("shrank"), "{error}");
        }
    }
}
