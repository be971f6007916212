//! A writable layer over an environment, like a container's writable layer over its image.
//!
//! Many training scripts install packages when they start (`pip install` in a pipeline component,
//! `packages_to_install` in the training SDKs). In a shared environment, that would change the
//! packages of every other job. A layer is a virtual environment of a few small files whose Python
//! sees its own packages first and then those of the base environment. pip treats the latter as
//! installed, leaves them alone and writes to the layer. The environment's Python scripts, such as
//! torchrun, run with the layer's Python: see [`crate::scripts`].

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crate::cuda_home;
use crate::environment::Environment;
use crate::error::Error;
use crate::local_packages;
use crate::open_mpi;
use crate::scripts;
use crate::version::PythonMinor;

const FORK_BY_DEFAULT: &str = include_str!("../../../python/scripts/fork_by_default.py");

/// A layer. The caller deletes its directory once its processes have exited.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layer {
    pub path: PathBuf,
    /// The folders that go first in PATH, the layer's before the environment's.
    pub bin: Vec<PathBuf>,
    /// Variables for its processes, instead of [`Environment::variables`].
    pub variables: BTreeMap<String, String>,
    site_packages: PathBuf,
}

impl Layer {
    pub(crate) fn create(base: &Environment, folder: &Path) -> Result<Self, Error> {
        let minor = PythonMinor::parse(&base.python_version).unwrap_or(PythonMinor::OLDEST);
        let library = format!("lib/python{minor}/site-packages");
        let packages = folder.join(&library);
        let bin = folder.join("bin");
        for directory in [&packages, &bin] {
            fs::create_dir_all(directory).map_err(Error::io("create", directory))?;
        }

        let configuration = fs::read_to_string(base.path.join("pyvenv.cfg"))
            .map_err(Error::io("read the configuration of", &base.path))?;
        write(&folder.join("pyvenv.cfg"), &configuration)?;

        // Link to the real interpreter, because a link to a link would find the wrong `pyvenv.cfg`.
        let program = base.bin.join("python");
        let program = fs::canonicalize(&program).map_err(Error::io("find", &program))?;
        for name in ["python", "python3", &format!("python{minor}")] {
            link(&program, &bin.join(name))?;
        }

        // Some distributions, such as Fedora, keep compiled packages under lib64.
        link(Path::new("lib"), &folder.join("lib64"))?;
        link_libraries(&base.path.join("lib"), &folder.join("lib"))?;
        // Use `addsitedir`, so that the base environment's own `.pth` files are processed.
        let base_packages = base.path.join(&library);
        let line =
            format!("import site; site.addsitedir({:?})\n", base_packages.display().to_string());
        write(&packages.join("_muster_below.pth"), &line)?;
        if base.restores_fork {
            write(&packages.join("_muster_fork.py"), FORK_BY_DEFAULT)?;
            write(&packages.join("_muster_fork.pth"), "import _muster_fork\n")?;
        }

        // Scripts may source `$VIRTUAL_ENV/bin/activate`. The base environment's script, which is
        // next in `PATH`, would leave the layer.
        write(&bin.join("activate"), "# Nothing to do: the environment is active.\n")?;
        open_mpi::wrap_launchers(base, &bin)?;

        let mut variables = base.variables.clone();
        if let Some(home) = cuda_home::create(&base.packages, &base_packages, folder)? {
            let home = home.display().to_string();
            variables.entry(cuda_home::VARIABLE.to_owned()).or_insert(home);
        }
        let layer_path = folder.display().to_string();
        variables.insert(scripts::LAYER_VARIABLE.to_owned(), layer_path.clone());
        variables.insert("VIRTUAL_ENV".to_owned(), layer_path);
        let bin = vec![bin, scripts::ensure_copies(base)?, base.bin.clone()];
        Ok(Self { path: folder.to_owned(), bin, variables, site_packages: packages })
    }

    /// Installs the packages that were sent with a job's folder, if there are any.
    pub fn add_local_packages(&self, folder: &Path) -> Result<(), Error> {
        local_packages::install(folder, &self.site_packages, &self.path.join("bin"))
            .map_err(Error::io("install the packages of", folder))
    }
}

/// Links the base environment's shared libraries, because packages look for them relative to their
/// Python. For example, `mpi4py` finds `libmpi` this way.
fn link_libraries(from: &Path, to: &Path) -> Result<(), Error> {
    let read = Error::io("read", from);
    for entry in fs::read_dir(from).map_err(read)? {
        let entry = entry.map_err(Error::io("read", from))?;
        let name = entry.file_name();
        if !name.to_string_lossy().starts_with("python") {
            link(&entry.path(), &to.join(name))?;
        }
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> Result<(), Error> {
    fs::write(path, text).map_err(Error::io("write", path))
}

fn link(to: &Path, at: &Path) -> Result<(), Error> {
    symlink(to, at).map_err(Error::io("create", at))
}
