//! Measures experiments with trivial trials: 1,000 trials compared with a Python pool and Optuna,
//! and how soon 100 simultaneous experiments reach their parallel trial count. The argument
//! `single` selects only the former.

use std::fs;
use std::process::Command;
use std::time::Instant;

use muster_benches::{
    Cluster, Experiment, Peer, Samples, compare, describe_machine, is_measurement, rounds, timed,
};
use muster_tests::until;
use serde_json::{Value, json};

const PEER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/trials.py");
/// The number of trials that run at a time.
const PARALLEL_TRIALS: usize = 32;

fn experiment(name: &str, trials: usize, parallel: usize, script: &str) -> Value {
    let job_spec = &json!({"template": {"spec": {"restartPolicy": "Never", "containers": [{
        "name": "main",
        "image": "busybox",
        "command": ["sh", "-c", script],
    }]}}});
    Experiment { name, trials, parallel, job_spec }.manifest()
}

/// Returns the time for an experiment with `trials` trials.
fn run(cluster: &Cluster, name: &str, trials: usize) -> std::time::Duration {
    let script = "sleep 0.01; echo loss=${trialParameters.rate}";
    let file = cluster.path().join("experiment.json");
    let text = experiment(name, trials, PARALLEL_TRIALS, script).to_string();
    fs::write(&file, text).expect("room for a file");
    let file = file.to_string_lossy();
    let took = timed(&mut cluster.muster(&["run", "--quiet", &file])).0;
    timed(&mut cluster.muster(&["delete", "experiment", name]));
    took
}

fn peer(which: &str, trials: usize) -> Command {
    let mut command = Command::new("python3");
    command.args([PEER_SCRIPT, which, &trials.to_string(), &PARALLEL_TRIALS.to_string()]);
    command
}

/// Returns the time until all experiments have reached their parallel trial count.
fn all_at_once(cluster: &Cluster, experiments: usize, parallel: usize) -> std::time::Duration {
    let script = "sleep 1000; echo ${trialParameters.rate}";
    let items: Vec<Value> = (0..experiments)
        .map(|number| experiment(&format!("one-{number}"), 1_000, parallel, script))
        .collect();
    let file = cluster.path().join("experiments.json");
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    fs::write(&file, list.to_string()).expect("room for a file");
    let began = Instant::now();
    timed(&mut cluster.muster(&["apply", "-f", &file.to_string_lossy()]));
    until("each runs as many trials as it may", || {
        let output = cluster.muster(&["get", "experiments", "-o", "json"]).output().ok()?;
        let found: Value = serde_json::from_slice(&output.stdout).ok()?;
        let runs = |item: &Value| item["status"]["trialsRunning"] == parallel;
        let items = found["items"].as_array()?;
        (items.len() == experiments && items.iter().all(runs)).then_some(())
    });
    let took = began.elapsed();
    // Replicas would outlive the cluster.
    timed(&mut cluster.muster(&["delete", "-f", &file.to_string_lossy()]));
    until("their jobs are gone", || {
        let left = timed(&mut cluster.muster(&["get", "jobs.batch", "-o", "name"])).1.stdout;
        left.is_empty().then_some(())
    });
    took
}

fn main() {
    println!("{}", describe_machine());
    let trials = if is_measurement() { 1_000 } else { 20 };
    let optuna = Peer::find("optuna (pip install optuna)", || {
        let code = "import optuna; print('optuna', optuna.__version__)";
        let output = Command::new("python3").args(["-c", code]).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(text)
    });

    let cluster = Cluster::start(1, "cpu=64");
    let [mut ours, mut pool, mut study] = [(); 3].map(|()| Samples::default());
    for round in 0..rounds(3) {
        ours.add(run(&cluster, &format!("trials-{round}"), trials));
        pool.add(timed(&mut peer("pool", trials)).0);
        if optuna.is_present() {
            study.add(timed(&mut peer("optuna", trials)).0);
        }
    }

    let what = format!("{trials} trials of 10 ms, {PARALLEL_TRIALS} at a time");
    compare(&what, &ours, "a pool of Python's", &pool);
    compare(&what, &ours, "an Optuna study", &study);
    drop(cluster);
    if std::env::args().any(|argument| argument == "single") {
        return;
    }

    // Placement is not being measured, so use one node with capacity for all trials.
    let (experiments, parallel) = if is_measurement() { (100, 30) } else { (3, 3) };
    let cluster = Cluster::start(1, "cpu=100000");
    let took = all_at_once(&cluster, experiments, parallel);
    println!(
        "{experiments} experiments at once, each with {parallel} running trials after {:.1} s",
        took.as_secs_f64()
    );
}
