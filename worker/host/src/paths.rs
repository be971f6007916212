//! Questions about the paths of a machine.

use std::path::{Component, Path, PathBuf};

use rustix::fs::statfs;

/// The magic number of NFS.
pub const NFS: u32 = 0x6969;

/// The magic numbers of network file systems (`linux/magic.h` and `statfs(2)`; Lustre, GPFS and
/// BeeGFS define their own). FUSE is included because most cluster file systems use it.
const SHARED_FILE_SYSTEMS: [u32; 13] = [
    NFS,
    0x0102_1997, // 9p
    0x517B,      // SMB
    0xFF53_4D42, // CIFS
    0xFE53_4D42, // SMB2
    0x00C3_6400, // Ceph
    0x0BD0_0BD0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0x7461_636F, // OCFS2
    0x0116_1970, // GFS2
    0x5346_414F, // AFS
    0x6573_5546, // FUSE
];

/// Whether a path is on a network file system.
pub fn is_shared_file_system(path: &Path) -> bool {
    // The numbers have 32 bits, in a field whose width and sign differ between machines.
    statfs(path).is_ok_and(|found| SHARED_FILE_SYSTEMS.contains(&(found.f_type as u32)))
}

/// Whether any of `words` is the relative path of a file in `folder`.
pub fn names_file_in(folder: &Path, words: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
    let mut relative = words.into_iter().filter(|word| !word.as_ref().starts_with(['/', '-']));
    relative.any(|word| folder.join(word.as_ref()).is_file())
}

/// Removes each `..` from a path, together with the name before it.
pub fn without_parent_steps(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    plain
}
