//! A team's Secrets on the coordinator and on the nodes.

use muster_tests::{TeamCluster, until};
use serde_json::json;

use super::{apply, run};
use crate::encryption::files_with;

#[test]
#[ignore = "long: needs root"]
fn a_secret_outlives_a_rotation_and_is_on_a_node_only_while_a_replica_uses_it() {
    const VALUE: &str = "correct-horse-battery-staple";
    let Some(cluster) = TeamCluster::up() else { return };
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hub"},
        "stringData": {"TOKEN": VALUE}});
    apply(&cluster, &secret);
    std::fs::remove_file(
        cluster.path(TeamCluster::WORKSTATION, format!("{}/object.json", TeamCluster::PROJECT)),
    )
    .unwrap();
    let copies_on =
        |machine| files_with(&cluster.path(machine, cluster.machines.data(machine)), VALUE);

    for arguments in [&["encryption"][..], &["encryption", "rotate"]] {
        let refused = cluster.muster(arguments);
        assert!(refused.code == 3 && refused.stderr.contains("admin"), "{refused:?}");
    }
    cluster.admin(&["encryption", "rotate"]).ok();

    cluster.write("job.sh", "echo length ${#TOKEN}; sleep 600");
    run(&cluster, "run --name reads --detach --secret hub --image busybox -- sh job.sh");
    cluster.wait_for_logs("reads", &format!("length {}", VALUE.len()), 1);
    assert_eq!(copies_on(TeamCluster::COORDINATOR), [""; 0]);
    assert!(TeamCluster::NODES.iter().any(|node| !copies_on(*node).is_empty()));

    run(&cluster, "suspend reads");
    until("the nodes have no copy", || {
        TeamCluster::NODES.iter().all(|node| copies_on(*node).is_empty()).then_some(())
    });
}
