//! Selects the Python interpreter for an environment.
//!
//! The machine's `python3` is used if it has the requested version. Otherwise a matching
//! `python3.N` is searched for in `PATH`, the usual system directories, and the installations of
//! pyenv, uv and the store. If there is none, `python3` is used with a notice. Every candidate is
//! run to verify it, because pyenv has shims for versions that are not installed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::cancel::Cancel;
use crate::error::Error;
use crate::machine::{Machine, is_program};
use crate::tool::{Event, Tool};
use crate::version::{PythonConstraint, PythonMinor, Version};

/// A working Python interpreter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interpreter {
    /// The executable. For a virtual environment's Python, this is the base interpreter.
    pub program: PathBuf,
    /// Such as `cpython`.
    pub implementation: String,
    /// Such as `3.11.7`.
    pub version: String,
    /// Such as `linux-x86_64`.
    pub platform: String,
    /// Whether it has the `venv` and `ensurepip` modules.
    pub has_venv: bool,
    /// Whether it has `Python.h`. Old records lack this.
    #[serde(default)]
    pub has_headers: bool,
}

impl Interpreter {
    pub fn minor(&self) -> PythonMinor {
        // Only versions that parse get past the probe.
        PythonMinor::parse(&self.version).unwrap_or(PythonMinor::OLDEST)
    }
}

/// The selected interpreter, with a notice if it is not the requested version.
#[derive(Debug, Clone)]
pub(crate) struct SelectedPython {
    pub(crate) interpreter: Interpreter,
    pub(crate) notice: Option<String>,
}

/// Finds interpreters and caches the results, because probing one takes up to 100 ms.
#[derive(Debug, Default)]
pub(crate) struct InterpreterFinder {
    /// The directory of the interpreters that the store has downloaded.
    download_folder: Option<PathBuf>,
    cache: Mutex<BTreeMap<String, (Instant, SelectedPython)>>,
}

/// How long a selection is cached. A newly installed Python is found after this time.
const CACHE_TTL: Duration = Duration::from_secs(60);

/// Python takes this long to start only from an unresponsive network disk.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Prints what [`Interpreter`] holds as one line of JSON. Must run on any Python 3.
const PROBE_SCRIPT: &str = "\
import importlib.util, json, os, platform, sys, sysconfig
find = importlib.util.find_spec
print('MUSTER ' + json.dumps({
    'program': getattr(sys, '_base_executable', None) or sys.executable,
    'implementation': sys.implementation.name,
    'version': '%d.%d.%d' % sys.version_info[:3],
    'platform': sysconfig.get_platform(),
    'has_venv': find('venv') is not None and find('ensurepip') is not None,
    'has_headers': os.path.isfile(sysconfig.get_path('include', 'posix_prefix') + '/Python.h'),
}))";

impl InterpreterFinder {
    pub(crate) fn new(download_folder: PathBuf) -> Self {
        Self { download_folder: Some(download_folder), ..Self::default() }
    }

    /// Clears the cache, for example after a Python was downloaded.
    pub(crate) fn clear_cache(&self) {
        self.cache.lock().clear();
    }

    /// Selects an interpreter for the version constraint.
    pub(crate) fn choose(
        &self,
        constraint: Option<&PythonConstraint>,
        machine: &Machine,
        cancel: &Cancel,
    ) -> Result<SelectedPython, Error> {
        let key = constraint.map_or_else(String::new, ToString::to_string);
        {
            let cache = self.cache.lock();
            if let Some((at, choice)) = cache.get(&key)
                && at.elapsed() < CACHE_TTL
                && is_program(&choice.interpreter.program)
            {
                return Ok(choice.clone());
            }
        }
        let search = Search { machine, cancel, download_folder: self.download_folder.clone() };
        let choice = search.choose(constraint)?;
        let mut cache = self.cache.lock();
        cache.insert(key, (Instant::now(), choice.clone()));
        Ok(choice)
    }

