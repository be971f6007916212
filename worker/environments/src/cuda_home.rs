//! Presents NVIDIA's compiler packages as the CUDA toolkit with which DeepSpeed builds its
//! operators.
//!
//! Since CUDA 13, the packages install into one directory. It lacks only the library names without
//! a version, such as `libcudart.so`, which the linker looks for. Those for CUDA 12 have no `nvcc`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::error::Error;
use crate::requirement::normalize_name;

/// The variable from which torch and DeepSpeed take the toolkit's directory.
pub(crate) const VARIABLE: &str = "CUDA_HOME";

/// Creates the toolkit's directory in a layer, if the environment has DeepSpeed and a compiler for
/// the CUDA version of its torch. `packages` are the versions of those in `site_packages`.
pub(crate) fn create(
    packages: &BTreeMap<String, String>,
    site_packages: &Path,
    layer: &Path,
) -> Result<Option<PathBuf>, Error> {
    let Some(major) = matching_compiler(packages) else { return Ok(None) };
    let installed = site_packages.join(format!("nvidia/cu{major}"));
    let home = layer.join("cuda");
    let libraries = home.join("lib64");
    fs::create_dir_all(&libraries).map_err(Error::io("create", &libraries))?;

    let mut links =
        BTreeMap::from(["bin", "include"].map(|it| (home.join(it), installed.join(it))));
    let directory = installed.join("lib");
    for entry in fs::read_dir(&directory).map_err(Error::io("read", &directory))? {
        let entry = entry.map_err(Error::io("read", &directory))?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some((stem, _)) = name.split_once(".so.") {
            links.insert(libraries.join(format!("{stem}.so")), entry.path());
        }
        links.insert(libraries.join(name), entry.path());
    }
    for (link, target) in links {
        symlink(target, &link).map_err(Error::io("create", &link))?;
    }
    Ok(Some(home))
}

/// Returns the major version of the compiler, if DeepSpeed can use it.
fn matching_compiler(packages: &BTreeMap<String, String>) -> Option<&str> {
    let version = |wanted: &str| {
        packages.iter().find(|(name, _)| normalize_name(name) == wanted).map(|(_, version)| version)
    };
    version("deepspeed")?;
    let (major, _) = version("nvidia-cuda-nvcc")?.split_once('.')?;
    // The version of torch does not always name its CUDA version, but that of its cuDNN does.
    version(&format!("nvidia-cudnn-cu{major}"))?;
    Some(major)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compiler_becomes_the_toolkit_only_if_it_fits_torch() {
        let folder = tempfile::tempdir().unwrap();
        let libraries = folder.path().join("nvidia/cu13/lib");
        fs::create_dir_all(&libraries).unwrap();
        fs::write(libraries.join("libcudart.so.13"), "").unwrap();
        let create_with = |cudnn: &str| {
            let packages =
                [("deepspeed", "0.20.4"), ("nvidia-cuda-nvcc", "13.2.86"), (cudnn, "9.1")];
            let packages = packages.map(|(name, version)| (name.to_owned(), version.to_owned()));
            create(&packages.into(), folder.path(), &folder.path().join("layer")).unwrap()
        };

        assert_eq!(create_with("nvidia-cudnn-cu12"), None);
        let home = create_with("nvidia-cudnn-cu13").unwrap();
        assert!(home.join("lib64/libcudart.so").is_file());
    }
}
