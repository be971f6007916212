//! A script with its own checkpoints resumes on nodes that each have a copy of its folder.

use muster_tests::{TeamCluster, until};

use super::run;

pub(super) const SCRIPT: &str = include_str!("saves_on_rank_0.py");

/// The result of an undisturbed run, computed as the script does.
pub(super) fn reference() -> u64 {
    (1..=20).fold(1, |weight, step| weight * (2 * step + 1) % 1_000_003)
}

fn train(options: &str) -> String {
    format!("run --name train --nodes 2 --image python {options} -- python train.py")
}

/// Starts a job that waits at step 7, and returns the name of rank 0's node.
fn train_until_step_7(cluster: &TeamCluster) -> String {
    cluster.write("train.py", SCRIPT);
    run(cluster, &train("--detach --env DISTURB=7 --env HOW=hold"));
    let logs = cluster.wait_for_logs("train", "waits on node-", 2);
    let node = logs.lines().find_map(|line| line.split_once("rank 0 waits on "));
    node.expect("rank 0 names its node").1.trim().to_owned()
}

#[track_caller]
fn assert_results(cluster: &TeamCluster, folder: &str, resumed: u32) {
    for rank in 0..2 {
        let result = cluster.read(&format!("{folder}/result-{rank}"));
        assert_eq!(result, format!("{} from step {resumed}", reference()), "rank {rank}");
    }
}

fn fetch_results(cluster: &TeamCluster) {
    cluster.wait_for_phase("train", "Succeeded");
    run(cluster, "cp train:result-0 .");
    run(cluster, "cp train/worker-1:result-1 .");
}

#[test]
#[ignore = "verify: needs root"]
fn all_ranks_resume_from_the_checkpoint_of_rank_0_after_a_kill() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", SCRIPT);
    run(&cluster, &train("--fetch ../undisturbed"));
    assert_results(&cluster, "../undisturbed", 0);

    let options = "--restart-args=--resume --env DISTURB=7 --env HOW=kill --fetch ../killed";
    let killed = run(&cluster, &train(options));
    assert_results(&cluster, "../killed", 5);
    // The second node still has the checkpoint that it got, which rank 0 has deleted since.
    assert_eq!(cluster.shell("ls ../killed/out").ok().stdout, "ckpt-20\n");
    for warning in ["not copied", "cannot be reached", "different version"] {
        assert!(!killed.stderr.contains(warning), "{killed:?}");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn ranks_on_overlays_of_a_large_folder_resume_from_the_checkpoint_of_rank_0() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", SCRIPT);
    cluster.shell("head -c 17M /dev/zero >large").ok();
    let options = "--restart-args=--resume --env DISTURB=7 --env HOW=kill --fetch ../killed";
    run(&cluster, &train(options));
    assert_results(&cluster, "../killed", 5);
    cluster.shell("test ! -e ../killed/large").ok();

    for node in TeamCluster::NODES {
        let data = cluster.machines.data(node);
        let script = format!("stat -c %h {}/agent/bases/*/*/large", data.display());
        let is_linked = || cluster.shell_on(node, &script).stdout == "2\n";
        until("the finished job holds only what it wrote", || is_linked().then_some(()));
    }
    cluster.shell("muster cp train:large back && cmp large back").ok();
}

#[test]
#[ignore = "long: needs root"]
fn files_of_each_rank_are_merged_at_each_restart_and_each_node_keeps_its_log() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", SCRIPT);
    let options = "--env PER_RANK=1 --env DISTURB=7:12 --env HOW=kill --fetch ../results";
    let killed = run(&cluster, &train(options));
    assert_results(&cluster, "../results", 10);
    assert_eq!(cluster.read("../results/out/rank-1"), "20");

    assert!(killed.stderr.contains("different versions of log,"), "{killed:?}");
    run(&cluster, "cp train/worker-1:log .");
    let log = cluster.read("log");
    assert!(log.starts_with("rank 1 saved 5\n") && !log.contains("rank 0"), "{log}");
}

#[test]
#[ignore = "long: needs root"]
fn the_checkpoint_follows_rank_0_from_a_drained_node() {
    let Some(cluster) = TeamCluster::up() else { return };
    let node = train_until_step_7(&cluster);
    cluster.admin(&["nodes", "drain", &node]).ok();

    fetch_results(&cluster);
    assert_results(&cluster, ".", 5);
}

#[test]
#[ignore = "long: needs root, and waits until a node counts as lost"]
fn all_ranks_start_over_with_a_warning_if_the_node_of_the_checkpoint_is_lost() {
    let Some(cluster) = TeamCluster::up() else { return };
    let node = train_until_step_7(&cluster);
    let lost = TeamCluster::NODES[usize::from(node == "node-2")];
    let remaining = TeamCluster::NODES[usize::from(node != "node-2")];
    cluster.machines.net.partition(&[lost], &[TeamCluster::COORDINATOR, remaining]);

    fetch_results(&cluster);
    assert_results(&cluster, ".", 0);
    let events = run(&cluster, "describe train").stdout;
    assert!(events.contains(&format!("on {node} in generation 1 cannot be reached")), "{events}");
}
