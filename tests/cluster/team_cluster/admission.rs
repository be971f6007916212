//! A member manages an array index by index, and extends a time limit within the queue's maximum.

use muster_tests::{Outcome, TeamCluster, until};
use serde_json::{Value, json};

use super::run;

const QUEUE_LABEL: &str = "kueue.x-k8s.io/queue-name";

/// Gives the team a queue with these limits.
fn cluster_with_queue(limits: &[&str]) -> Option<TeamCluster> {
    let cluster = TeamCluster::up_with(&[], &["--capacity=nvidia.com/gpu=2"])?;
    let create = ["queue", "create", TeamCluster::TEAM, "--gpus", "4"];
    cluster.admin(&[&create, limits].concat()).ok();
    Some(cluster)
}

fn explain(cluster: &TeamCluster, name: &str) -> Value {
    cluster.muster(&["explain", name, "-o", "json"]).ok().json()
}

fn wait_for_indexes(cluster: &TeamCluster, state: &str, indexes: &str) {
    until(&format!("the indexes {indexes} are {state}"), || {
        (explain(cluster, "sweep")["array"][state]["indexes"] == indexes).then_some(())
    });
}

#[track_caller]
fn assert_refused(outcome: &Outcome, text: &str) {
    assert!(outcome.code != 0 && outcome.stderr.contains(text), "{outcome:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_member_reads_cancels_and_throttles_indexes_and_extends_a_time_limit() {
    let limits = ["--default-run-time", "1h", "--max-run-time", "3h"];
    let Some(cluster) = cluster_with_queue(&limits) else { return };
    manage_indexes(&cluster);
    extend_time_limit(&cluster);
    move_extended_job(&cluster);
}

#[test]
#[ignore = "long: needs root, and waits for a signal"]
fn an_extension_postpones_the_signal_of_a_running_job() {
    let Some(cluster) = cluster_with_queue(&[]) else { return };
    let script = "trap 'echo late by $(($(date +%s) - MUSTER_SIGNAL_TIME)); exit 0' USR1; \
        echo begun; while :; do sleep 0.1; done";
    cluster.write("save.sh", script);
    run(&cluster, "run -d --name train --image busybox --time 100s --signal USR1@60 -- sh save.sh");
    cluster.wait_for_logs("train", "] begun", 1);
    run(&cluster, "extend train 10s");

    cluster.wait_for_phase("train", "Succeeded");
    let logs = run(&cluster, "logs train").stdout;
    let seconds = logs.lines().find_map(|line| line.split_once("late by ")?.1.parse::<u32>().ok());
    assert!(seconds >= Some(9), "{logs}");
}

fn manage_indexes(cluster: &TeamCluster) {
    cluster.write("trial.sh", "echo trial $MUSTER_ARRAY_INDEX; exec sleep 3000");
    run(cluster, "run -d --name sweep --image busybox --nodes 1 --array 11-20%2 -- sh trial.sh");
    cluster.wait_for_logs("sweep", "] trial", 2);
    assert_eq!(run(cluster, "logs sweep 12").stdout, "[index-12] trial 12\n");
    let queues = run(cluster, "queue list -o json").json();
    let fields = ["running", "waiting", "runningIndexes", "waitingIndexes"];
    assert_eq!(fields.map(|field| queues[0][field].as_u64().unwrap()), [1, 0, 2, 8]);
    assert!(run(cluster, "queue list").stdout.contains("2 running, 8 waiting"));

    for command in ["cancel", "logs"] {
        let outcome = cluster.muster(&[command, "sweep", "7"]);
        assert_refused(&outcome, "there is no index 7; the array has 11-20");
    }
    assert_eq!(run(cluster, "cancel sweep 13-15").stdout, "sweep: cancelled 13-15\n");
    run(cluster, "delete pod/sweep-0");
    wait_for_indexes(cluster, "running", "12,16");
    assert_eq!(run(cluster, "logs sweep 11").stdout, "[index-11] trial 11\n");

    run(cluster, "scale sweep --parallelism 3");
    wait_for_indexes(cluster, "running", "12,16-17");
    assert!(run(cluster, "extend sweep 30m").stdout.contains("1h30m for each index"));

    run(cluster, "cancel sweep 11-20");
    cluster.wait_for_phase("sweep", "Failed");
    let explained = run(cluster, "explain sweep").stdout;
    assert!(explained.contains("10 of 10 indexes were cancelled"), "{explained}");
    assert!(explained.lines().count() < 10 && explained.contains("11-20"), "{explained}");

    let gangs = cluster.muster(&["run", "--array", "0-3", "--nodes", "2", "--", "sh", "trial.sh"]);
    assert_refused(&gangs, "an index runs on one node; submit a job for each index");
}

fn extend_time_limit(cluster: &TeamCluster) {
    let hours = || explain(cluster, "train")["timeLimit"]["seconds"].as_u64().unwrap() / 3600;
    run(cluster, "run -d --name train --image busybox --gpus 1 -- sh trial.sh");
    cluster.wait_for_phase("train", "Running");
    assert!(run(cluster, "get").stdout.contains("TIME LEFT"));
    assert!(run(cluster, "describe train").stdout.contains(" 1h ("));

    run(cluster, "extend train 1h");
    assert_eq!(hours(), 2);
    let too_long = cluster.muster(&["extend", "train", "2h"]);
    assert_refused(&too_long, "extend it by at most 3600s, or ask an admin");
    assert_eq!(hours(), 2);

    cluster.admin(&["extend", "-n", TeamCluster::TEAM, "train", "2h"]).ok();
    assert_eq!(hours(), 4);
    assert_refused(&cluster.muster(&["extend", "train", "1m"]), "maximum, so ask an admin");

    cluster.admin(&["nodes", "maintenance", "friday", "--start", "+6h", "--duration", "1h"]).ok();
    for (time, reaches_window) in [("1h", false), ("3h", true)] {
        let extended = cluster.admin(&["extend", "-n", TeamCluster::TEAM, "train", time]).ok();
        assert_eq!(extended.stderr.contains("window friday"), reaches_window, "{extended:?}");
    }
}

/// Moves `train`, which runs beyond its queue's maximum, to a queue with a lower one.
fn move_extended_job(cluster: &TeamCluster) {
    let team = TeamCluster::TEAM;
    cluster.admin(&["queue", "create", "debug", "-n", team, "--gpus=2", "--max-run-time=30m"]).ok();
    let relabel = |labels: Value| {
        let job = run(cluster, "get pytorchjob train -o json").json();
        let annotations = &job["metadata"]["annotations"];
        let manifest = json!({
            "apiVersion": job["apiVersion"], "kind": job["kind"], "spec": job["spec"],
            "metadata": {"name": "train", "labels": labels, "annotations": annotations},
        });
        cluster.write("train.json", &manifest.to_string());
        run(cluster, "apply -f train.json").stderr
    };

    let warning = relabel(json!({QUEUE_LABEL: "debug"}));
    assert!(warning.contains("cannot start in its new queue"), "{warning}");

    // The job still runs in its former queue, so this time is not granted for the new one.
    cluster.admin(&["extend", "-n", team, "train", "1h"]).ok();
    run(cluster, "suspend train");
    cluster.wait_for_phase("train", "Suspended");
    run(cluster, "resume train");
    until("the job waits for a shorter limit", || {
        (explain(cluster, "train")["waitReason"] == "ExceedsMaxRunTime").then_some(())
    });

    let warning =
        relabel(json!({QUEUE_LABEL: team, "kueue.x-k8s.io/max-exec-time-seconds": "900"}));
    assert!(!warning.contains("cannot start"), "{warning}");
    cluster.wait_for_phase("train", "Running");
}
