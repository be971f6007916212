//! Measures the cost of a step and of a barrier; the time from `kill -9` of a rank to the next step
//! of all ranks, compared with `torchrun --max-restarts`; and the goodput of a training that loses
//! a rank every 15 s for ten minutes.
//!
//! Arguments select parts: `barriers`, `restarts`, `goodput-default` and `goodput-survivors`.
//! Without any, all parts run. `SAVE_EVERY` sets the seconds between checkpoints, 2 by default.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use muster_benches::{Cluster, Samples, compare, describe_machine, is_measurement, rounds, timed};
use muster_tests::{Job, until};
use serde_json::Value;

const BENCHES: &str = env!("CARGO_MANIFEST_DIR");
const RANK_COUNT: usize = 4;
const FAULT_EVERY: Duration = Duration::from_secs(15);
const PARTS: [&str; 4] = ["barriers", "restarts", "goodput-default", "goodput-survivors"];

fn barriers(cluster: &Cluster) {
    let command = ["python3", &format!("{BENCHES}/scripts/barriers.py"), &rounds(500).to_string()];
    let path = Job::new("barriers", 3, &command).write(cluster.path());
    let (_, output) = timed(&mut cluster.muster(&["run", "--rm", &path.to_string_lossy()]));
    for what in ["step", "barrier"] {
        let mut samples = Samples::default();
        for line in String::from_utf8_lossy(&output.stdout).lines() {
            if let Some((_, seconds)) = line.split_once(&format!("] {what} ")) {
                samples.add(Duration::from_secs_f64(seconds.parse().expect("a number")));
            }
        }
        let [median, p99] = [0.5, 0.99].map(|share| samples.quantile(share) * 1000.0);
        println!("| {what} of 4 ranks | {median:.2} ms | p99 {p99:.2} ms |");
    }
}

/// A rank that has made a step.
struct Stepped {
    pid: String,
    torch: PathBuf,
}

/// Waits until all ranks have made their first step after `restarts` restarts.
fn stepped(folder: &Path, restarts: usize) -> Stepped {
    until("all ranks step", || {
        let text = fs::read_to_string(folder.join("stepped")).ok()?;
        let (pid, torch) = text.lines().nth((restarts + 1) * RANK_COUNT - 1)?.split_once(' ')?;
        Some(Stepped { pid: pid.into(), torch: torch.into() })
    })
}

/// Repeatedly kills a rank that is training. Returns the time of each recovery.
fn kills(folder: &Path, times: usize, every: Duration) -> Samples {
    let mut samples = Samples::default();
    let mut victim = stepped(folder, 0);
    let mut killed = Instant::now();
    for restarts in 1..=times {
        until("the next fault is due", || (killed.elapsed() >= every).then_some(()));
        killed = Instant::now();
        timed(Command::new("kill").args(["-9", &victim.pid]));
        victim = stepped(folder, restarts);
        samples.add(killed.elapsed());
    }
    samples
}

fn torchrun(bin: &Path, script: &str) -> Samples {
    let folder = tempfile::tempdir().expect("room");
    let mut launcher = Command::new(bin.join("torchrun"))
        .args([
            "--standalone",
            "--max-restarts=100",
            &format!("--nproc-per-node={RANK_COUNT}"),
            script,
        ])
        // Otherwise new ranks find the addresses of the old ones in its store.
        .env("TORCH_DISABLE_SHARE_RDZV_TCP_STORE", "1")
        .env("PYTHONPATH", format!("{BENCHES}/../python"))
        .current_dir(&folder)
        .stderr(Stdio::null())
        .spawn()
        .expect("the environment has it");
    let samples = kills(folder.path(), 7, Duration::ZERO);
    timed(Command::new("kill").arg(launcher.id().to_string()));
    launcher.wait().expect("it is our child");
    samples
}

