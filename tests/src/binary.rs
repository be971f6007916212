//! The binaries under test.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use serde_json::Value;

use crate::cache::download_cache;

/// How the variables begin with which a developer's shell would change the results of tests.
/// Proxies, certificates and the settings of package indexes stay, because downloads need them.
const USER_SETTINGS: &str = "MUSTER_ KUBECONFIG VIRTUAL_ENV CONDA_PREFIX CONDA_DEFAULT_ENV \
    UV_PROJECT PYTHONPATH PYTHONWARNINGS PYTHONOPTIMIZE CUDA_VISIBLE_DEVICES HIP_VISIBLE_DEVICES \
    ROCR_VISIBLE_DEVICES NCCL_ GLOO_ OMP_NUM_THREADS MKL_NUM_THREADS OTEL_ NB_PREFIX JPY_ NO_COLOR \
    FORCE_COLOR CLICOLOR";

/// Returns the path of the `muster` binary under test: `MUSTER_TEST_BINARY`, or this checkout's,
/// which is built on first use, in release mode if the caller is.
pub fn muster_binary() -> &'static PathBuf {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(named) = named_binary() {
            return named;
        }
        let [muster] = build(["muster"]);
        muster
    })
}

/// Returns the path of an example that cargo has built in the profile of the running test.
///
/// # Panics
/// If it has not been built.
pub fn example_binary(name: &str) -> PathBuf {
    let own = std::env::current_exe().expect("a path");
    let mut candidates = own.ancestors().map(|folder| folder.join("examples").join(name));
    candidates.find(|path| path.is_file()).expect("cargo has built the example")
}

/// Writes a script that can be started at once, such as a wrapper of the binary.
pub fn write_executable(path: &Path, script: &str) {
    // Another process writes it: it could not be executed if this one forked while holding it open.
    let mut write = Command::new("sh");
    write.args(["-c", "echo \"$0\" >$1; chmod +x $1", script]).arg(path);
    assert!(write.status().expect("a shell").success());
}

fn named_binary() -> Option<PathBuf> {
    let path = PathBuf::from(std::env::var_os("MUSTER_TEST_BINARY")?);
    assert!(
        path.is_absolute() && path.is_file(),
        "MUSTER_TEST_BINARY must be the absolute path of a muster binary, but is {path:?}"
    );
    Some(path)
}

/// Returns the binary of the last release, which `cargo xtask verify --all` builds, or records a
/// skip.
pub fn released_binary() -> Option<PathBuf> {
    let binary = std::env::var_os("MUSTER_RELEASED").map(PathBuf::from);
    if binary.is_none() {
        crate::skip!(Machine, "MUSTER_RELEASED names no binary of an earlier version");
    }
    binary
}

/// The programs in the image of the Kubernetes operator.
#[derive(Debug)]
pub struct OperatorBinaries {
    /// The path of `muster-operator`.
    pub operator: PathBuf,
    /// The path of `muster-sidecar`.
    pub sidecar: PathBuf,
}

/// Like [`muster_binary`], for the Kubernetes operator. If `MUSTER_TEST_BINARY` is set, its
/// programs are expected in the same directory.
pub fn operator_binaries() -> &'static OperatorBinaries {
    static BINARIES: OnceLock<OperatorBinaries> = OnceLock::new();
    BINARIES.get_or_init(|| {
        let names = ["muster-operator", "muster-sidecar"];
        let [operator, sidecar] = match named_binary() {
            Some(muster) => names.map(|name| muster.with_file_name(name)),
            None => build(names),
        };
        OperatorBinaries { operator, sidecar }
    })
}

/// Builds the operator of this checkout, whichever program is tested, and returns its path.
pub fn own_operator() -> PathBuf {
    let [operator] = build(["muster-operator"]);
    operator
}

/// Builds binaries that are named like their packages, and returns their paths.
fn build<const N: usize>(names: [&str; N]) -> [PathBuf; N] {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut build = Command::new(cargo);
    build.args(["build", "--quiet", "--message-format", "json-render-diagnostics"]);
    if cfg!(debug_assertions) {
        // The selected packages decide the features of dependencies. With the default members, as
        // for `cargo run` and `cargo test`, nothing is compiled twice.
        build.args(names.map(|name| format!("--bin={name}")));
    } else {
        build.arg("--release").args(names.map(|name| format!("--package={name}")));
    }

    // The variables that cargo sets for a test would reach build scripts, and ring's reruns
    // when they change. That would rebuild almost everything for each crate with tests, and
    // again for each manual build.
    for (name, _) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            build.env_remove(&*name);
        }
    }

    let built = build
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .stderr(Stdio::inherit())
        .output()
        .expect("cargo runs");
    assert!(built.status.success(), "{names:?} do not build");

    let text = String::from_utf8(built.stdout).expect("cargo prints UTF-8");
    names.map(|name| {
        let messages = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let executables = messages.filter(|message| message["target"]["name"] == name);
        let mut paths =
            executables.filter_map(|message| Some(message["executable"].as_str()?.into()));
        paths.next_back().expect("cargo names the binary that it built")
    })
}

/// The exit code and output of a finished command.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code, or -1 if a signal ended the command.
    pub code: i32,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl Outcome {
    /// Converts the output of a finished process.
    pub fn of(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Fails the test unless the command succeeded.
    #[track_caller]
    pub fn ok(self) -> Self {
        assert_eq!(self.code, 0, "the command failed: {self:#?}");
        self
    }

    /// Parses the standard output as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:#?}"))
    }
}

/// Returns a `muster` command that is isolated from any Muster installation on this machine.
pub fn muster() -> Command {
    command_of(muster_binary())
}

/// Like [`muster`], but runs the given binary.
pub(crate) fn command_of(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    remove_user_settings(&mut command);
    // Tests must not access any network service except the package index.
    command.env("UV_PYTHON_DOWNLOADS", "never").envs([download_cache()]);
    // The default budget depends on the file system, and on a small one each test would evict the
    // environments of the others.
    command.env("MUSTER_DISK_BUDGET", "1TB");
    // Most tests submit the jobs of several users to nodes that do not isolate them.
    command.env("MUSTER_ALLOW_OTHER_USERS", "true");
    // Ignore any container engine that is installed on this machine.
    command.env("MUSTER_RUNTIME", "process").stdin(Stdio::null());
    command
}

/// Keeps a command, and any `muster` that it starts, from inheriting the developer's settings.
pub fn remove_user_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let is_setting = USER_SETTINGS.split(' ').any(|prefix| text.starts_with(prefix));
        if is_setting && !text.starts_with("MUSTER_TEST_") {
            command.env_remove(&name);
        }
    }
}
