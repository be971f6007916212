//! A real Kubernetes cluster of one node, whose pods run.
//!
//! The cluster has its own namespaces and no route out, so several can run at once. It needs root,
//! and it is no security boundary: a privileged pod is root on this machine.

mod api;
mod components;
mod containerd;
mod control_groups;
mod faults;
mod images;
mod muster_chart;
mod operator;
mod sandbox;

use std::ffi::OsStr;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

pub use api::Response;
pub use faults::{Fault, FaultProxy, Request};
pub use images::Image;
pub use muster_chart::muster_chart;
pub use operator::{OPERATOR_NAMESPACE, chart};
pub use sandbox::Process;

use crate::binary::Outcome;
use crate::conda::conda_programs;
use crate::kube_apiserver::{Credentials, create_credentials};
use crate::{has_programs, skip};
use sandbox::Sandbox;

/// The packages of conda-forge that a cluster is made of.
const CONDA_PACKAGES: [&str; 5] =
    ["kubernetes-server=1.34", "kubernetes-client=1.34", "kubernetes-helm", "etcd", "coredns"];
/// The programs that come from the distribution's packages.
const SYSTEM_PROGRAMS: [&str; 9] =
    ["containerd", "ctr", "runc", "ip", "iptables", "nsenter", "unshare", "openssl", "busybox"];
/// How much of a log a failed test prints.
const REPORTED_LOG_LINES: usize = 60;

/// Returns the directory with Kubernetes' programs, etcd and Helm, which it installs on first use.
///
/// # Errors
/// Fails if they cannot be installed.
pub fn kubernetes_programs() -> Result<PathBuf, String> {
    conda_programs("kubernetes", &CONDA_PACKAGES)
}

/// A running cluster. Dropping it ends all its processes.
#[derive(Debug)]
pub struct Kubernetes {
    // The sandbox comes first, because the processes end with it.
    sandbox: Sandbox,
    components: Vec<Process>,
    kubelet: Option<Process>,
    programs: PathBuf,
    features: &'static [&'static str],
    token: String,
    directory: TempDir,
}

impl Kubernetes {
    /// The name of the node that runs pods.
    pub const NODE: &str = "node";
    /// The address of the API server in the cluster's network.
    pub const SERVER: &str = "10.200.0.1:6443";
    /// The label and the taint of the nodes that [`Kubernetes::add_simulated_nodes`] adds.
    pub const SIMULATED: &str = "simulated";

    /// Starts a cluster and waits until it can run pods. Records a skip and returns `None` if this
    /// machine cannot run one.
    pub fn start() -> Option<Self> {
        Self::start_with_features(&[])
    }

