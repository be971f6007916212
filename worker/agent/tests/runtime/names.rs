//! The replicas of a gang find each other by name, and the machine's hosts file is left alone.

use std::fs;

use muster_model::{LaunchSpec, Naming, Peer, RoleNaming, Volume, VolumeMount, VolumeSource};
use muster_tests::skip;

use crate::lab::Lab;
use crate::replica::{generation_context, replica, script};
use crate::traces;

/// Adds the gang's naming scheme to the replica, as a coordinator does.
pub(crate) fn with_naming(mut spec: LaunchSpec) -> LaunchSpec {
    let role = spec.role.name.clone();
    spec.naming = vec![RoleNaming { role, naming: Naming::RoleAndIndex }];
    spec
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn replicas_are_found_by_name_in_all_containers() {
    if !traces::is_root() {
        skip!(Machine, "names of replicas (needs root)");
        return;
    }

    let lab = Lab::new();
    let mut node = lab.open().await;
    let machine = fs::read("/etc/hosts").unwrap();
    let lookup =
        "getent hosts test-worker-0 test-worker-1.test.default.svc localhost | awk '{print $1}'";
    let gate = lab.path("gate");
    let main = format!("while [ ! -e {} ]; do sleep 0.01; done; {lookup}", gate.display());
    let mut spec = with_naming(replica(&lab.job, script("main", &main)));

    let mut side = script("side", &format!("{lookup}; echo > {}; sleep 1000", gate.display()));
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

    let mut context = generation_context(&spec);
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