/// Submits the training in the variant that `name` describes: `warm` and `cold` set the annotation,
/// and the script looks for `survivors`. Returns its folder.
fn submit(cluster: &Cluster, name: &str, script: &str) -> PathBuf {
    let folder = cluster.path().join(name);
    fs::create_dir(&folder).expect("room");
    let mut job =
        Job::new(name, RANK_COUNT as u32 - 1, &["python", script]).image("pytorch/pytorch:latest");
    if let Ok(seconds) = std::env::var("SAVE_EVERY") {
        job = job.env("SAVE_EVERY", &seconds);
    }
    if name.starts_with("warm") || name.starts_with("cold") {
        job = job.each_template(|template| {
            template["metadata"]["annotations"]["muster.dev/warm"] =
                name.starts_with("warm").to_string().into();
        });
    }
    let file = job.write(&folder);
    timed(cluster.muster(&["apply", "-f", &file.to_string_lossy()]).current_dir(&folder));
    folder
}

fn restarts(cluster: &Cluster, script: &str) {
    let unmodified = format!("{BENCHES}/scripts/recovery_unmodified.py");
    let mut ours = Samples::default();
    let mut torch = PathBuf::new();
    // Without checkpoints, consecutive restarts are delayed on purpose, so each job is killed once.
    for round in 0..5 {
        let name = format!("unmodified-{round}");
        let folder = submit(cluster, &name, &unmodified);
        ours.add(Duration::from_secs_f64(kills(&folder, 1, FAULT_EVERY).median()));
        torch = stepped(&folder, 0).torch;
        timed(&mut cluster.muster(&["delete", &name]));
    }
    // ENVIRONMENT/lib/pythonX.Y/site-packages/torch/__init__.py
    let bin = torch.ancestors().nth(5).expect("an environment").join("bin");
    let theirs = torchrun(&bin, &unmodified);
    compare("kill -9 to the next step, unmodified", &ours, "torchrun", &theirs);
    for name in ["default", "default-survivors", "warm", "cold"] {
        let ours = kills(&submit(cluster, name, script), 5, FAULT_EVERY);
        timed(&mut cluster.muster(&["delete", name]));
        compare(&format!("kill -9 to the next step, {name}"), &ours, "torchrun", &theirs);
    }
}

fn goodput(cluster: &Cluster, name: &str, script: &str) {
    let every = if is_measurement() { FAULT_EVERY } else { Duration::ZERO };
    let submitted = Instant::now();
    let folder = submit(cluster, name, script);
    stepped(&folder, 0);
    let start = submitted.elapsed().as_secs_f64();
    let recoveries = kills(&folder, rounds(40), every);
    let (_, listing) = timed(&mut cluster.muster(&["checkpoints", "ls", name, "-o", "json"]));
    timed(&mut cluster.muster(&["delete", name]));
    let listing: Value = serde_json::from_slice(&listing.stdout).expect("JSON");
    let [productive, held] =
        ["productiveSeconds", "heldSeconds"].map(|key| listing[key].as_f64().expect("seconds"));
    let recovering = recoveries.total();
    println!(
        "| goodput, {name} | {:.1} % ({productive} s of {held} s) | first start {start:.1} s, \
         recoveries {recovering:.1} s, checkpoints and repeated steps {:.1} s |",
        100.0 * productive / held,
        held - productive - start - recovering,
    );
    println!("| kill -9 to the next step, {name} | {recoveries} | |");
}

fn main() {
    let selected: Vec<String> =
        std::env::args().skip(1).filter(|argument| PARTS.contains(&argument.as_str())).collect();
    let is_selected = |part: &str| selected.is_empty() || selected.iter().any(|name| name == part);
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let script = format!("{BENCHES}/scripts/recovery.py");
    if is_selected("barriers") {
        barriers(&cluster);
    }
    if is_selected("goodput-survivors") {
        goodput(&cluster, "warm-survivors", &script);
    }
    if is_measurement() && is_selected("goodput-default") {
        goodput(&cluster, "no-annotation", &script);
    }
    if is_measurement() && is_selected("restarts") {
        restarts(&cluster, &script);
    }
}
