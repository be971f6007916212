//! Counts the epochs that `muster search --stop-early` saves, beside Optuna's `MedianPruner` on the
//! same trials in the same order.

use std::process::Command;

use muster_benches::{Cluster, Peer, is_measurement, rounds, timed};
use serde_json::Value;

const PEER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/prune.py");
/// Twenty epochs of a falling loss. It must match the peer's.
const TRAINING: &str = r#"for epoch in $(seq 0 19); do
    awk "BEGIN { print \"epoch $epoch loss=\" 3 / (1 + $epoch) + {x} }"; sleep 0.2; done"#;

fn main() {
    let optuna = Peer::find("optuna (pip install optuna)", || {
        let output = Command::new("python3").args([PEER_SCRIPT]).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    });
    let trials = if is_measurement() { 24 } else { 2 };
    let cluster = Cluster::start(1, "cpu=64");
    let project = tempfile::tempdir().expect("a temporary directory");
    let muster = |arguments: &[&str]| {
        let output = timed(cluster.muster(arguments).current_dir(project.path())).1;
        String::from_utf8_lossy(&output.stdout).into_owned()
    };

    for seed in 0..rounds(3) {
        let name = format!("seed-{seed}");
        let options = format!(
            "search x=0.0..0.5 --minimize loss --stop-early --algorithm random --trials {trials} \
             --search-seed {seed} --name {name} -- sh -c"
        );
        let best = muster(&options.split(' ').chain([TRAINING]).collect::<Vec<_>>());

        let rows = muster(&["experiment", "export", &name, "-o", "json"]);
        let rows: Vec<Value> = serde_json::from_str(&rows).expect("a list of trials");
        let logs: Vec<String> = rows
            .iter()
            .map(|row| muster(&["logs", row["trial"].as_str().expect("a name")]))
            .collect();
        let epochs: usize = logs.iter().map(|log| log.matches("loss=").count()).sum();
        println!("Muster: {epochs} of {} epochs; {}", 20 * trials, best.trim());

        if optuna.is_present() {
            let values = rows.iter().map(|row| row["parameters"]["x"].as_str().expect("a value"));
            let output = timed(Command::new("python3").arg(PEER_SCRIPT).args(values)).1;
            print!("Optuna: {}", String::from_utf8_lossy(&output.stdout));
        }
    }
}
