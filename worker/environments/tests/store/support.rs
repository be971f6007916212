//! Stores in temporary folders, specs, and this test program as a second process.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::OnceLock;

use muster_environments::{
    BuildContext, Environment, EnvironmentSpec, EnvironmentStore, Error, Machine, Progress,
    Requirement,
};
use muster_tests::skip;

/// The variable that tells a child process what to build: `ROOT PACKAGES`.
const BUILD_REQUEST_VARIABLE: &str = "MUSTER_TEST_ORDER";

/// A store in a temporary directory.
pub(crate) struct TestStore {
    folder: tempfile::TempDir,
    pub(crate) store: EnvironmentStore,
}

impl TestStore {
    /// Creates a store with this machine's variables and the given ones. Returns `None` and skips
    /// the test if there is no package index.
    pub(crate) fn with(variables: &[(&str, &str)]) -> Option<Self> {
        let uv = uv()?;
        let mut all = this_machine();
        all.insert("MUSTER_UV".into(), uv.into());
        all.extend(variables.iter().map(|(k, v)| ((*k).into(), (*v).into())));
        Some(Self::on(Machine::from_variables(all)))
    }

    pub(crate) fn new() -> Option<Self> {
        Self::with(&[])
    }

    pub(crate) fn on(machine: Machine) -> Self {
        let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary folder");
        let store = EnvironmentStore::open_on(folder.path(), machine).expect("a store");
        Self { folder, store }
    }

    pub(crate) fn root(&self) -> &Path {
        self.folder.path()
    }

    pub(crate) fn ensure(&self, packages: &str) -> Result<Environment, Error> {
        self.store.ensure(&spec(packages), &BuildContext::default(), &mut |_| {})
    }

    /// Builds an environment and collects the progress reports.
    pub(crate) fn ensure_with_reports(
        &self,
        packages: &str,
    ) -> (Result<Environment, Error>, Vec<Progress>) {
        let mut reports = Vec::new();
        let context = BuildContext::default();
        let result =
            self.store.ensure(&spec(packages), &context, &mut |progress| reports.push(progress));
        (result, reports)
    }

    /// Another process that ensures the same packages in the same store.
    pub(crate) fn process(&self, packages: &str) -> OtherProcess {
        let build_request = format!("{} {packages}", self.root().display());
        let mut child = Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "processes::a_process_builds_what_it_is_told_to"])
            .args(["--include-ignored", "--nocapture"])
            .envs(this_machine())
            .env("MUSTER_UV", uv().expect("a site has uv"))
            .env(BUILD_REQUEST_VARIABLE, build_request)
            .stdout(Stdio::piped())
            .spawn()
            .expect("this program runs");
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        OtherProcess { child, output }
    }
}

/// Returns the store and packages that the parent process asked this one to build.
pub(crate) fn build_request() -> Option<(PathBuf, String)> {
    let build_request = std::env::var(BUILD_REQUEST_VARIABLE).ok()?;
    let (root, packages) = build_request.split_once(' ').expect("a root and packages");
    Some((root.into(), packages.to_owned()))
}

/// A child process that builds an environment. It prints a line for each phase, and `READY` or
/// `FAILED` at the end.
pub(crate) struct OtherProcess {
    pub(crate) child: Child,
    output: BufReader<ChildStdout>,
}

impl OtherProcess {
    /// The next line that the program itself printed; `None` when it has ended.
    pub(crate) fn line(&mut self) -> Option<String> {
        loop {
            let mut line = String::new();
            if self.output.read_line(&mut line).expect("a pipe") == 0 {
                return None;
            }
            // The test harness prints around it.
            if let Some((_, ours)) = line.trim_end().split_once("MUSTER ") {
                return Some(ours.to_owned());
            }
        }
    }

    /// Reads the remaining lines and waits for the process to exit.
    pub(crate) fn finish(mut self) -> Vec<String> {
        let lines: Vec<String> = std::iter::from_fn(|| self.line()).collect();
        self.child.wait().expect("our child");
        lines
    }

    /// Kills it as `kill -9` does: this process alone, none of its children.
    pub(crate) fn kill(&mut self) {
        self.child.kill().expect("our child");
        self.child.wait().expect("our child");
    }
}

pub(crate) fn spec(packages: &str) -> EnvironmentSpec {
    EnvironmentSpec {
        packages: Requirement::parse_list(packages, None).expect("good packages"),
        ..EnvironmentSpec::default()
    }
}

/// How many files lie in a folder and below, and how many bytes they have.
pub(crate) fn files_below(folder: &Path) -> (usize, u64) {
    let mut sum = (0, 0);
    for entry in std::fs::read_dir(folder).expect("a folder").flatten() {
        let metadata = entry.metadata().expect("a file");
        if metadata.is_dir() {
            let below = files_below(&entry.path());
            sum = (sum.0 + below.0, sum.1 + below.1);
        } else {
            sum = (sum.0 + 1, sum.1 + metadata.len());
        }
    }
    sum
}

/// Runs the environment's Python.
pub(crate) fn python(environment: &Path, script: &str) -> String {
    let output = Command::new(environment.join("bin/python"))
        .args(["-B", "-c", script])
        .output()
        .expect("the environment has a Python");
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// The variables of this process, with uv's cache where it does not mix with the user's.
pub(crate) fn this_machine() -> BTreeMap<OsString, OsString> {
    let mut variables: BTreeMap<OsString, OsString> = std::env::vars_os().collect();
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("uv-cache");
    variables.insert("UV_CACHE_DIR".into(), cache.into());
    variables.insert("UV_PYTHON_DOWNLOADS".into(), "never".into());
    for other in ["MUSTER_UV", "UV_TORCH_BACKEND"] {
        variables.remove(&OsString::from(other));
    }
    variables
}

/// A uv: the machine's, or one that the store fetched, kept from one run of the tests to the next.
/// `None` without a package index.
pub(crate) fn uv() -> Option<PathBuf> {
    static UV: OnceLock<Option<PathBuf>> = OnceLock::new();
    let uv = UV.get_or_init(|| {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let mut installed = std::env::split_paths(&path).map(|folder| folder.join("uv"));
        let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join("store-with-uv");
        let mut variables = this_machine();
        let is_usable = |uv: &PathBuf| !uv.exists() || runs_without_variables(uv);
        let folders = std::env::split_paths(&path).filter(|folder| is_usable(&folder.join("uv")));
        variables.insert("PATH".into(), std::env::join_paths(folders).expect("a path"));
        let machine = Machine::from_variables(variables);
        let store = EnvironmentStore::open_on(&root, machine).expect("a store");
        // Building an environment checks that the index is reachable, and fetches uv if necessary.
        let built = store.ensure(&spec("iniconfig"), &BuildContext::default(), &mut |_| {});
        match built {
            Ok(_) => {
                let installed = installed.find(|uv| runs_without_variables(uv));
                Some(installed.unwrap_or_else(|| root.join(".tools/uv")))
            }
            Err(Error::NoNetwork { .. }) => None,
            Err(error) => panic!("{error}"),
        }
    });
    if uv.is_none() {
        skip!(Package, "the package index cannot be reached from here");
    }
    uv.clone()
}

/// Some tests run uv without the machine's variables, which the shim of a version manager needs.
fn runs_without_variables(uv: &Path) -> bool {
    let version = Command::new(uv).arg("--version").env_clear().env("PATH", "").output();
    version.is_ok_and(|output| output.status.success())
}
