//! How long torchft's client waits for a quorum, from Muster and from torchft's own lighthouse: in
//! every step, and after `kill -9` of a replica group. Each group is a process in a job of its own.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use muster_benches::{Cluster, Samples, compare, describe_machine, is_measurement, rounds, timed};
use muster_tests::{Job, free_port};
use serde_json::json;

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/lighthouse.py");
const TORCHFT: &str = "torchft==0.2.0";
/// torchft has no build for Python 3.14.
const IMAGE: &str = "python:3.11";

#[derive(Default)]
struct Times {
    quorum: Samples,
    death: Samples,
}

/// With a port, torchft's own lighthouse listens there.
fn measure(cluster: &Cluster, groups: usize, port: Option<u16>, times: &mut Times) {
    let names: Vec<String> = (0..groups).map(|index| format!("group-{index}")).collect();
    let port = port.map(|port| port.to_string()).unwrap_or_default();
    for (index, name) in names.iter().enumerate() {
        let script = format!("exec python '{SCRIPT}' {index} {groups} {} {port}", rounds(500));
        let job = Job::shell(name, 0, &script).image(IMAGE).env("PYTHONPATH", "packages");
        let job = job.restart_policy("Never").each_template(|template| {
            template["metadata"]["annotations"] = json!({"muster.dev/lighthouse": "bench"});
        });
        timed(&mut cluster.muster(&["apply", "-f", &job.write(cluster.path()).to_string_lossy()]));
    }
    let log = cluster.muster(&["logs", "-f", &names[0]]).stdout(Stdio::piped()).spawn();
    let mut log = log.expect("muster starts");
    let mut lines = BufReader::new(log.stdout.take().expect("a pipe")).lines();
    let time = |seconds: &str| Duration::from_secs_f64(seconds.parse().expect("a number"));
    loop {
        let line = lines.next().expect("the first group runs to its end").expect("text");
        match line.split(' ').collect::<Vec<_>>()[..] {
            [.., "quorum", seconds] => times.quorum.add_scaled(time(seconds), 1000),
            [.., "death", seconds] => times.death.add(time(seconds)),
            [.., "done"] => break,
            _ => {}
        }
    }
    log.kill().and_then(|()| log.wait()).expect("it is our child");
    for name in &names {
        timed(&mut cluster.muster(&["delete", name]));
    }
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let install = ["pip", "install", "--no-deps", "--target", "packages", TORCHFT];
    let install = Job::new("install", 0, &install).image(IMAGE).restart_policy("Never");
    timed(&mut cluster.muster(&["run", "--rm", &install.write(cluster.path()).to_string_lossy()]));
    for groups in if is_measurement() { &[1, 32][..] } else { &[2] } {
        let mut ours = Times::default();
        let mut theirs = Times::default();
        for _ in 0..rounds(3) {
            measure(&cluster, *groups, None, &mut ours);
            if is_measurement() {
                measure(&cluster, *groups, Some(free_port()), &mut theirs);
            }
        }
        compare(
            &format!("a quorum of {groups}, times 1000"),
            &ours.quorum,
            TORCHFT,
            &theirs.quorum,
        );
        if *groups > 1 {
            compare(&format!("kill -9 of one of {groups}"), &ours.death, TORCHFT, &theirs.death);
        }
    }
}
