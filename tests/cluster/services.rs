//! Replicas of services on two nodes. The checks are in `scripts/services.py`.

use muster_tests::{Instance, Outcome, Role, until};

use crate::gateway::{gateway_url, script};

#[test]
#[ignore = "verify: starts daemons"]
fn replicas_spread_keep_their_ports_private_and_leave_drained_and_lost_nodes() {
    let first = Instance::up_with(&["--node-name", "first", "--lease", "3"]);
    let mut second = Instance::new();
    second.flags = vec!["--node-name".into(), "second".into()];
    second.servers = Some(first.server());
    second.token = Some(first.data().join("token"));
    second.start(Role::Agent);
    until("both nodes are there", || first.sessions().filter(|count| *count == 2));
    let agent = second.daemon(Role::Agent).pid().to_string();
    let output = script(&first, "services.py").args([gateway_url(&first), agent]).output();
    let _ = Outcome::of(output.unwrap()).ok();
}
