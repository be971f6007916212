//! Makes NCCL loadable. Packages and wheels ship it as `libnccl.so.2`, a name that cudarc does not
//! try.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// Returns an `LD_LIBRARY_PATH` with which cudarc finds NCCL: the current one plus `folder`, in
/// which a link to the library is created.
#[must_use]
pub fn search_path(folder: &Path) -> OsString {
    let current = env::var_os("LD_LIBRARY_PATH").unwrap_or_default();
    let mut path: Vec<PathBuf> =
        env::split_paths(&current).filter(|dir| dir.is_absolute()).collect();
    let multiarch = format!("/usr/lib/{}-linux-gnu", env::consts::ARCH);
    let standard =
        [&multiarch, "/usr/lib64", "/usr/lib", "/usr/local/lib", "/usr/local/cuda/lib64"]
            .map(PathBuf::from);
    let found =
        path.iter().chain(&standard).map(|dir| dir.join("libnccl.so.2")).find(|file| file.exists());
    if let Some(library) = found {
        let link = folder.join("libnccl.so");
        // If the link cannot be created, the check reports the library as missing.
        if fs::read_link(&link).ok().as_ref() != Some(&library) {
            let _ = fs::remove_file(&link);
            let _ =
                fs::create_dir_all(folder).and_then(|()| std::os::unix::fs::symlink(library, link));
        }
        path.push(folder.to_owned());
    }
    env::join_paths(path).unwrap_or(current)
}
