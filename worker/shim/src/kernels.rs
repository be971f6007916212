//! Leads `torch.compile` and Triton to the node's cache of compiled kernels.
//!
//! Their default folders become links to the cache, where they would otherwise be deleted with the
//! replica. No variable is set, so a program that names a cache in any way keeps its own. Only
//! observed jobs get the links, because Python needs the hook `kernel_cache.py` to delete them.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use muster_agent_core::launch::value_of;

use crate::image::User;
use crate::program::Container;

/// The link in a replica's directory to its cache. The cache is not evicted while it exists.
pub const LINK: &str = "kernels";
/// The folder of a cache for `torch.compile`.
pub const INDUCTOR_DIR: &str = "torchinductor_cache";
/// The folder of a cache for programs that use Triton directly.
pub const TRITON_DIR: &str = "triton";
/// How the name of Inductor's default folder in `/tmp` begins.
pub const INDUCTOR_PREFIX: &str = "torchinductor_";
/// Triton's default folder in the user's home.
const TRITON_LINK: &str = ".triton";

/// Whether a link at `path`, which is relative to `/tmp`, is named like one to the cache.
pub fn is_link_name(path: &Path) -> bool {
    path.to_string_lossy().starts_with(INDUCTOR_PREFIX) || path == Path::new(TRITON_LINK)
}

/// Returns the cache of the replica in `directory`, if the agent has given it one.
pub fn cache_of(directory: &Path) -> Option<PathBuf> {
    fs::read_link(directory.join(LINK)).ok()
}

/// Creates the links for a container. This thread must be in the container's mount namespace.
/// `directory` is the replica's directory, and `user` the program's, unless it is the shim's.
pub(crate) fn link(
    directory: &Path,
    container: Container<'_>,
    environment: &[(String, String)],
    user: Option<&User>,
) {
    let Some(cache) = cache_of(directory) else { return };
    let has_image = container.plan.image.is_some();
    let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
    let is_own = |folder: &Path| {
        if container.spec.mounts.iter().any(|mount| folder.starts_with(&mount.path)) {
            false
        } else if has_image {
            folder.starts_with(directory) || device(folder) == device(Path::new("/"))
        } else {
            crate::mounts::is_own_tmp(directory, folder)
        }
    };

    let uid = user.map_or_else(|| rustix::process::getuid().as_raw(), |user| user.uid);
    let inductor = format!("{INDUCTOR_PREFIX}{}", user_name(environment, uid));
    let home = value_of(environment, "HOME").map(|home| (home, TRITON_LINK, TRITON_DIR));
    for (folder, name, target) in [("/tmp", &*inductor, INDUCTOR_DIR)].into_iter().chain(home) {
        let path = Path::new(folder).join(name);
        // This fails if the image has a cache of its own. Without the link, the program compiles.
        if is_own(Path::new(folder)) && symlink(cache.join(target), &path).is_ok() {
            let _ = lchown(&path, Some(uid), None);
        }
    }
}

/// Returns the user's name as Inductor finds it (`torch/_inductor/runtime/cache_dir_utils.py`).
fn user_name(environment: &[(String, String)], uid: u32) -> String {
    let variables = ["LOGNAME", "USER", "LNAME", "USERNAME"].into_iter();
    let given = variables.filter_map(|name| value_of(environment, name)).find(|it| !it.is_empty());
    let name = given.map(str::to_owned).or_else(|| {
        let id = uid.to_string();
        let users = fs::read_to_string("/etc/passwd").ok()?;
        let line = users.lines().find(|line| line.split(':').nth(2) == Some(&*id))?;
        line.split(':').next().map(str::to_owned)
    });
    let name = name.unwrap_or_else(|| format!("uid_{uid}"));
    name.replace(['\\', '/', ':', '*', '?', '"', '<', '>', '|'], "_")
}
