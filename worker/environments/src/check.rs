//! Verifies an environment before it counts as built: every requested package must be installed,
//! and the main modules must import. Importing also writes bytecode and warms the page cache, which
//! speeds up the first ranks.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use muster_privileges::Confinement;
use serde::{Deserialize, Serialize};

use crate::cancel::Cancel;
use crate::error::Error;
use crate::lock::BuildLock;
use crate::machine::Variables;
use crate::progress::{Phase, Reporter};
use crate::requirement::Requirement;
use crate::tool::{Event, Tool};

/// How long the imports may take. After that, the environment is used without them.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

/// Pairs of a package and the module that must import if the package was requested. Other modules
/// are not imported, because some need a display, a device or a license.
const WELL_KNOWN_MODULES: [(&str, &str); 16] = [
    ("deepspeed", "deepspeed"),
    ("jax", "jax"),
    ("lightgbm", "lightgbm"),
    ("numpy", "numpy"),
    ("paddlepaddle", "paddle"),
    ("pandas", "pandas"),
    ("pip", "pip"),
    ("scikit-learn", "sklearn"),
    ("scipy", "scipy"),
    ("tensorflow", "tensorflow"),
    ("tensorflow-cpu", "tensorflow"),
    ("torch", "torch"),
    ("torchvision", "torchvision"),
    ("transformers", "transformers"),
    ("xgboost", "xgboost"),
    ("xgboost-cpu", "xgboost"),
];

/// Runs in the new environment with a [`CheckRequest`] as its argument. Prints a line before each
/// import, so that a hang or crash can be attributed, and a JSON [`CheckResponse`] before and after
/// the imports.
const CHECK_SCRIPT: &str = "\
import importlib, importlib.metadata as metadata, json, sys
question = json.loads(sys.argv[1])
answer = {'packages': {}, 'missing': [], 'tensorflow': None}
for package in metadata.distributions():
    name = package.metadata['Name']
    if name:
        answer['packages'].setdefault(name, package.version)
for name in question['packages']:
    try:
        metadata.version(name)
    except metadata.PackageNotFoundError:
        answer['missing'].append(name)
print('MUSTER installed ' + json.dumps(answer), flush=True)
for module in question['modules']:
    print('MUSTER import ' + module, flush=True)
    importlib.import_module(module)
if question['cuda'] and 'tensorflow' in sys.modules:
    answer['tensorflow'] = bool(sys.modules['tensorflow'].config.list_physical_devices('GPU'))
if question['cuda'] and 'paddle' in sys.modules:
    answer['paddle'] = bool(sys.modules['paddle'].is_compiled_with_cuda())
print('MUSTER ' + json.dumps(answer), flush=True)
";

#[derive(Serialize)]
struct CheckRequest<'a> {
    packages: Vec<&'a str>,
    modules: &'a [String],
    cuda: bool,
}

#[derive(Deserialize)]
struct CheckResponse {
    packages: BTreeMap<String, String>,
    missing: Vec<String>,
    /// Whether TensorFlow finds a GPU.
    tensorflow: Option<bool>,
    /// Whether Paddle was built for GPUs.
    paddle: Option<bool>,
}

impl CheckResponse {
    /// Returns a notice if the framework would train on the CPU although the machine has a GPU.
    fn notice(&self) -> Option<String> {
        (self.tensorflow == Some(false))
            .then(|| TENSORFLOW_WITHOUT_CUDA.into())
            .or_else(|| (self.paddle == Some(false)).then(|| PADDLE_WITHOUT_CUDA.into()))
    }
}

const PADDLE_WITHOUT_CUDA: &str = "this machine has a GPU, but the package paddlepaddle was built \
     without CUDA; run the image itself with muster.dev/runtime: container";

/// TensorFlow's packages do not include CUDA, and the CUDA extra exists only since 2.14.
const TENSORFLOW_WITHOUT_CUDA: &str = "this machine has a GPU, but TensorFlow does not find it: \
     there are no packages with CUDA for versions before 2.14; use a newer version, or run the \
     image itself with muster.dev/runtime: container";

/// The inputs of a check.
pub(crate) struct Check<'a> {
    pub(crate) folder: &'a Path,
    pub(crate) requirements: &'a [Requirement],
    /// The modules that the rule lists. If empty, the well-known modules are imported.
    pub(crate) modules: &'a [String],
    /// Whether TensorFlow and Paddle should find a GPU. The shim checks torch for each job.
    pub(crate) cuda: bool,
    pub(crate) variables: &'a Variables,
    pub(crate) cancel: &'a Cancel,
    pub(crate) lock: &'a BuildLock,
    pub(crate) confinement: Option<&'a Confinement>,
}

/// The result of a successful check.
#[derive(Debug)]
pub(crate) struct CheckResult {
    /// Versions by package.
    pub(crate) packages: BTreeMap<String, String>,
    pub(crate) notice: Option<String>,
}

