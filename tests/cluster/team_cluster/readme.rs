//! The promises of README.md that no test of a single feature covers. `crate::readme` lists all.

use muster_tests::{TeamCluster, until};

use super::{RESUMING, run};

const FIRST_EXAMPLE: &str = include_str!("../../../examples/pytorch-ddp/pytorchjob.yaml");

#[test]
#[ignore = "verify: needs root and torch"]
fn the_first_example_trains_from_its_manifest() {
    let Some(cluster) = TeamCluster::up_with(&["pytorch/pytorch:latest"], &[]) else { return };
    cluster.write("pytorchjob.yaml", FIRST_EXAMPLE);

    let output = run(&cluster, "run pytorchjob.yaml").stdout;
    let (_, rest) = output.split_once("test accuracy ").expect(&output);
    let accuracy: f64 = rest.split(' ').next().unwrap().parse().unwrap();
    assert!(accuracy > 0.9, "{output}");
}

#[test]
#[ignore = "long: needs root, and waits until a node is given up"]
fn a_job_outlives_its_coordinator_and_resumes_without_a_lost_node() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    // Without the kill, both ranks wait after their checkpoint.
    cluster.write("resume.py", &RESUMING.replace("os.kill(os.getpid(), signal.SIGKILL)", "pass"));
    run(&cluster, "run --detach --nodes 2 --image python -- python resume.py");
    until("both nodes have the checkpoint", || {
        let checkpoints = cluster.muster(&["checkpoints", "list", "resume"]).stdout;
        checkpoints.contains("copied").then_some(())
    });

    cluster.machines.kill(TeamCluster::COORDINATOR);
    cluster.machines.launch(TeamCluster::COORDINATOR);
    cluster.machines.wait_for_ready_nodes();
    assert_eq!(cluster.wait_for_phase("resume", "Running")["restarts"], 0);

    let [kept, lost] = TeamCluster::NODES;
    cluster.machines.net.partition(&[lost], &[TeamCluster::COORDINATOR, kept]);
    assert_eq!(cluster.wait_for_phase("resume", "Succeeded")["restarts"], 1);
    for rank in 0..2 {
        cluster.wait_for_logs("resume", &format!("resumed at 3 with the state of rank {rank}"), 1);
    }
}
