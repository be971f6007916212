//! Where the tests keep what they download and build. Nothing of it goes to the user's home.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Returns the directory that caches the tests' environments, programs and images:
/// `MUSTER_TEST_CACHE`, or `target/test-envs`. It may not exist yet.
pub fn cache() -> PathBuf {
    if let Some(configured) = std::env::var_os("MUSTER_TEST_CACHE") {
        return PathBuf::from(configured);
    }
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    workspace.join("target/test-envs")
}

/// Returns the directory of Python environments. They are large, so all tests share them.
///
/// # Panics
/// Panics if the cache is not writable.
pub fn environments() -> PathBuf {
    fs::create_dir_all(cache()).expect("the cache is writable");
    cache().join("environments")
}

/// Returns the variable that makes pip, uv and other tools keep their downloads in [`cache`].
pub fn download_cache() -> (&'static str, PathBuf) {
    ("XDG_CACHE_HOME", cache().join("downloads"))
}

/// Returns a folder of the cache. Calls `create` with its path first, unless it holds `packages`.
pub(crate) fn install<E>(
    name: &str,
    packages: &str,
    create: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<PathBuf, E> {
    fs::create_dir_all(cache()).expect("the cache is writable");
    let folder = cache().canonicalize().expect("the cache exists").join(name);
    let lock = File::create(cache().join(format!("{name}.lock"))).expect("the cache is writable");
    lock.lock().expect("the file system supports locks");

    // Written last, so that an interrupted installation is repeated.
    let record = folder.join("packages.txt");
    if !fs::read_to_string(&record).is_ok_and(|installed| installed == packages) {
        let _ = fs::remove_dir_all(&folder);
        create(&folder)?;
        fs::write(record, packages).expect("the cache is writable");
    }
    Ok(folder)
}
