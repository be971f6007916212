//! What a node goes through at a reboot, without systemd. `guest.rs` has the real thing.

use muster_tests::{TeamCluster, until};

use super::run;

#[test]
#[ignore = "verify: needs root"]
fn a_job_saves_at_a_shutdown_and_waits_for_its_file_system() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let node = TeamCluster::NODES[0];
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    cluster.shell_on(node, "mkdir /nfs /away; mount -t tmpfs none /nfs").ok();
    let script = "trap 'echo saved >/data/state; exit 1' TERM
        echo starts from $(cat /data/state); sleep 1000 & wait";
    cluster.write("train.sh", script);
    run(&cluster, "run -d --image busybox --volume /nfs:/data -- sh train.sh");
    cluster.wait_for_logs("train", "starts from", 1);

    let stop =
        format!("muster --data-dir {} down --stop-ranks", cluster.machines.data(node).display());
    assert!(cluster.shell_on(node, &stop).stderr.contains("stop it first"));
    cluster.machines.kill(node);
    cluster.shell_on(node, &format!("{stop}; test -s /nfs/state; mount --move /nfs /away")).ok();

    cluster.machines.launch(node);
    until("the job waits", || {
        run(&cluster, "explain train").stdout.contains("until /nfs is mounted").then_some(())
    });
    cluster.shell_on(node, "mount --move /away /nfs").ok();
    cluster.wait_for_logs("train", "starts from saved", 1);
}

#[test]
#[ignore = "verify: needs root"]
fn a_node_without_inodes_takes_no_jobs() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let node = TeamCluster::NODES[0];
    let data = cluster.machines.data(node).display().to_string();
    cluster.machines.kill(node);
    let small = format!("cd {data}; mount -t tmpfs -o nr_inodes=1000 none {data}; cp -a . {data}");
    cluster.shell_on(node, &small).ok();
    cluster.machines.launch(node);
    run(&cluster, "run --nodes 2 --image busybox -- true");

    let has_pressure =
        || cluster.admin(&["get", "node", "node-1", "-ojson"]).ok().stdout.contains("DiskPressure");
    assert!(!has_pressure());
    cluster.shell_on(node, &format!("mkdir {data}/many; cd {data}/many; touch $(seq 1000)"));
    until("the node is tainted", || has_pressure().then_some(()));
    cluster.shell_on(node, &format!("rm -r {data}/many")).ok();
    until("the node has recovered", || (!has_pressure()).then_some(()));
}