    /// Returns an interpreter that has headers, and can stand in for `other`.
    pub(crate) fn with_headers(
        &self,
        other: &Interpreter,
        machine: &Machine,
        cancel: &Cancel,
    ) -> Result<Option<Interpreter>, Error> {
        let search = Search { machine, cancel, download_folder: self.download_folder.clone() };
        let is_equivalent = |found: &Interpreter| {
            found.minor() == other.minor()
                && found.implementation == other.implementation
                && found.platform == other.platform
                && found.has_venv >= other.has_venv
        };
        for program in search.versioned_programs(&|minor| minor == other.minor()) {
            let found = search.first_that_runs(vec![program])?;
            if let Some(found) = found.filter(|found| found.has_headers && is_equivalent(found)) {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }
}

/// Says that a job does not get the Python that it wants, and how it can.
fn fallback_notice(wanted: &PythonConstraint, used: &Interpreter) -> String {
    let (cause, remedy) = match wanted {
        PythonConstraint::Exactly(minor) if *minor < PythonMinor::OLDEST => {
            ("is too old for Muster's environments", "use an image with a newer Python")
        }
        _ => ("is not installed on this node", "install it"),
    };
    format!(
        "Python {wanted} {cause}, so {} is used instead; {remedy}, or run the image itself with \
         the pod annotation muster.dev/runtime: container",
        used.version
    )
}

struct Search<'a> {
    machine: &'a Machine,
    cancel: &'a Cancel,
    download_folder: Option<PathBuf>,
}

impl Search<'_> {
    fn choose(&self, constraint: Option<&PythonConstraint>) -> Result<SelectedPython, Error> {
        let accepts = |minor: PythonMinor| {
            minor >= PythonMinor::OLDEST
                && constraint.is_none_or(|constraint| constraint.accepts(minor))
        };
        let default = self.default_python()?;
        if let Some(interpreter) = default.clone().filter(|found| accepts(found.minor())) {
            return Ok(SelectedPython { interpreter, notice: None });
        }
        if let Some(interpreter) = self.find_versioned(&accepts)? {
            return Ok(SelectedPython { interpreter, notice: None });
        }

        let usable = match default.clone().filter(|d| d.minor() >= PythonMinor::OLDEST) {
            Some(default) => Some(default),
            None => self.find_versioned(&|minor| minor >= PythonMinor::OLDEST)?,
        };
        match (usable, constraint) {
            (Some(interpreter), Some(constraint)) => Ok(SelectedPython {
                notice: Some(fallback_notice(constraint, &interpreter)),
                interpreter,
            }),
            (Some(interpreter), None) => Ok(SelectedPython { interpreter, notice: None }),
            (None, _) => Err(Error::NoPython { searched: self.describe(default.as_ref()) }),
        }
    }

    /// Returns the first working `python3` in `PATH`.
    fn default_python(&self) -> Result<Option<Interpreter>, Error> {
        self.first_that_runs(self.machine.programs("python3"))
    }

    /// Returns the newest working `python3.N` that `accepts` allows.
    fn find_versioned(
        &self,
        accepts: &dyn Fn(PythonMinor) -> bool,
    ) -> Result<Option<Interpreter>, Error> {
        let found = self.first_that_runs(self.versioned_programs(accepts))?;
        Ok(found.filter(|interpreter| accepts(interpreter.minor())))
    }

    /// Returns the programs `python3.N` that `accepts` allows, the newest first.
    fn versioned_programs(&self, accepts: &dyn Fn(PythonMinor) -> bool) -> Vec<PathBuf> {
        let mut candidates: Vec<(PythonMinor, PathBuf)> = Vec::new();
        for folder in self.folders() {
            let Ok(entries) = fs::read_dir(&folder) else {
                continue;
            };
            let mut in_folder: Vec<(PythonMinor, PathBuf)> = entries
                .flatten()
                .filter_map(|entry| {
                    let name = entry.file_name();
                    let minor = PythonMinor::parse(name.to_str()?.strip_prefix("python")?)?;
                    // Accept `python3.11`, but not `python3.11.4`.
                    let exact = *name == *format!("python{minor}");
                    (exact && accepts(minor)).then(|| (minor, entry.path()))
                })
                .filter(|(_, path)| is_program(path))
                .collect();
            candidates.append(&mut in_folder);
        }
        // The sort is stable, so the directory order decides within a version.
        candidates.sort_by_key(|(minor, _)| std::cmp::Reverse(*minor));
        candidates.into_iter().map(|(_, path)| path).collect()
    }

