//! uv projects. Their environment is brought up to date before a run, as `uv run` does.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::Error;

/// A folder with a `pyproject.toml` and a `uv.lock`.
pub(crate) struct Project(PathBuf);

impl Project {
    /// Returns the project that a directory belongs to.
    pub(crate) fn containing(directory: &Path) -> Option<Self> {
        let is_project = |folder: &&Path| {
            ["pyproject.toml", "uv.lock"].iter().all(|file| folder.join(file).is_file())
        };
        directory.ancestors().find(is_project).map(|folder| Self(folder.to_owned()))
    }

    /// Returns the path of the project's virtual environment.
    pub(crate) fn environment(&self) -> PathBuf {
        let named = std::env::var_os("UV_PROJECT_ENVIRONMENT").filter(|path| !path.is_empty());
        self.0.join(named.unwrap_or_else(|| ".venv".into()))
    }

    /// Installs missing packages. uv shows its own progress.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        let folder = self.0.display();
        // `--inexact` keeps additional packages that are already installed.
        let synced = Command::new("uv").args(["sync", "--inexact"]).current_dir(&self.0).status();
        let refused = |reason: String| {
            let alternative = "or choose another environment with --python or --packages";
            Err(Error::Environment(format!("{reason}, {alternative}")))
        };
        match synced {
            Ok(status) if status.success() => Ok(()),
            Ok(_) => refused(format!("uv could not install the project in {folder}: change it")),
            Err(_) if self.is_installed() => Ok(()),
            Err(error) => refused(format!(
                "{folder} is a uv project, and uv does not run ({error}): install uv"
            )),
        }
    }

    /// Whether the project's environment exists.
    pub(crate) fn is_installed(&self) -> bool {
        self.environment().join("bin/python").exists()
    }
}
