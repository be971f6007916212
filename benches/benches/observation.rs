//! Measures what the observation of a training costs, beside the same job with
//! `muster.dev/observe: "false"`: the CPU time of a rank for each step, and the time of a start.

use std::collections::BTreeSet;
use std::time::Duration;

use muster_benches::{Cluster, Samples, compare, describe_machine, is_measurement, rounds, timed};
use muster_tests::Job;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/observation.py");

/// Runs a job with two ranks. Returns how long that took, and its output.
fn run(cluster: &Cluster, command: &[&str], is_observed: bool) -> (Duration, String) {
    let annotations = serde_json::json!({"muster.dev/observe": is_observed.to_string()});
    let manifest = Job::new("observed", 1, command)
        .image("pytorch/pytorch:latest")
        .each_template(|template| template["metadata"]["annotations"] = annotations.clone())
        .write(cluster.path());
    let (time, output) = timed(&mut cluster.muster(&["run", "--rm", &manifest.to_string_lossy()]));
    (time, String::from_utf8_lossy(&output.stdout).into_owned())
}

fn values<'a>(output: &'a str, label: &'a str) -> impl Iterator<Item = &'a str> {
    output.lines().filter_map(move |line| Some(line.split_once(label)?.1))
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let seconds = if is_measurement() { "60" } else { "1" };

    let mut steps = [Samples::default(), Samples::default()];
    let mut weights = BTreeSet::new();
    for _ in 0..rounds(3) {
        for (samples, is_observed) in steps.iter_mut().zip([true, false]) {
            let (_, output) = run(&cluster, &["python", SCRIPT, seconds], is_observed);
            for time in values(&output, "cpu ") {
                samples.add(Duration::from_secs_f64(time.parse().expect("seconds")));
            }
            weights.extend(values(&output, "weights ").map(str::to_owned));
        }
    }
    assert_eq!(weights.len(), 1, "the observation changes no result");
    compare("CPU time of a step of 10 ms", &steps[0], "unobserved", &steps[1]);

    let mut starts = [Samples::default(), Samples::default()];
    for _ in 0..rounds(31) {
        for (samples, is_observed) in starts.iter_mut().zip([true, false]) {
            samples.add(run(&cluster, &["python", "-c", "pass"], is_observed).0);
        }
    }
    compare("a Python job from call to end", &starts[0], "unobserved", &starts[1]);
}