    /// Like [`Kubernetes::start`], with these feature gates of the API server and the kubelet on.
    pub fn start_with_features(features: &'static [&'static str]) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            skip!(Machine, "a Kubernetes cluster needs root");
            return None;
        }
        if !has_programs(&SYSTEM_PROGRAMS) {
            return None;
        }
        if !Path::new(containerd::CNI_PLUGINS).join("bridge").exists() {
            skip!(Package, "containernetworking-plugins is not installed");
            return None;
        }
        let programs = kubernetes_programs().map_err(|reason| skip!(Package, "{reason}")).ok()?;
        let sandbox = Sandbox::new(Self::NODE)
            .map_err(|reason| skip!(Machine, "no namespaces can be made here ({reason})"))
            .ok()?;
        // It holds the administrator's token.
        let private = fs::Permissions::from_mode(0o700);
        let directory =
            tempfile::Builder::new().prefix("muster-kubernetes-").permissions(private).tempdir();
        let directory = directory.expect("a temporary directory");
        let Credentials { token, flags } =
            create_credentials(directory.path()).expect("openssl is installed");
        let mut cluster = Self {
            sandbox,
            components: Vec::new(),
            kubelet: None,
            programs,
            features,
            token,
            directory,
        };
        cluster.start_components(&flags);
        Some(cluster)
    }

    /// Returns the directory with the cluster's configuration and logs. Tests may add files.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path().join("kubeconfig")
    }

    /// Returns the administrator's bearer token.
    pub fn token(&self) -> &str {
        &self.token
    }

    /// Returns the file with the API server's certificate and its CA.
    pub fn certificates(&self) -> PathBuf {
        self.path().join("certificates/apiserver.crt")
    }

    /// Builds a command that runs in the cluster's network, with the administrator's kubeconfig.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.sandbox.network_command(program);
        command.env("KUBECONFIG", self.kubeconfig()).env("HOME", self.path());
        command
    }

    /// Calls `work` on a thread in the cluster's network. Its sockets and threads stay there.
    pub fn in_network<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.sandbox.in_network(work)
    }

    /// Runs kubectl.
    pub fn kubectl(&self, arguments: &[&str]) -> Outcome {
        self.kubectl_with_input(arguments, "")
    }

    /// Runs kubectl with `input` as its standard input.
    pub fn kubectl_with_input(&self, arguments: &[&str], input: &str) -> Outcome {
        let mut file = tempfile::NamedTempFile::new_in(self.path()).expect("a temporary file");
        file.write_all(input.as_bytes()).expect("the file system is writable");
        let mut kubectl = self.command(self.programs.join("kubectl"));
        kubectl.args(arguments).stdin(Stdio::from(file.reopen().expect("the file exists")));
        Outcome::of(kubectl.output().expect("kubectl is installed"))
    }

    /// Runs `kubectl apply` with a manifest.
    pub fn apply(&self, manifest: &Value) -> Outcome {
        self.kubectl_with_input(&["apply", "--filename=-"], &manifest.to_string())
    }

    /// Runs Helm.
    pub fn helm(&self, arguments: &[&str]) -> Outcome {
        let mut helm = self.command(self.programs.join("helm"));
        Outcome::of(helm.args(arguments).output().expect("helm is installed"))
    }

    /// Creates a namespace, and waits until it accepts pods.
    pub fn create_namespace(&self, name: &str) {
        self.post("/api/v1/namespaces", &json!({"metadata": {"name": name}})).ok();
        self.wait_for_namespace(name);
    }

    /// Adds nodes without a kubelet, named `simulated-0` and so on, with room for 250 pods each.
    /// The scheduler binds pods to them that tolerate [`Kubernetes::SIMULATED`], but nothing runs:
    /// the caller writes the status of such pods, and completes their deletion.
    pub fn add_simulated_nodes(&self, count: usize) {
        for index in 0..count {
            let node = json!({
                "metadata": {"name": format!("simulated-{index}"), "labels": {Self::SIMULATED: "true"}},
                "spec": {"taints": [{"key": Self::SIMULATED, "effect": "NoSchedule"}]},
                "status": {
                    "capacity": {"cpu": "128", "memory": "1Ti", "pods": "250", "nvidia.com/gpu": "8"},
                    "conditions": [{"type": "Ready", "status": "True"}],
                },
            });
            self.post("/api/v1/nodes", &node).ok();
        }
    }

    /// Prints what explains most failures: components that have exited, the state of pods and jobs,
    /// warnings and logs.
    fn report(&mut self) {
        for exit in self.component_exits() {
            eprintln!("{exit}");
        }

        let tail = format!("--tail={REPORTED_LOG_LINES}");
        let operator = ["logs", "-n", OPERATOR_NAMESPACE, "deployment/muster-operator", &tail];
        let warnings = ["get", "events", "--all-namespaces", "--field-selector=type=Warning"];
        let pods = ["get", "pods", "--all-namespaces", "--output=wide"];
        let ranks = ["logs", "--selector=!none", "--all-containers", "--prefix", "--ignore-errors"];
        // The pods of a large gang would bury the failure.
        let has_few_pods = !self.get("/api/v1/pods?limit=50").body.contains("\"continue\"");
        let commands = [&operator[..], &warnings, &ranks, &pods];
        for arguments in commands.into_iter().take(if has_few_pods { 4 } else { 1 }) {
            let outcome = self.kubectl(&[&["--request-timeout=10s"], arguments].concat());
            eprintln!("kubectl {}\n{}{}", arguments.join(" "), outcome.stdout, outcome.stderr);
        }
    }

    fn write(&self, name: &str, contents: &str) -> String {
        let path = self.file(name);
        fs::write(&path, contents).expect("the file system is writable");
        path
    }

    /// Returns the path of a file in the cluster's directory, as an argument for a command.
    fn file(&self, name: &str) -> String {
        self.path().join(name).to_string_lossy().into_owned()
    }
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.report();
        }
    }
}