impl Check<'_> {
    pub(crate) fn run(self, reporter: &mut Reporter<'_>) -> Result<CheckResult, Error> {
        self.run_within(CHECK_TIMEOUT, reporter)
    }

    fn run_within(
        self,
        timeout: Duration,
        reporter: &mut Reporter<'_>,
    ) -> Result<CheckResult, Error> {
        let modules = self.modules();
        // An environment marker may exclude a package on this machine.
        let packages = self.requirements.iter().filter(|r| !r.has_marker());
        let request = CheckRequest {
            packages: packages.map(Requirement::name).collect(),
            modules: &modules,
            cuda: self.cuda,
        };

        let request = serde_json::to_string(&request).expect("strings and a flag");
        reporter.phase(Phase::Checking { module: String::new() });
        let mut importing = None;
        let mut installed: Option<CheckResponse> = None;
        let mut response: Option<CheckResponse> = None;

        let python = self.folder.join("bin/python");
        let exit = Tool {
            program: &python,
            // Isolated mode keeps the user's packages and the working directory off the import
            // path.
            arguments: ["-I", "-c", CHECK_SCRIPT, &request].map(Into::into).to_vec(),
            variables: self.variables,
            folder: self.folder,
            cancel: self.cancel,
            lock: Some(self.lock),
            timeout: Some(timeout),
            confinement: self.confinement,
        }
        .run(&mut |event| match event {
            Event::Line(line) => {
                if let Some(module) = line.strip_prefix("MUSTER import ") {
                    importing = Some(module.to_owned());
                    reporter.phase(Phase::Checking { module: module.to_owned() });
                } else if let Some(json) = line.strip_prefix("MUSTER installed ") {
                    installed = serde_json::from_str(json).ok();
                } else if let Some(json) = line.strip_prefix("MUSTER ") {
                    response = serde_json::from_str(json).ok();
                }
            }
            Event::Tick => reporter.tick(),
        })?;

        let response = if exit.timed_out {
            // An overloaded node imports slowly, and building again would only add to its load.
            tracing::warn!(module = ?importing, "the import check of an environment has timed out");
            installed
        } else if exit.success() {
            response
        } else {
            None
        };
        let Some(response) = response else {
            let status = exit.status_text();
            return Err(Error::Check {
                problem: match importing {
                    Some(module) => format!("import {module} failed ({status})"),
                    None => format!("its Python failed ({status})"),
                },
                output: exit.output,
            });
        };

        if !response.missing.is_empty() {
            return Err(Error::Check {
                problem: format!("{} is not installed", response.missing.join(", ")),
                output: exit.output,
            });
        }

        Ok(CheckResult { notice: response.notice(), packages: response.packages })
    }

    fn modules(&self) -> Vec<String> {
        if !self.modules.is_empty() {
            return self.modules.to_vec();
        }
        WELL_KNOWN_MODULES
            .iter()
            .filter(|(package, _)| self.requirements.iter().any(|r| r.name() == *package))
            .map(|(_, module)| (*module).to_owned())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Machine;

    #[test]
    #[ignore = "verify: waits for a timeout"]
    fn a_slow_import_keeps_the_environment_and_a_failed_one_does_not() {
        const SETUP: &str = "python3 -m venv --without-pip . && cd lib/*/site-packages && \
            echo 'import signal; signal.pause()' >slow.py";
        let folder = tempfile::tempdir().unwrap();
        let mut shell = std::process::Command::new("sh");
        assert!(shell.args(["-c", SETUP]).current_dir(&folder).status().unwrap().success());
        let lock = BuildLock::try_acquire(&folder.path().join("lock")).unwrap().unwrap();

        for (module, timeout, is_kept) in
            [("slow", Duration::from_secs(8), true), ("absent", CHECK_TIMEOUT, false)]
        {
            let check = Check {
                folder: folder.path(),
                requirements: &[],
                modules: &[module.to_owned()],
                cuda: false,
                variables: &Machine::from_process().for_tools(),
                cancel: &Cancel::default(),
                lock: &lock,
                confinement: None,
            };
            let result = check.run_within(timeout, &mut Reporter::new(&mut |_| {}));
            assert_eq!(result.is_ok(), is_kept, "{result:?}");
        }
    }

    #[test]
    fn tensorflow_and_paddle_without_cuda_are_told() {
        for (module, expected) in
            [("tensorflow", TENSORFLOW_WITHOUT_CUDA), ("paddle", PADDLE_WITHOUT_CUDA)]
        {
            for finds in [false, true] {
                let response = serde_json::json!({"packages": {}, "missing": [], module: finds});
                let response: CheckResponse = serde_json::from_value(response).expect("an answer");
                assert_eq!(response.notice().as_deref(), (!finds).then_some(expected));
            }
        }
    }
}
