//! The installation of Python that simulated machines and containers must be able to see.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use crate::binary::Outcome;

/// Returns the installation of the Python with which the host builds environments.
pub(crate) fn default_installation() -> &'static Path {
    static INSTALLATION: LazyLock<PathBuf> = LazyLock::new(|| installation_of("python3".as_ref()));
    &INSTALLATION
}

/// Returns the directory in which an interpreter is installed. Symbolic links stay unresolved,
/// because an environment refers to its interpreter by this path.
pub(crate) fn installation_of(interpreter: &Path) -> PathBuf {
    let mut python = Command::new(interpreter);
    python.args(["-c", "import sys; print(sys.base_prefix)"]);
    Outcome::of(python.output().expect("Python is installed")).ok().stdout.trim().into()
}
