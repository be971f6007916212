//! Finds and loads the CUDA driver's library, NCCL, and the library through which that uses RDMA.

use std::cmp::Reverse;
use std::error::Error as _;
use std::ffi::c_int;
use std::path::{Path, PathBuf};
use std::{fmt, fs, iter};

pub(crate) const CUDA_FILE: &str = "libcuda.so.1";
const NCCL_FILE: &str = "libnccl.so.2";
/// The first version that has `ncclGetLastError`.
const MIN_NCCL_VERSION: Version = Version::Nccl(21_300);

/// The libraries that a check uses.
#[derive(Debug)]
pub struct Libraries {
    /// The driver's `libcuda.so.1`.
    pub cuda: Result<Library, LoadError>,
    pub nccl: Result<Library, LoadError>,
}

/// A library that is loaded into this process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Library {
    /// The file, with symbolic links resolved.
    pub path: PathBuf,
    pub version: Version,
}

/// A version in the encoding of its library. It is displayed as `13.0` or `2.32.3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    /// The newest CUDA that the driver supports, from `cuDriverGetVersion`.
    Cuda(u32),
    /// From `ncclGetVersion`.
    Nccl(u32),
}

/// Why a library cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The library is missing or damaged. The text is the dynamic loader's and names the file.
    #[error("{0}")]
    Loader(String),
    /// The toolkit's stub of the driver fails in this way.
    #[error("{} does not report its version (error {code})", path.display())]
    NoVersion { path: PathBuf, code: c_int },
    #[error(
        "{} is NCCL {}, but {MIN_NCCL_VERSION} or later is needed",
        .0.path.display(),
        .0.version
    )]
    TooOld(Library),
}

impl Version {
    pub(crate) fn code(self) -> u32 {
        let (Self::Cuda(code) | Self::Nccl(code)) = self;
        code
    }
}

impl Libraries {
    /// Loads the libraries into this process, where they stay. No GPU is used.
    ///
    /// NCCL is the first that loads of: the copies in `job_environments`, the one that the dynamic
    /// loader finds, and the copies in the environments below `environments_root`, newest first.
    pub fn load(job_environments: &[PathBuf], environments_root: &Path) -> Self {
        let cuda = load(Path::new(CUDA_FILE), "cuDriverGetVersion", Version::Cuda);
        let mut cached = entries(environments_root);
        cached.sort_by_cached_key(|path| {
            Reverse(path.metadata().and_then(|metadata| metadata.modified()).ok())
        });
        let candidates = (job_environments.iter().filter_map(|path| nccl_in(path)))
            .chain(iter::once(PathBuf::from(NCCL_FILE)))
            .chain(cached.iter().filter_map(|path| nccl_in(path)));
        let mut errors = Vec::new();
        for candidate in candidates {
            match load_nccl(&candidate) {
                Ok(library) => return Self { cuda, nccl: Ok(library) },
                Err(error) => errors.push(error),
            }
        }
        Self { cuda, nccl: Err(errors.swap_remove(0)) }
    }
}

/// Loads libibverbs by the names that NCCL tries. Without it, NCCL silently uses sockets.
///
/// # Errors
/// If neither name loads.
#[allow(unsafe_code, reason = "only the dynamic loader knows whether a library loads")]
pub fn load_verbs() -> Result<(), LoadError> {
    // SAFETY: loading runs the initializers of rdma-core, as every use of it does.
    let load = |name| unsafe { libloading::Library::new(name) };
    let library = load("libibverbs.so").or_else(|_| load("libibverbs.so.1"));
    library.map(std::mem::forget).map_err(|error| loader_error(&error))
}

fn loader_error(error: &libloading::Error) -> LoadError {
    LoadError::Loader(error.source().map_or_else(|| error.to_string(), ToString::to_string))
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Cuda(code) => write!(f, "{}.{}", code / 1000, code % 1000 / 10),
            Self::Nccl(code) => {
                // Up to 2.8, the minor version had a single digit.
                let major = if code < 10_000 { 1000 } else { 10_000 };
                write!(f, "{}.{}.{}", code / major, code % major / 100, code % 100)
            }
        }
    }
}

/// Lists a directory without its hidden entries. A directory that cannot be read is empty.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    visible.map(|entry| entry.path()).collect()
}

/// Returns the NCCL that a wheel or a conda package has installed in a Python environment.
fn nccl_in(environment: &Path) -> Option<PathBuf> {
    let lib = environment.join("lib");
    let pythons = entries(&lib);
    let wheels = pythons.iter().map(|python| python.join("site-packages/nvidia/nccl/lib"));
    wheels.chain([lib]).map(|folder| folder.join(NCCL_FILE)).find(|file| file.exists())
}

fn load_nccl(file: &Path) -> Result<Library, LoadError> {
    let library = load(file, "ncclGetVersion", Version::Nccl)?;
    if library.version < MIN_NCCL_VERSION { Err(LoadError::TooOld(library)) } else { Ok(library) }
}

#[allow(unsafe_code, reason = "cudarc can neither load a given file nor say why it cannot")]
fn load(file: &Path, function: &str, version: fn(u32) -> Version) -> Result<Library, LoadError> {
    type GetVersion = unsafe extern "C" fn(*mut c_int) -> c_int;
    let failed = |error| loader_error(&error);
    // SAFETY: loading runs the initializers of NVIDIA's libraries, as every use of them does.
    let library = unsafe { libloading::Library::new(file) }.map_err(failed)?;
    let library = Box::leak(Box::new(library));
    // SAFETY: `cuDriverGetVersion` and `ncclGetVersion` have this signature.
    let get_version = *unsafe { library.get::<GetVersion>(function) }.map_err(failed)?;
    let path = mapped_file(get_version as usize).unwrap_or_else(|| file.to_owned());
    let mut number = 0;
    // SAFETY: the library is never unloaded, and neither function needs it to be initialized.
    match unsafe { get_version(&raw mut number) } {
        0 => Ok(Library { path, version: version(number.unsigned_abs()) }),
        code => Err(LoadError::NoVersion { path, code }),
    }
}

/// Returns the file that is mapped at an address of this process.
fn mapped_file(address: usize) -> Option<PathBuf> {
    let maps = fs::read("/proc/self/maps").ok()?;
    String::from_utf8_lossy(&maps).lines().find_map(|line| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        let path = &line[line.find('/')?..];
        range.contains(&address).then(|| path.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_displayed_as_nvidia_writes_them() {
        let versions = [Version::Cuda(12_080), Version::Nccl(2708), Version::Nccl(23_203)];
        assert_eq!(versions.map(|version| version.to_string()), ["12.8", "2.7.8", "2.32.3"]);
    }
}
