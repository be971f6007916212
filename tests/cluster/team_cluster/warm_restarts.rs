//! A member's training restarts warm in the full environment, also under a launcher.

use std::time::Duration;

use muster_tests::{TeamCluster, until_within};

use super::run;

/// The libraries take long to import, also in a standby.
const TIMEOUT: Duration = Duration::from_secs(400);

/// What a rank of `warm_restart.py` has printed.
#[derive(Debug)]
struct Start {
    node: String,
    pid: String,
    is_warm: bool,
    modules: String,
    rank: String,
}

/// Waits until both ranks of a generation have started.
fn starts(cluster: &TeamCluster, generation: u32) -> Vec<Start> {
    until_within(TIMEOUT, "both ranks have started", || {
        let job = run(cluster, "explain train -o json").json();
        let log = cluster.muster(&["logs", "train"]).stdout;
        let lines = log.lines().filter_map(|line| Some(line.split_once("started: ")?.1));
        let starts = lines.map(|line| {
            let words: Vec<&str> = line.split(' ').collect();
            let is_warm = words[2] == "warm=True";
            Start {
                node: words[0].into(),
                pid: words[1].into(),
                is_warm,
                modules: words[3].into(),
                rank: words[4].into(),
            }
        });
        let starts: Vec<Start> = starts.collect();
        assert_ne!(job["phase"], "Failed", "{log}");
        (job["restarts"] == generation - 1 && starts.len() == 2).then_some(starts)
    })
}

fn check_warm_restart(command: &str) {
    let Some((mut cluster, _)) = TeamCluster::up_with_frameworks() else { return };
    // Tests have standbys off by default.
    for node in TeamCluster::NODES {
        cluster.machines.kill(node);
        cluster.machines.launch_with(node, &[("MUSTER_STANDBY_AFTER", "10")]);
    }
    cluster.machines.wait_for_ready_nodes();
    cluster.write("train.py", include_str!("warm_restart.py"));
    let options =
        format!("--name train --nodes 2 --image python --packages {}", TeamCluster::PACKAGES);
    run(&cluster, &format!("run -d {options} -- {command}"));

    let cold = starts(&cluster, 1);
    until_within(TIMEOUT, "the next restart is warm", || {
        let description = run(&cluster, "describe train").stdout;
        assert!(!description.contains("`import "), "{description}");
        description.contains("warm (").then_some(())
    });
    let victim = &cold[1];
    let node = TeamCluster::NODES[usize::from(victim.node == "node-2")];
    cluster.shell_on(node, &format!("kill -9 {}", victim.pid)).ok();

    let restarted = until_within(TIMEOUT, "the ranks are new", || {
        Some(starts(&cluster, 2))
            .filter(|starts| starts.iter().all(|start| start.pid != victim.pid))
    });
    for start in restarted {
        assert!(start.is_warm, "{start:?}\n{}", run(&cluster, "describe train").stdout);
        // Only the first replica has the hooks that record settings.
        let before = cold.iter().find(|before| before.rank == start.rank).unwrap();
        assert_eq!(start.modules, before.modules);
    }
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_script_restarts_warm_with_the_modules_of_a_cold_start() {
    check_warm_restart("python train.py");
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_script_under_torchrun_restarts_warm_with_the_modules_of_a_cold_start() {
    check_warm_restart("torchrun --nproc-per-node=1 train.py");
}
