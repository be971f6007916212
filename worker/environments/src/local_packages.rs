//! Installs the packages that were sent with a job's folder into a layer.
//!
//! ```text
//! .muster-packages/site-packages/  installed files, as they are
//! .muster-packages/editable/       the files that point Python to projects in the folder
//! .muster-packages/bin/            programs
//! ```
//!
//! Nothing is built or downloaded, so this adds little to the start of a replica.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// The directory in a sent folder that holds its packages.
pub const LOCAL_PACKAGES_FOLDER: &str = ".muster-packages";
/// Stands for the path of the folder in the files of `editable`.
const FOLDER_PLACEHOLDER: &str = "@MUSTER-FOLDER@";

/// Installs the packages of `folder`, if it has any, into the directories of a layer.
pub(crate) fn install(folder: &Path, site_packages: &Path, bin: &Path) -> io::Result<()> {
    let sent = folder.join(LOCAL_PACKAGES_FOLDER);
    copy_tree(&sent.join("site-packages"), site_packages, &|from, to| {
        fs::hard_link(from, to).or_else(|_| fs::copy(from, to).map(drop))
    })?;
    copy_tree(&sent.join("editable"), site_packages, &|from, to| {
        let text = fs::read_to_string(from)?;
        fs::write(to, text.replace(FOLDER_PLACEHOLDER, &folder.to_string_lossy()))
    })?;
    copy_tree(&sent.join("bin"), bin, &|from, to| {
        fs::copy(from, to)?;
        fs::set_permissions(to, Permissions::from_mode(0o755))
    })
}

/// Calls `copy` for each regular file below `from`. The layer's own files stay, because some are
/// links to shared ones.
fn copy_tree(
    from: &Path,
    to: &Path,
    copy: &dyn Fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    if muster_disk::metadata_optional(from)?.is_none() {
        return Ok(());
    }
    for entry in muster_disk::walk(from) {
        let entry = entry?;
        let target = entry.under(to);
        if entry.metadata.is_dir() {
            fs::create_dir_all(target)?;
        } else if entry.metadata.is_file() && target.symlink_metadata().is_err() {
            copy(&entry.path, &target)?;
        }
    }
    Ok(())
}
