//! The account under which one environment is built, on a node that isolates users.
//!
//! Installing a package runs its code, and any user can name a package. Each build therefore gets
//! an account and a download cache of its own, and can write only to its folder. Afterwards its
//! processes are killed and the folder goes to root. A package can thus affect only the
//! environments that contain it.

use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use muster_privileges::{Confinement, ownership};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use crate::error::Error;
use crate::machine::{Machine, Variables};
use crate::marker::MARKER_FILE;

/// The installer's home, cache and temporary files. It is inside the environment, so that uv can
/// link files from it and a discarded build leaves nothing.
const SCRATCH_FOLDER: &str = ".installer";

/// The prefixes of the variables that an installer gets. The agent's others may hold credentials.
const PASSED_PREFIXES: [&str; 13] = [
    "CUDA_HOME",
    "CURL_CA_BUNDLE",
    "GIT_SSL_",
    "LANG",
    "LC_",
    "LD_LIBRARY_PATH",
    "NO_COLOR",
    "PATH",
    "PIP_",
    "PYTHON",
    "REQUESTS_CA_BUNDLE",
    "SSL_CERT_",
    "UV_",
];

pub(crate) struct Installer {
    confinement: Confinement,
    folder: PathBuf,
}

impl Installer {
    /// Returns this thread's installer for the environment in `folder`, or `None` if the machine's
    /// installers are not confined.
    pub(crate) fn of(machine: &Machine, folder: PathBuf) -> Option<Self> {
        let mut confinement = machine.confinement()?;
        confinement.paths.push(folder.clone());
        Some(Self { confinement, folder })
    }

    pub(crate) fn confinement(&self) -> &Confinement {
        &self.confinement
    }

    /// Creates the environment's empty folder and gives it to the installer.
    pub(crate) fn create_folder(&self) -> Result<(), Error> {
        // The id may have been used by a build whose agent was killed.
        self.stop()?;
        fs::create_dir_all(self.folder.join(SCRATCH_FOLDER))
            .and_then(|()| ownership::give(&self.folder, &self.confinement.account))
            .map_err(Error::io("create", &self.folder))
    }

    /// Returns the installer's version of a tool's variables.
    pub(crate) fn variables(&self, variables: &Variables) -> Variables {
        let mut passed = variables.clone();
        passed.retain(|name, _| {
            let name = name.as_bytes();
            PASSED_PREFIXES.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
                || name.to_ascii_lowercase().ends_with(b"_proxy")
        });
        let scratch = self.folder.join(SCRATCH_FOLDER);
        for name in ["HOME", "TMPDIR"] {
            passed.insert(name.into(), scratch.clone().into());
        }
        passed.insert("UV_CACHE_DIR".into(), scratch.join("uv").into());
        // The cache is deleted after the build, so symbolic links into it would lead nowhere.
        passed.insert("UV_LINK_MODE".into(), "hardlink".into());
        passed.insert("PIP_CACHE_DIR".into(), scratch.join("pip").into());
        for name in ["USER", "LOGNAME"] {
            passed.insert(name.into(), self.confinement.account.name.clone().into());
        }
        passed
    }

    /// Kills the processes that install scripts have left.
    pub(crate) fn stop(&self) -> Result<(), Error> {
        self.confinement.kill_processes().map_err(Error::io("stop the installer of", &self.folder))
    }

    /// Gives the finished environment to root, without anything that could mislead root when it
    /// reads the folder. `python` is the interpreter that the environment was created with.
    pub(crate) fn publish(&self, python: &Path) -> Result<(), Error> {
        self.stop()?;
        let publish = || -> io::Result<()> {
            let _ = fs::remove_file(self.folder.join(MARKER_FILE));
            muster_disk::remove_tree(&self.folder.join(SCRATCH_FOLDER))?;
            remove_hazards(&self.folder, python)?;
            ownership::publish(&self.folder)
        };
        publish().map_err(Error::io("take over", &self.folder))
    }
}

/// Removes special files and the links that leave `folder`. The links to Python are recreated.
fn remove_hazards(folder: &Path, python: &Path) -> io::Result<()> {
    let root = File::open(folder)?;
    for entry in muster_disk::walk(folder) {
        let muster_disk::WalkEntry { path, relative, metadata } = entry?;
        let stays_inside = || {
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            let resolve = ResolveFlags::BENEATH;
            openat2(&root, &relative, flags, Mode::empty(), resolve).is_ok()
        };
        if !(metadata.is_dir() || metadata.is_file() || metadata.is_symlink() && stays_inside()) {
            fs::remove_file(&path)?;
            let is_python = path.file_name().is_some_and(|it| it.as_bytes().starts_with(b"python"));
            if is_python && relative.parent() == Some(Path::new("bin")) {
                symlink(python, path)?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_not_symbolic_links_into_the_temporary_cache() {
        let mut machine = Machine::from_variables([("UV_LINK_MODE", "symlink")]);
        machine.confine_installers("/tools".into());
        let installer = Installer::of(&machine, "/environment".into()).unwrap();

        let variables = installer.variables(&machine.for_tools());

        assert_eq!(variables[std::ffi::OsStr::new("UV_LINK_MODE")], "hardlink");
    }

    #[test]
    fn only_links_that_stay_inside_and_those_to_python_remain() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        for directory in ["bin", "lib"] {
            fs::create_dir(path(directory)).unwrap();
        }
        for (link, target) in [
            ("lib64", "lib"),
            ("pyvenv.cfg", "/etc/hostname"),
            ("lib/up", "../.."),
            ("bin/python", "/elsewhere/python"),
            ("bin/python3", "python"),
        ] {
            symlink(target, path(link)).unwrap();
        }

        remove_hazards(folder.path(), Path::new("/bin/sh")).unwrap();

        let target = |name: &str| fs::read_link(path(name)).ok();
        assert_eq!(target("lib64"), Some("lib".into()));
        assert_eq!(["pyvenv.cfg", "lib/up"].map(target), [None, None]);
        assert_eq!(
            ["bin/python", "bin/python3"].map(target),
            [(); 2].map(|()| Some("/bin/sh".into()))
        );
    }
}
