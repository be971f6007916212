//! Ranks that a launcher in a shell script starts, on nodes that isolate users.

use muster_tests::{TeamCluster, until};

#[test]
#[ignore = "verify: needs root"]
fn ranks_behind_a_launcher_are_restarted_after_a_kill_and_finish_their_save() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("launch.py", include_str!("../launchers/launch.py"));
    cluster.write("rank.py", include_str!("../launchers/rank.py"));
    cluster.write("run.sh", "set -e\npython launch.py 2 python rank.py\necho ended");
    let start = |name: &str| {
        let words = ["run", "-d", "--name", name, "--image", "python", "--no-torchrun-env"];
        let started = cluster.muster(&[&words[..], &["--", "bash", "run.sh"]].concat()).ok();
        assert!(started.stderr.contains("processes: 1\n"), "{started:?}");
        cluster.wait_for_logs(name, " has pid ", 2);
    };

    start("killed");
    // The pid in the log may belong to another namespace. The shim must have found the rank.
    let kill = "for p in /proc/[0-9]*; do \
                grep -qxz RANK=1 $p/environ && grep -qx \"Pid:.${p#/proc/}\" /proc/[0-9]*/fdinfo/* \
                && kill -9 ${p#/proc/} && exit; done; exit 1";
    until("the rank is killed", || {
        TeamCluster::NODES.into_iter().find(|node| cluster.shell_on(*node, kill).code == 0)
    });
    assert_eq!(cluster.wait_for_phase("killed", "Succeeded")["restarts"], 1);
    let description = cluster.muster(&["describe", "killed"]).ok().stdout;
    assert!(description.contains("rank 1 (process "), "{description}");

    start("stopped");
    cluster.muster(&["suspend", "stopped"]).ok();
    cluster.wait_for_logs("stopped", "saved", 2);
}
