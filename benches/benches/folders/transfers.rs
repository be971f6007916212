//! Sends and fetches of large folders beside rsync, and many jobs of one folder.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use muster_benches::{Cluster, Samples, compare, is_measurement, rounds, timed};
use muster_tests::until;

use crate::rsync::Rsync;

const JOBS: usize = 20;

/// Divides a size by `MUSTER_BENCH_DIVISOR`, which is 1 in a measurement and 50 in a test run.
fn scaled(size: u64) -> u64 {
    let default = if is_measurement() { 1 } else { 50 };
    let divisor = std::env::var("MUSTER_BENCH_DIVISOR");
    size / divisor.map_or(default, |text| text.parse().expect("the divisor is a number"))
}

fn write_random(path: &Path, bytes: u64) {
    fs::create_dir_all(path.with_file_name("")).expect("room");
    let mut random = File::open("/dev/urandom").expect("a source of bytes").take(bytes);
    io::copy(&mut random, &mut File::create(path).expect("room")).expect("room");
}

fn run(cluster: &Cluster, folder: &Path, name: &str, program: &[&str]) -> Command {
    let mut command = cluster.muster(&["run", "--workspace", "private", "--image", "ubuntu"]);
    command.args(["--name", name, "--"]).args(program).current_dir(folder);
    command
}

fn peak_megabytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    peak.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0) / 1000
}

/// Returns how long a command takes, and raises `peak` to its memory in megabytes.
fn watch(command: &mut Command, peak: &mut u64) -> Duration {
    let start = Instant::now();
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
    let status = muster_tests::until_within(Duration::from_secs(1800), "the command ends", || {
        *peak = peak_megabytes(child.id()).max(*peak);
        child.try_wait().expect("it is our child")
    });
    assert!(status.success(), "{command:?} failed");
    start.elapsed()
}

/// Measures a folder of `files` files with `bytes` each.
fn measure_folder(what: &str, files: u64, bytes: u64, rsync: Option<&Rsync>) {
    let steps = ["send", "send again", "fetch", "fetch again"];
    let mut ours = steps.map(|_| Samples::default());
    let mut theirs = steps.map(|_| Samples::default());
    let mut client_peak = 0;
    let mut daemon_peak = 0;
    for _ in 0..rounds(3) {
        let cluster = Cluster::start(1, "");
        let path = |name: &str| cluster.path().join(name);
        let project = path("project");
        for file in 0..files {
            write_random(&project.join(format!("data/{}/{file}", file % 100)), bytes);
        }

        ours[0].add(watch(&mut run(&cluster, &project, "first", &["true"]), &mut client_peak));
        ours[1].add(watch(&mut run(&cluster, &project, "again", &["true"]), &mut client_peak));
        timed(&mut run(&cluster, &project, "writer", &["cp", "-r", "data", "out"]));
        for samples in &mut ours[2..] {
            let mut fetch = cluster.muster(&["cp", "writer:out", "."]);
            samples.add(watch(fetch.current_dir(cluster.path()), &mut client_peak));
        }
        daemon_peak = cluster.pids().into_iter().map(peak_megabytes).fold(daemon_peak, u64::max);

        let Some(rsync) = rsync else { continue };
        for samples in &mut theirs[..2] {
            samples.add(rsync.send(&project, &path("sent")));
        }
        for samples in &mut theirs[2..] {
            samples.add(rsync.fetch(&path("sent"), &path("fetched")));
        }
    }

    for (step, (ours, theirs)) in steps.iter().zip(ours.iter().zip(&theirs)) {
        compare(&format!("{what}: {step}"), ours, "rsync", theirs);
    }
    println!("{what}: at most {client_peak} MB in the client, and {daemon_peak} MB in a daemon");
}

pub(crate) fn measure_transfers() {
    let rsync = Rsync::start();
    let bytes = scaled(2_000_000_000);
    measure_folder(&format!("{} MB in one file", bytes / 1_000_000), 1, bytes, rsync.as_ref());
    let files = scaled(50_000);
    measure_folder(&format!("{files} files of 1 kB"), files, 1000, rsync.as_ref());
}

/// Measures the starts of jobs of one unchanged folder, and what they occupy afterwards.
pub(crate) fn measure_jobs() {
    let cluster = Cluster::start(1, "");
    let [empty, project] = ["empty", "project"].map(|name| cluster.path().join(name));
    let bytes = scaled(1_000_000_000);
    write_random(&empty.join("file"), 1);
    for file in 0..100 {
        write_random(&project.join(file.to_string()), bytes / 100);
    }
    timed(&mut run(&cluster, &project, "first", &["true"]));

    let mut small = Samples::default();
    let mut large = Samples::default();
    for job in 0..rounds(JOBS) {
        small.add(timed(&mut run(&cluster, &empty, &format!("small-{job}"), &["true"])).0);
        large.add(timed(&mut run(&cluster, &project, &format!("large-{job}"), &["true"])).0);
    }
    compare("a job of an empty folder", &small, &format!("of {} MB", bytes / 1_000_000), &large);

    // du counts a file with several names once.
    let agent = cluster.path().join("n1/agent");
    let occupied = || {
        let output =
            Command::new("du").args(["-scb", "bases", "folders"]).current_dir(&agent).output();
        let text = String::from_utf8(output.ok()?.stdout).ok()?;
        text.lines().last()?.split_whitespace().next()?.parse::<u64>().ok()
    };
    let total = until("the jobs share one copy", || occupied().filter(|total| *total < 2 * bytes));
    println!("the jobs occupy {} MB, beside the cache of what was sent", total / 1_000_000);
}
