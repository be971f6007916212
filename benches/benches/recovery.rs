//! Measures the cost of a step and of a barrier; the time from `kill -9` of a rank to the next step
//! of all ranks, compared with `torchrun --max-restarts`; and the goodput of a Trainer script that
//! loses a rank every minute. The trainings have default settings and the full environment, and
//! the Trainer script has `--auto-resume`.
//!
//! Arguments select parts: `barriers`, `restarts`, `goodput`, and `steps` for the speed of an
//! undisturbed training. Without any, all parts run. `trainer` runs only that script's restarts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use muster_benches::{
    Cluster, Samples, compare, describe_machine, is_measurement, is_selected, rounds, timed,
};
use muster_tests::{Job, TeamCluster, until_within};
use serde_json::Value;

const BENCHES: &str = env!("CARGO_MANIFEST_DIR");
const TRAINER: &str = "recovery_trainer.py";
const RANK_COUNT: usize = 2;
/// Long enough for a standby to be prepared.
const RESTART_INTERVAL: Duration = Duration::from_secs(25);
const GOODPUT_INTERVAL: Duration = Duration::from_secs(60);
/// The first start may have to build the environment.
const START_TIMEOUT: Duration = Duration::from_secs(1800);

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
    until_within(START_TIMEOUT, "all ranks step", || {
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
        until_within(2 * GOODPUT_INTERVAL, "the next fault is due", || {
            (killed.elapsed() >= every).then_some(())
        });
        killed = Instant::now();
        timed(Command::new("kill").args(["-9", &victim.pid]));
        victim = stepped(folder, restarts);
        samples.add(killed.elapsed());
    }
    samples
}

fn torchrun(bin: &Path, script: &str, workers: u32) -> Samples {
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
        .env("LOADER_WORKERS", workers.to_string())
        .env("PYTHONPATH", format!("{BENCHES}/../python"))
        .current_dir(&folder)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the environment has it");
    let samples = kills(folder.path(), 5, Duration::ZERO);
    timed(Command::new("kill").arg(launcher.id().to_string()));
    launcher.wait().expect("it is our child");
    samples
}

/// Starts a job in a folder of its own, and returns that folder. `launcher` precedes the script.
fn submit(cluster: &Cluster, name: &str, launcher: &str, script: &str) -> PathBuf {
    let folder = cluster.path().join(name);
    fs::create_dir(&folder).expect("room");
    let mut run = cluster.muster(&["run", "--detach", "--name", name, "--image", "python"]);
    if script.ends_with(TRAINER) {
        run.arg("--auto-resume");
    }
    run.args(["--packages", TeamCluster::PACKAGES]).args(launcher.split(' ')).arg(script);
    timed(run.current_dir(&folder));
    folder
}

fn restarts(cluster: &Cluster) {
    let direct = format!("--nproc-per-node {RANK_COUNT} -- python");
    let launched = format!("-- torchrun --standalone --nproc-per-node {RANK_COUNT}");
    let cases = [("ddp", "ddp", 0), ("ddp-with-workers", "ddp", 4), ("trainer", "trainer", 0)];
    for (name, script, workers) in cases {
        if !is_selected("restarts") && !is_selected(name) {
            continue;
        }
        let script = format!("{BENCHES}/scripts/recovery_{script}.py");
        let limit = if workers > 0 { "--memory 4G " } else { "" };
        let mut theirs = None;
        for (how, launcher) in [("python", &direct), ("torchrun", &launched)] {
            let job = format!("{name}-{how}");
            let options = format!("{limit}--env LOADER_WORKERS={workers} {launcher}");
            let folder = submit(cluster, &job, &options, &script);
            let ours = kills(&folder, 3, RESTART_INTERVAL);
            timed(&mut cluster.muster(&["delete", &job]));

            let bin = programs_beside(&stepped(&folder, 0).torch);
            let theirs = theirs.get_or_insert_with(|| torchrun(&bin, &script, workers));
            compare(&format!("kill -9 to the next step, {job}"), &ours, "torchrun", theirs);
        }
    }
}

/// Takes `ENVIRONMENT/lib/pythonX.Y/site-packages/torch/__init__.py`.
fn programs_beside(torch: &Path) -> PathBuf {
    torch.ancestors().nth(5).expect("an environment").join("bin")
}

/// The steps take long enough to include the preparation of a standby.
fn steps(cluster: &Cluster) {
    let script = format!("{BENCHES}/scripts/{TRAINER}");
    let count = rounds(400).to_string();
    let result = |folder: &Path| {
        let text = fs::read_to_string(folder.join("result")).expect("rank 0 has written it");
        let (seconds, torch) = text.split_once(' ').expect("two fields");
        (Duration::from_secs_f64(seconds.parse().expect("a number")), PathBuf::from(torch))
    };

    let mut ours = Samples::default();
    let mut theirs = Samples::default();
    for round in 0..rounds(3) {
        let name = format!("steps-{round}");
        let options = format!("--env STEPS={count} --nproc-per-node {RANK_COUNT} -- python");
        let folder = submit(cluster, &name, &options, &script);
        let timeout = START_TIMEOUT.as_secs().to_string();
        timed(&mut cluster.muster(&["wait", &name, "--timeout", &timeout]));
        let (took, torch) = result(&folder);
        ours.add(took);

        let mut bare = Command::new(programs_beside(&torch).join("torchrun"));
        bare.args(["--standalone", &format!("--nproc-per-node={RANK_COUNT}"), &script]);
        timed(bare.env("STEPS", &count).current_dir(&folder));
        theirs.add(result(&folder).0);
    }
    compare(&format!("{count} undisturbed steps"), &ours, "torchrun", &theirs);
}

/// Returns how many seconds a job has been productive, and how many it has held its nodes.
fn job_times(cluster: &Cluster, name: &str) -> [f64; 2] {
    let (_, listing) = timed(&mut cluster.muster(&["checkpoints", "ls", name, "-o", "json"]));
    let listing: Value = serde_json::from_slice(&listing.stdout).expect("JSON");
    ["productiveSeconds", "heldSeconds"].map(|key| listing[key].as_f64().expect("seconds"))
}

fn goodput(cluster: &Cluster) {
    let name = "goodput";
    let every = if is_measurement() { GOODPUT_INTERVAL } else { Duration::ZERO };
    let script = format!("{BENCHES}/scripts/{TRAINER}");
    let folder =
        submit(cluster, name, &format!("--nproc-per-node {RANK_COUNT} -- python"), &script);
    stepped(&folder, 0);
    let [_, start] = job_times(cluster, name);
    let recoveries = kills(&folder, rounds(10), every);
    let [productive, held] = job_times(cluster, name);
    timed(&mut cluster.muster(&["delete", name]));
    let recovering = recoveries.total();
    println!(
        "| goodput | {:.1} % ({productive} s of {held} s) | {:.1} % after the first start | \
         first start {start:.1} s, recoveries {recovering:.1} s, checkpoints and repeated \
         steps {:.1} s |",
        100.0 * productive / held,
        100.0 * productive / (held - start),
        held - productive - start - recovering,
    );
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    if is_selected("barriers") {
        barriers(&cluster);
    }
    if is_selected("steps") {
        steps(&cluster);
    }
    if is_selected("goodput") {
        goodput(&cluster);
    }
    if is_measurement() {
        restarts(&cluster);
    }
}