    /// Returns the directories that may contain a `python3.N`, in order of preference.
    fn folders(&self) -> Vec<PathBuf> {
        let mut folders = self.machine.path();
        // An empty `PATH` also disables the search of the system directories.
        if !folders.is_empty() {
            folders.extend(["/usr/local/bin", "/usr/bin"].map(PathBuf::from));
        }

        let pyenv = self.machine.folder("PYENV_ROOT", ".pyenv");
        let uv = self.machine.get("UV_PYTHON_INSTALL_DIR").map(PathBuf::from);
        let uv = uv.or_else(|| {
            Some(self.machine.folder("XDG_DATA_HOME", ".local/share")?.join("uv/python"))
        });
        for root in [pyenv.map(|root| root.join("versions")), uv, self.download_folder.clone()]
            .into_iter()
            .flatten()
        {
            let mut installed: Vec<PathBuf> = fs::read_dir(root)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect();
            installed.sort_by_key(|path| std::cmp::Reverse(patch_version(path)));
            folders.extend(installed.into_iter().map(|path| path.join("bin")));
        }

        let mut seen = Vec::new();
        folders.retain(|folder| {
            let new = !seen.contains(folder);
            seen.push(folder.clone());
            new
        });

        folders
    }

    fn first_that_runs(&self, programs: Vec<PathBuf>) -> Result<Option<Interpreter>, Error> {
        for program in programs {
            match self.probe(&program) {
                Ok(Some(interpreter)) => return Ok(Some(interpreter)),
                Ok(None) => {}
                Err(Error::Cancelled) => return Err(Error::Cancelled),
                Err(error) => tracing::debug!(%error, "this Python does not run"),
            }
        }
        Ok(None)
    }

    fn probe(&self, program: &Path) -> Result<Option<Interpreter>, Error> {
        let variables = self.machine.for_tools();
        let mut found = None;
        let exit = Tool {
            program,
            arguments: ["-I", "-S", "-c", PROBE_SCRIPT].map(Into::into).to_vec(),
            variables: &variables,
            folder: Path::new("/"),
            cancel: self.cancel,
            lock: None,
            timeout: Some(PROBE_TIMEOUT),
            confinement: self.machine.confinement().as_ref(),
        }
        .run(&mut |event| {
            if let Event::Line(line) = event
                && let Some(json) = line.strip_prefix("MUSTER ")
            {
                found = serde_json::from_str::<Interpreter>(json).ok();
            }
        })?;
        if !exit.success() {
            return Ok(None);
        }
        Ok(found.filter(|found| PythonMinor::parse(&found.version).is_some()))
    }

    /// Describes the search for the error that no Python was found.
    fn describe(&self, default: Option<&Interpreter>) -> String {
        if let Some(default) = default {
            return format!(
                "{} is {}, which is too old",
                default.program.display(),
                default.version
            );
        }
        let folders: Vec<String> =
            self.folders().iter().map(|folder| folder.display().to_string()).collect();
        if folders.is_empty() {
            return "PATH is empty".to_owned();
        }
        format!("searched {}", folders.join(", "))
    }
}

/// The version in a folder's name: `3.11.7`, `cpython-3.12.1-linux-x86_64-gnu`.
fn patch_version(path: &Path) -> Option<Version> {
    let name = path.file_name()?.to_str()?;
    name.split('-').find_map(Version::parse)
}

#[cfg(test)]
mod tests;
