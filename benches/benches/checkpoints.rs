//! Measures how long the training pauses for a checkpoint of 1 GiB, beside a bare `torch.save` with
//! fsync and a bare `dcp.async_save`.

use std::time::Duration;

use muster_benches::{Cluster, Samples, compare, describe_machine, is_measurement, rounds, timed};
use muster_tests::Job;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/checkpoint_pause.py");

/// Collects the pauses that the script has printed for one way to save.
fn pauses(output: &str, name: &str) -> Samples {
    let mut samples = Samples::default();
    for (_, seconds) in output.lines().filter_map(|line| line.split_once(name)) {
        samples.add(Duration::from_secs_f64(seconds.trim().parse().expect("a number of seconds")));
    }
    assert!(!samples.is_empty(), "{name} is not in:\n{output}");
    samples
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let megabytes = if is_measurement() { "1024" } else { "48" };
    let command = ["python", SCRIPT, megabytes, &rounds(7).to_string()];
    let job = Job::new("pause", 0, &command).image("pytorch/pytorch:latest");
    let path = job.write(cluster.path());
    let mut run = cluster.muster(&["run", "--rm", &path.to_string_lossy()]);
    let output = timed(run.current_dir(cluster.path())).1;
    let output = String::from_utf8_lossy(&output.stdout);
    let ours = pauses(&output, "muster_save");
    compare("pause for torch.save", &ours, "bare, with fsync", &pauses(&output, "bare_save"));
    let ours = pauses(&output, "muster_async");
    compare("pause for dcp.async_save", &ours, "bare", &pauses(&output, "bare_async"));
}
