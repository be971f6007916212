//! A snapshot of the process's environment variables, and the lookup of programs and directories
//! from them.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use muster_privileges::{Account, Confinement};
use rustix::fs::{Access, access};

/// Environment variables by name.
pub type Variables = BTreeMap<OsString, OsString>;

/// The environment variables that determine where Python, uv and the package index are found.
#[derive(Debug, Clone, Default)]
pub struct Machine {
    variables: Variables,
    /// The store's folder for tools, if installers run under accounts of their own.
    confined_tools: Option<PathBuf>,
}

/// Variables that are hidden from Python, pip and uv, because they would direct them away from the
/// environment being built. `MUSTER_` variables are hidden too.
const HIDDEN_VARIABLES: [&str; 25] = [
    "CONDA_PREFIX",
    "PIP_DRY_RUN",
    "PIP_NO_DEPS",
    "PIP_PREFIX",
    "PIP_PYTHON",
    "PIP_REQUIREMENT",
    "PIP_ROOT",
    "PIP_TARGET",
    "PYTHONDONTWRITEBYTECODE",
    "PYTHONHOME",
    "PYTHONOPTIMIZE",
    "PYTHONPATH",
    "PYTHONPYCACHEPREFIX",
    "PYTHONSTARTUP",
    "PYTHONUSERBASE",
    "UV_COMPILE_BYTECODE",
    "UV_MANAGED_PYTHON",
    "UV_NO_MANAGED_PYTHON",
    "UV_PROJECT",
    "UV_PYTHON",
    "UV_SYSTEM_PYTHON",
    "UV_VENV_CLEAR",
    "UV_WORKING_DIR",
    "VIRTUAL_ENV",
    "__PYVENV_LAUNCHER__",
];

impl Machine {
    /// The variables of this process.
    pub fn from_process() -> Self {
        Self::from_variables(std::env::vars_os())
    }

    /// Creates a machine with the given variables.
    pub fn from_variables<K, V>(variables: impl IntoIterator<Item = (K, V)>) -> Self
    where
        K: Into<OsString>,
        V: Into<OsString>,
    {
        let variables =
            variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        Self { variables, confined_tools: None }
    }

    /// Makes installers run under accounts of their own, which can reach the folder `tools`.
    pub(crate) fn confine_installers(&mut self, tools: PathBuf) {
        self.confined_tools = Some(tools);
    }

    /// Returns how the installers that this thread starts are confined, if they are.
    pub(crate) fn confinement(&self) -> Option<Confinement> {
        let tools = self.confined_tools.clone()?;
        Some(Confinement::new(Account::of_this_thread(), vec![tools]))
    }

    /// Returns a variable's value if it is set and not empty.
    pub fn get(&self, name: &str) -> Option<&OsStr> {
        self.variables
            .get(OsStr::new(name))
            .map(OsString::as_os_str)
            .filter(|value| !value.is_empty())
    }

    /// Like [`Self::get`], but only for UTF-8 values.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.get(name).and_then(OsStr::to_str)
    }

    /// The user's home folder.
    pub(crate) fn home(&self) -> Option<PathBuf> {
        self.get("HOME").map(PathBuf::from)
    }

    /// Returns the directory in the variable `name`, or else `under_home` in the home directory.
    pub(crate) fn folder(&self, name: &str, under_home: &str) -> Option<PathBuf> {
        self.get(name).map(PathBuf::from).or_else(|| Some(self.home()?.join(under_home)))
    }

    /// The absolute folders of `PATH`.
    pub(crate) fn path(&self) -> Vec<PathBuf> {
        let path = self.get("PATH").unwrap_or_default();
        std::env::split_paths(path).filter(|folder| folder.is_absolute()).collect()
    }

    /// Returns every program of this name in `PATH`, in search order.
    pub(crate) fn programs(&self, name: &str) -> Vec<PathBuf> {
        self.path()
            .into_iter()
            .map(|folder| folder.join(name))
            .filter(|file| is_program(file))
            .collect()
    }

    /// Returns the environment variables for running Python, pip and uv.
    pub(crate) fn for_tools(&self) -> Variables {
        let mut variables = self.variables.clone();
        variables.retain(|name, _| {
            !HIDDEN_VARIABLES.iter().any(|hidden| OsStr::new(hidden) == name)
                && !name.as_bytes().starts_with(b"MUSTER_")
        });
        for (name, value) in [
            // Their output is parsed, so it must be in English, without colours or prompts.
            ("LC_ALL", "C.UTF-8"),
            ("NO_COLOR", "1"),
            ("PYTHONNOUSERSITE", "1"),
            ("PYTHONUNBUFFERED", "1"),
            ("PIP_NO_INPUT", "1"),
            ("PIP_NO_COLOR", "1"),
            ("PIP_DISABLE_PIP_VERSION_CHECK", "1"),
            ("PIP_ROOT_USER_ACTION", "ignore"),
            // A pip.conf may enable these, but they cause errors when building an environment.
            ("PIP_USER", "0"),
            ("PIP_REQUIRE_VIRTUALENV", "0"),
        ] {
            variables.insert(name.into(), value.into());
        }
        variables
    }
}

/// Whether a path is a file that may be executed.
pub(crate) fn is_program(path: &Path) -> bool {
    path.is_file() && access(path, Access::EXEC_OK).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_in_the_absolute_folders_of_path() {
        let machine = Machine::from_variables([("PATH", "relative:/nonexistent:/bin:/usr/bin")]);
        let found = machine.programs("sh");
        assert_eq!(found.first(), Some(&PathBuf::from("/bin/sh")));
        assert!(machine.programs("no-such-program").is_empty());
        assert!(Machine::default().programs("sh").is_empty());
    }

    #[test]
    fn tools_do_not_see_variables_that_would_mislead_them() {
        let machine = Machine::from_variables([
            ("PYTHONPATH", "/x"),
            ("PIP_TARGET", "/x"),
            ("MUSTER_UV", "/x"),
            ("PIP_USER", "1"),
            ("PIP_INDEX_URL", "https://mirror.example.org"),
        ]);
        let variables = machine.for_tools();
        let get = |name: &str| variables.get(OsStr::new(name)).and_then(|v| v.to_str());
        assert_eq!(get("PYTHONPATH"), None);
        assert_eq!(get("PIP_TARGET"), None);
        assert_eq!(get("MUSTER_UV"), None);
        assert_eq!(get("PIP_USER"), Some("0"));
        assert_eq!(get("PIP_INDEX_URL"), Some("https://mirror.example.org"));
    }
}
