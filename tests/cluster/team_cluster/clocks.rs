//! A coordinator that boots with a wrong clock.

use std::fs;
use std::path::Path;

use muster_tests::{TeamCluster, until};

use crate::clocks::offset_from;

#[test]
#[ignore = "verify: needs root and faketime"]
fn a_coordinator_whose_clock_is_corrected_after_its_start_serves_again_without_a_restart() {
    let Some(variables) = offset_from(Path::new("/tmp/clock")) else { return };
    let Some(mut cluster) = TeamCluster::up() else { return };
    let clock = cluster.path(TeamCluster::COORDINATOR, "/tmp/clock");
    fs::write(&clock, "+2h").expect("root may");
    let operator = cluster.machines.data(TeamCluster::COORDINATOR).join("trust/operator.pem");
    let operator = cluster.path(TeamCluster::COORDINATOR, operator);
    let certificate = fs::read(&operator).expect("the operator has a certificate");

    cluster.machines.kill(TeamCluster::COORDINATOR);
    let variables: Vec<_> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();
    cluster.machines.launch_with(TeamCluster::COORDINATOR, &variables);
    until("the coordinator has issued certificates for two hours from now", || {
        (fs::read(&operator).ok()? != certificate).then_some(())
    });
    // The rename keeps the coordinator from reading an empty file.
    fs::write(clock.with_extension("new"), "+0").expect("root may");
    fs::rename(clock.with_extension("new"), &clock).expect("root may");

    until("the member sees that the clock is behind cluster time", || {
        cluster.muster(&["status"]).stdout.contains("behind cluster time").then_some(())
    });
    let refused = cluster.muster(&["members", "reset-time"]);
    assert!(refused.code != 0 && refused.stderr.contains("admin"), "{refused:?}");
    cluster.admin(&["members", "reset-time"]).ok();
    assert!(!cluster.muster(&["status"]).ok().stdout.contains("cluster time"));

    let run = cluster.muster(&["run", "--nodes", "2", "--image", "python", "--", "echo", "ran"]);
    assert_eq!(run.ok().stdout.matches("ran\n").count(), 2);
}
