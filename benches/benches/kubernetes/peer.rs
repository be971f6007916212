//! Starts the kube-apiserver that Muster is compared with.
//!
//! It and its etcd have their default settings, so etcd syncs its log as Muster does. The client is
//! in the group `system:masters`, which is exempt from the limits of API Priority and Fairness.
//! No admission webhook and no controller runs, which spares the server work that it has in a
//! cluster with Kubeflow.

use std::path::{Path, PathBuf};
use std::process::Command;

use muster_benches::{Peer, is_measurement, version};
use muster_tests::{KubeApiserver, Outcome, kubernetes_programs, own_operator};

/// The training operator's CustomResourceDefinitions, relative to `MUSTER_CORPUS`.
const UPSTREAM_DEFINITIONS: &str = "crds/training-operator-1.9.3.yaml.xz";

/// Starts a kube-apiserver. Returns `None` in a test run, or if it cannot be installed.
pub(crate) fn start() -> Option<KubeApiserver> {
    if !is_measurement() {
        return None;
    }
    let mut server = match KubeApiserver::start() {
        Ok(server) => server,
        Err(reason) => {
            Peer::Absent(format!("kube-apiserver cannot be started: {reason}")).print();
            return None;
        }
    };

    // This waits until the namespace `default` exists.
    server.config(&program("kubectl"));
    for name in ["kube-apiserver", "etcd"] {
        let path = program(name);
        let version = version(&path.to_string_lossy(), "--version");
        Peer::Present(version.expect("it prints its version")).print();
    }
    Some(server)
}

/// Installs the CustomResourceDefinitions of jobs, and waits until PyTorchJobs are served.
pub(crate) fn install_definitions(server: &mut KubeApiserver) {
    let kubectl = program("kubectl");
    let config = server.config(&kubectl);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let manifests = directory.path().join("definitions");
    std::fs::write(&manifests, definitions()).expect("the file system is writable");

    let run = |arguments: &[&str]| {
        let mut command = Command::new(&kubectl);
        command.arg("--kubeconfig").arg(&config);
        command.arg("--cache-dir").arg(directory.path().join("cache"));
        output_of(command.args(arguments));
    };
    run(&["create", "--filename", &manifests.to_string_lossy()]);
    run(&["wait", "--for=condition=Established", "crd/pytorchjobs.kubeflow.org"]);
}

/// Returns upstream's definitions if `MUSTER_CORPUS` is set, and otherwise those of Muster's
/// operator. Both have a structural schema that includes the pod templates.
fn definitions() -> String {
    if let Some(corpus) = std::env::var_os("MUSTER_CORPUS") {
        let path = Path::new(&corpus).join(UPSTREAM_DEFINITIONS);
        println!("CRDs: upstream's, from {}", path.display());
        return output_of(Command::new("xz").arg("-dc").arg(path));
    }
    println!("CRDs: those of `muster-operator crds`, because MUSTER_CORPUS is not set");
    output_of(Command::new(own_operator()).arg("crds"))
}

fn program(name: &str) -> PathBuf {
    kubernetes_programs().expect("the server was started from them").join(name)
}

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    Outcome::of(output).ok().stdout
}
