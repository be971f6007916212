//! Sends the same requests to Muster and to a real kube-apiserver, and compares the responses.

use std::process::Command;

use muster_tests::{Instance, KubeApiserver, Outcome, Role, skip};

use crate::kubernetes::{programs, script};

#[test]
#[ignore = "long: a comparison with a real kube-apiserver"]
fn kubectl_and_the_python_client_are_answered_as_by_a_kube_apiserver() {
    let mut kubernetes = match KubeApiserver::start() {
        Ok(started) => started,
        Err(reason) => return skip!(Package, "{reason}"),
    };
    let Some(programs) = programs() else { return };
    // The kube-apiserver runs no jobs or pods, so Muster gets no agent either.
    let mut instance = Instance::new();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    let config = instance.data().join("kubeconfig");
    let printed = instance.muster(&["kubeconfig"]).ok().stdout;
    std::fs::write(&config, printed).expect("the data directory is writable");
    let kubectl = programs.join("kubectl");
    let done = Command::new(programs.join("python"))
        .arg(script("beside_kubernetes.py"))
        .arg(&kubectl)
        .args([kubernetes.config(&kubectl), config, script("beside_kubernetes.txt")])
        .output();
    let done = Outcome::of(done.expect("python is installed"));
    assert_eq!(done.code, 0, "{}{}", done.stdout, done.stderr);
}
