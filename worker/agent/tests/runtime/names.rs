//! The replicas of a gang find each other by name, and the machine's hosts file is left alone.

use std::fs;

use muster_model::{LaunchSpec, Naming, Peer, RoleNaming, Volume, VolumeMount, VolumeSource};
use muster_tests::skip;

use crate::lab::Lab;
use crate::replica::{opening, replica, script};
use crate::traces;

/// The same replica as a coordinator sends it: with the names of its gang.
pub(crate) fn named(mut spec: LaunchSpec) -> LaunchSpec {
    let role = spec.role.name.clone();
    spec.naming = vec![RoleNaming { role, naming: Naming::RoleAndIndex }];
    spec
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_found_by_name_in_all_containers() {
    if !traces::is_root() {
        skip!(Machine, "names of replicas (needs root)");
        return;
    }
    let lab = Lab::new();
    let mut node = lab.open().await;
    let machine = fs::read("/etc/hosts").unwrap();
    let look =
        "getent hosts test-worker-0 test-worker-1.test.default.svc localhost | awk '{print $1}'";
    let gate = lab.path("gate");
    let main = format!("while [ ! -e {} ]; do sleep 0.01; done; {look}", gate.display());
    let mut spec = named(replica(&lab.job, script("main", &main)));
    let mut side = script("side", &format!("{look}; echo > {}; sleep 1000", gate.display()));
    side.mounts = vec![VolumeMount {
        volume: "v".into(),
        path: "/etc/of-the-job".into(),
        sub_path: String::new(),
        read_only: false,
        expands: false,
    }];
    spec.role.pod.containers.push(side);
    let source = VolumeSource::EmptyDir { memory: false, size_limit: None };
    spec.role.pod.volumes = vec![Volume { name: "v".into(), source }];
    node.runtime.prepare(spec.clone());
    node.ready(&spec).await;
    let mut context = opening(&spec);
    let peer = |address: &str| Peer { address: address.into(), port: None };
    context.peers = vec![vec![peer("10.1.2.3"), peer("10.1.2.4")]];
    node.runtime.start(spec.id, spec.fence, context);
    assert!(node.exit(&spec).await.status.is_success());
    let output = node.output(&spec).await;
    for address in ["10.1.2.3\n", "10.1.2.4\n"] {
        assert_eq!(output.matches(address).count(), 2, "{output}");
    }
    assert_eq!(output.lines().count(), 6, "{output}");
    assert_eq!(fs::read("/etc/hosts").unwrap(), machine);
    node.finish(&lab).await;
}
