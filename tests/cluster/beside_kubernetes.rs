//! The same requests to Muster and to a real kube-apiserver, and whether they answer alike.

use std::process::Command;

use muster_tests::{KubeApiserver, Outcome, Place, Role, skip};

use crate::kubernetes::{programs, script};

#[test]
fn kubectl_and_the_python_client_are_answered_as_by_a_kube_apiserver() {
    let mut kubernetes = match KubeApiserver::start() {
        Ok(started) => started,
        Err(why) => return skip!(LongRun, "{why}"),
    };
    let Some(programs) = programs() else { return };
    // Nothing runs jobs or pods there, so nothing does here.
    let mut place = Place::new();
    place.start(Role::Coordinator);
    place.wait_until_ready();
    let config = place.data().join("kubeconfig");
    let printed = place.muster(&["kubeconfig"]).ok().stdout;
    std::fs::write(&config, printed).expect("the data directory is ours");
    let kubectl = programs.join("kubectl");
    let done = Command::new(programs.join("python"))
        .arg(script("beside_kubernetes.py"))
        .arg(&kubectl)
        .args([kubernetes.config(&kubectl), config, script("beside_kubernetes.txt")])
        .output();
    let done = Outcome::of(done.expect("python is installed"));
    assert_eq!(done.code, 0, "{}{}", done.stdout, done.stderr);
}
