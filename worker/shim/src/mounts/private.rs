//! Private views of volumes, for the annotation `muster.dev/copy-on-write`: what a container
//! changes stays in the replica's directory.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};

use super::table::open_path;

/// Without overlayfs, a volume up to this size is copied.
const MAX_COPY_BYTES: u64 = 4 << 30;

/// Returns a private view of a file or directory, in the namespace of this thread. It keeps its
/// changes in the new directory `scratch`.
pub(super) fn view(source: &OwnedFd, scratch: &Path) -> io::Result<OwnedFd> {
    let path = fs::read_link(descriptor_path(source))?;
    let upper = &scratch.join("upper");
    let by_overlay = || match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if !path.is_dir() => {
            Ok(overlay(&[parent], upper, scratch)?.join(name))
        }
        _ if has_mounts_below(&path)? => Err(io::Error::other("it contains mounts")),
        _ => overlay(&[&path], upper, scratch),
    };
    let by_copy = || copy(&path, &scratch.with_extension("copy"));
    let view = if is_shared_by_another_account(&path) {
        by_copy().or_else(|error| by_overlay().map_err(|_| error))
    } else {
        by_overlay().or_else(|_| by_copy())
    };
    Ok(open_path(&view?)?)
}

/// In a user namespace, overlayfs cannot change the files of other accounts, even if their modes
/// allow it.
fn is_shared_by_another_account(path: &Path) -> bool {
    let user = rustix::process::geteuid();
    !user.is_root()
        && fs::metadata(path).is_ok_and(|found| found.uid() != user.as_raw())
        && rustix::fs::access(path, rustix::fs::Access::WRITE_OK).is_ok()
}

fn descriptor_path(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

/// An overlay would hide what is mounted below its lower directory.
fn has_mounts_below(directory: &Path) -> io::Result<bool> {
    Ok(mount_points()?.iter().any(|point| point != directory && point.starts_with(directory)))
}

/// Returns the mount points of this thread's namespace.
pub(super) fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/thread-self/mountinfo")?;
    let table = String::from_utf8_lossy(&table);
    let points = table.lines().filter_map(|line| line.split(' ').nth(4));
    Ok(points.map(|point| point.replace("\\040", " ").replace("\\134", "\\").into()).collect())
}

/// Mounts an overlay of directories, the topmost first, below `scratch`. Returns its path.
pub(super) fn overlay(lower: &[&Path], upper: &Path, scratch: &Path) -> io::Result<PathBuf> {
    let [work, merged] = ["work", "merged"].map(|name| scratch.join(name));
    let attempt = |more_options: &str| -> io::Result<()> {
        [upper, &work, &merged].into_iter().try_for_each(fs::create_dir_all)?;
        // The container may run as any user.
        fs::set_permissions(upper, Permissions::from_mode(0o777))?;
        let layers = lower.iter().map(|path| open_path(path)).collect::<Result<Vec<_>, _>>()?;
        let lower = layers.iter().map(descriptor_path).collect::<Vec<_>>().join(":");
        let own = [open_path(upper)?, open_path(&work)?];
        let [upper, work] = own.each_ref().map(descriptor_path);
        let mut options = format!("lowerdir={lower},upperdir={upper},workdir={work}{more_options}");
        if !rustix::process::geteuid().is_root() {
            options += ",userxattr";
        }
        let kind = Some("overlay");
        Ok(mount(kind, &merged, kind, MsFlags::empty(), Some(options.as_str()))?)
    };
    // Without `volatile`, which Linux has since 5.10, unmounting flushes the whole file system.
    attempt(",volatile").or_else(|_| attempt(""))?;
    Ok(merged)
}

/// Copies a file or directory into the new directory `scratch`, and returns the copy's path.
pub(super) fn copy(source: &Path, scratch: &Path) -> io::Result<PathBuf> {
    let mut bytes = 0_u64;
    for entry in muster_disk::walk(source) {
        bytes = bytes.saturating_add(entry?.metadata.len().max(4096));
        if bytes > MAX_COPY_BYTES {
            let limit = MAX_COPY_BYTES >> 30;
            return Err(io::Error::other(format!("it is too large to copy (over {limit} GiB)")));
        }
    }
    fs::create_dir_all(scratch)?;
    let target = scratch.join("copy");
    copy_tree(source, &target)?;
    Ok(target)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let directories = muster_disk::copy_tree(from, to, |entry, target| {
        if entry.metadata.is_symlink() {
            symlink(fs::read_link(&entry.path)?, target)?;
        } else if entry.metadata.is_file() {
            fs::copy(&entry.path, target)?;
        }
        Ok(())
    })?;
    let open = |(path, _)| fs::set_permissions(path, Permissions::from_mode(0o777));
    directories.into_iter().try_for_each(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_has_the_files_and_links_of_its_source_up_to_a_limit() {
        let folder = tempfile::tempdir().unwrap();
        let source = folder.path().join("source");
        fs::create_dir_all(source.join("inner")).unwrap();
        fs::write(source.join("inner/rows"), "1").unwrap();
        symlink("inner/rows", source.join("link")).unwrap();

        let copied = copy(&source, &folder.path().join("first")).unwrap();
        fs::write(copied.join("link"), "2").unwrap();
        let rows = [&source, &copied].map(|root| fs::read(root.join("inner/rows")).unwrap());
        assert_eq!(rows, [b"1", b"2"]);

        fs::File::create(source.join("sparse")).unwrap().set_len(MAX_COPY_BYTES).unwrap();
        assert!(copy(&source, &folder.path().join("second")).is_err());
    }
}
