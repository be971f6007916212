//! Measures what the record of a run in place costs its program, beside plain `python`.
//!
//! Arguments select parts: `cpu` for the CPU time of ordinary work, in a first start and after a
//! warm restart, and `calls` for the system calls that the labels of a data set take.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use muster_benches::{
    Cluster, Samples, compare, describe_machine, is_measurement, is_selected, rounds, timed,
};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/record.py");
/// The script reads this many files of each type.
const SAMPLE_COUNT: u32 = 2000;
const READ_LABELS: &str =
    "import os\nfor name in os.listdir('data'): open(f'data/{name}', 'rb').close()";

/// The CPU times of each kind of work.
type Times = BTreeMap<String, Samples>;

fn create_data(folder: &Path, extension: &str, count: u32) {
    let data = folder.join("data");
    fs::create_dir_all(&data).expect("room");
    for number in 0..count {
        fs::write(data.join(format!("{number}.{extension}")), "{}").expect("room");
    }
}

/// Adds the times that the script prints, and returns the path of its interpreter.
fn measure(command: &mut Command, times: &mut Times) -> String {
    let output = String::from_utf8(timed(command).1.stdout).expect("text");
    let values = |label| output.lines().filter_map(move |line| Some(line.split_once(label)?.1));
    for value in values("cpu: ") {
        let (seconds, what) = value.split_once(' ').expect("two fields");
        let time = Duration::from_secs_f64(seconds.parse().expect("seconds"));
        times.entry(what.to_owned()).or_default().add(time);
    }
    values("interpreter: ").next().expect("the script prints it").to_owned()
}

fn cpu(cluster: &Cluster) {
    let folder = cluster.path().join("cpu");
    create_data(&folder, "png", SAMPLE_COUNT);
    create_data(&folder, "json", SAMPLE_COUNT);
    let run = |start| {
        let mut run = cluster.muster(&["run", "--rm", "--max-restarts", "1"]);
        run.args(["--image", "pytorch/pytorch:latest", "--", "python", SCRIPT, start]);
        run.current_dir(&folder);
        run
    };

    let mut first = Times::new();
    let mut restarted = Times::new();
    let mut plain = Times::new();
    for _ in 0..rounds(5) {
        measure(&mut run("restart"), &mut restarted);
        let python = measure(&mut run("first"), &mut first);
        measure(Command::new(python).args([SCRIPT, "first"]).current_dir(&folder), &mut plain);
    }
    for (what, theirs) in &plain {
        compare(what, &first[what], "python", theirs);
        compare(&format!("{what} after a warm restart"), &restarted[what], "python", theirs);
    }
}

fn calls(cluster: &Cluster) {
    if Command::new("strace").arg("--version").output().is_err() {
        println!("| system calls | not measured: strace is not installed |");
        return;
    }
    let folder = cluster.path().join("calls");
    let labels = if is_measurement() { 80_000 } else { SAMPLE_COUNT };
    create_data(&folder, "json", labels);
    let count = |strace: &mut Command| -> f64 {
        strace.args(["--summary-only", "--summary-columns=calls", "--output=calls"]);
        timed(strace.args(["python3", "-c", READ_LABELS]).current_dir(&folder));
        let summary = fs::read_to_string(folder.join("calls")).expect("strace has written it");
        let total = summary.trim_end().lines().last().and_then(|line| line.strip_suffix("total"));
        total.expect("a total").trim().parse().expect("a number")
    };

    let ours = count(&mut cluster.muster(&["run", "--rm", "--", "strace"]));
    let theirs = count(&mut Command::new("strace"));
    let more = (ours - theirs) / f64::from(labels);
    println!(
        "| system calls for {labels} labels | {ours} | python: {theirs} | {more:.3} more each |"
    );
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    if is_selected("cpu") {
        cpu(&cluster);
    }
    if is_selected("calls") {
        calls(&cluster);
    }
}
