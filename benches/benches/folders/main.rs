//! Measures the time from submission to completion of an empty job whose folder of 2,000 files and
//! 100 MB is sent to its nodes, compared with the same job without a folder. The parts
//! `large-file`, `small-files` and `jobs` measure large folders, and `data-set-bytes` and
//! `data-set-files` data sets.

mod data_sets;
mod long_link;
mod recording;
mod rsync;
mod transfers;

use std::fs;
use std::path::Path;

use muster_benches::{Cluster, Samples, compare, describe_machine, is_selected, rounds, timed};
use muster_tests::Job;
use serde_json::json;

const FILE_COUNT: usize = 2_000;
const FILE_BYTES: usize = 50_000;

fn fill(folder: &Path, file: usize, round: usize) {
    let mut text = format!("{file} {round}\n").repeat(FILE_BYTES / 8);
    text.truncate(FILE_BYTES);
    let place = folder.join(format!("part{}", file % 20));
    fs::create_dir_all(&place).expect("room");
    fs::write(place.join(format!("{file}.txt")), text).expect("room");
}

/// Measures jobs on `nodes` nodes: without a folder, with an unchanged one, and with one file
/// changed.
fn measure(nodes: usize) -> [Samples; 3] {
    let cluster = Cluster::start(nodes, "cpu=1");
    let folder = cluster.path().join("project");
    for file in 0..FILE_COUNT {
        fill(&folder, file, 0);
    }

    let job = |name: &str, sends: bool| {
        let workers = u32::try_from(nodes - 1).expect("a few");
        let mut job = Job::shell(name, workers, "true").each_template(|template| {
            template["metadata"]["annotations"] = json!({"muster.dev/runtime": "process"});
            template["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "1"}});
        });
        if sends {
            job = job.with("/metadata/annotations", json!({"muster.dev/folder": "send"}));
        }
        let path = job.write(&folder);
        path.to_string_lossy().into_owned()
    };

    let plain = job("plain", false);
    let sent = job("sent", true);
    let run = |path: &str| timed(&mut cluster.muster(&["run", "--rm", "--quiet", path])).0;

    let first = run(&sent);
    println!("{nodes} nodes, the first time: {:.3} s", first.as_secs_f64());
    let mut samples = [(); 3].map(|()| Samples::default());
    for round in 1..=rounds(11) {
        samples[0].add(run(&plain));
        samples[1].add(run(&sent));
        fill(&folder, round, round);
        samples[2].add(run(&sent));
    }

    samples
}

fn measure_starts() {
    let [plain, unchanged, changed] = measure(1);
    compare("no folder", &plain, "unchanged since the last run", &unchanged);
    compare("no folder", &plain, "one file changed", &changed);
    let [_, _, many] = measure(20);
    compare("one file changed, 1 node", &changed, "20 nodes", &many);
}

fn main() {
    println!("{}", describe_machine());
    if is_selected("starts") {
        measure_starts();
    }
    if is_selected("recording") {
        recording::measure();
    }
    if is_selected("large-file") {
        transfers::measure_large_file();
    }
    if is_selected("small-files") {
        transfers::measure_small_files();
    }
    if is_selected("data-set-bytes") {
        data_sets::measure_bytes();
    }
    if is_selected("data-set-files") {
        data_sets::measure_files();
    }
    if is_selected("jobs") {
        transfers::measure_jobs();
    }
}
