//! Measures the cost of a step and of a barrier; the time from `kill -9` of a rank to the next step
//! of all ranks; and the goodput of a Trainer script that loses a rank every minute. The peer is
//! `torchrun --max-restarts`. The trainings have default settings and the full environment, and
//! the Trainer script has `--auto-resume`.
//!
//! Arguments select parts: `barriers`, `restarts`, `goodput`, `large` for the goodput, recovery and
//! pauses with GPT-2's state, and `steps` for the speed of an undisturbed training. Without any,
//! all parts run. `trainer` runs only that script's restarts. `restarts` waits for the standbys
//! before each kill, whereas `goodput` and `large` kill on schedule.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use muster_benches::{
    Cluster, Samples, compare, describe_machine, is_measurement, is_selected, rounds, timed,
};
use muster_tests::{Job, TeamCluster, until_within};
use serde_json::Value;
use tempfile::TempDir;

const BENCHES: &str = env!("CARGO_MANIFEST_DIR");
const TRAINER: &str = "recovery_trainer.py";
const RANK_COUNT: usize = 2;
/// The shortest time between kills. It usually suffices to start the standbys of all processes.
const RESTART_INTERVAL: Duration = Duration::from_secs(25);
const GOODPUT_INTERVAL: Duration = Duration::from_secs(60);
/// The seconds between kills, whose mean is that interval. Equal ones would always hit the same
/// phase between two saves.
const SECONDS_BETWEEN_KILLS: [u64; 10] = [60, 35, 80, 50, 70, 45, 90, 30, 65, 75];
const PAUSE_PER_USUAL_GAP: f64 = 10.0;
/// How long to wait for the standbys. The shim gives one up after five minutes of imports.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(330);
const STANDBY_POLL_INTERVAL: Duration = Duration::from_secs(1);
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
fn stepped(folder: &Path, ranks: usize, restarts: usize) -> Stepped {
    until_within(START_TIMEOUT, "all ranks step", || {
        let text = fs::read_to_string(folder.join("stepped")).ok()?;
        let (pid, torch) = text.lines().nth((restarts + 1) * ranks - 1)?.split_once(' ')?;
        Some(Stepped { pid: pid.into(), torch: torch.into() })
    })
}

#[derive(Default)]
struct Kills {
    /// When each happened, in seconds since the epoch.
    times: Vec<f64>,
    recoveries: Samples,
}

/// Repeatedly kills a rank that is training. It calls `before_kill` after each delay.
fn kills(
    folder: &Path,
    ranks: usize,
    earlier_kills: usize,
    delays: &[Duration],
    before_kill: impl Fn(),
) -> Kills {
    let mut kills = Kills::default();
    let mut victim = stepped(folder, ranks, earlier_kills);
    let mut killed = Instant::now();
    for (restarts, delay) in (earlier_kills + 1..).zip(delays) {
        until_within(2 * GOODPUT_INTERVAL, "the next fault is due", || {
            (killed.elapsed() >= *delay).then_some(())
        });
        before_kill();
        killed = Instant::now();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set");
        kills.times.push(now.as_secs_f64());
        timed(Command::new("kill").args(["-9", &victim.pid]));
        victim = stepped(folder, ranks, restarts);
        kills.recoveries.add(killed.elapsed());
    }
    kills
}

fn trainer_script() -> String {
    format!("{BENCHES}/scripts/{TRAINER}")
}

fn torchrun_command(bin: &Path, ranks: usize, script: &str, folder: &Path) -> Command {
    let mut command = Command::new(bin.join("torchrun"));
    command
        .args(["--standalone", "--max-restarts=100", &format!("--nproc-per-node={ranks}"), script])
        // Otherwise new ranks find the addresses of the old ones in its store.
        .env("TORCH_DISABLE_SHARE_RDZV_TCP_STORE", "1")
        .env("PYTHONPATH", format!("{BENCHES}/../python"))
        .current_dir(folder);
    command
}

/// Runs a launcher until `measure` returns.
fn while_running<T>(mut launcher: Command, measure: impl FnOnce() -> T) -> T {
    launcher.stdout(Stdio::null()).stderr(Stdio::null());
    let mut launcher = launcher.spawn().expect("the environment has it");
    let result = measure();
    timed(Command::new("kill").arg(launcher.id().to_string()));
    launcher.wait().expect("it is our child");
    result
}

fn torchrun(bin: &Path, script: &str, workers: u32) -> Samples {
    let folder = tempfile::tempdir().expect("room");
    let mut command = torchrun_command(bin, RANK_COUNT, script, folder.path());
    command.env("LOADER_WORKERS", workers.to_string());
    while_running(command, || {
        kills(folder.path(), RANK_COUNT, 0, &[Duration::ZERO; 5], || ()).recoveries
    })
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

/// Waits until a job's next restart would be warm. On a slow machine, the standbys' imports take
/// longer than [`RESTART_INTERVAL`].
#[expect(clippy::disallowed_methods, reason = "more frequent requests would slow the imports down")]
fn wait_until_warm(cluster: &Cluster, job: &str) {
    let started = Instant::now();
    loop {
        let (_, output) = timed(&mut cluster.muster(&["describe", job, "-o", "json"]));
        let description: Value = serde_json::from_slice(&output.stdout).expect("it prints JSON");
        let next = &description["nextRestart"];
        if next["warm"] == true {
            return;
        }
        assert!(
            started.elapsed() < STANDBY_TIMEOUT,
            "the next restart of {job} stays cold: {next}"
        );
        std::thread::sleep(STANDBY_POLL_INTERVAL);
    }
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
            // On busy cores, a young job gets its standbys only after its first failure.
            kills(&folder, RANK_COUNT, 0, &[Duration::ZERO], || ());
            let wait = || wait_until_warm(cluster, &job);
            let ours = kills(&folder, RANK_COUNT, 1, &[RESTART_INTERVAL; 3], wait).recoveries;
            timed(&mut cluster.muster(&["delete", &job]));

            let bin = programs_beside(&stepped(&folder, RANK_COUNT, 0).torch);
            let theirs = theirs.get_or_insert_with(|| torchrun(&bin, &script, workers));
            compare(&format!("kill -9 to the next step, {job}"), &ours, "torchrun", theirs);
        }
    }
}

/// Takes `ENVIRONMENT/lib/pythonX.Y/site-packages/torch/__init__.py`.
fn programs_beside(torch: &Path) -> PathBuf {
    torch.ancestors().nth(5).expect("an environment").join("bin")
}

/// Returns the numbers that the Trainer script has noted under a name.
fn measured(folder: &Path, name: &str) -> Vec<f64> {
    let text = fs::read_to_string(folder.join("measured")).expect("rank 0 has written it");
    let values = text.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    values.map(|value| value.parse().expect("a number")).collect()
}

fn samples(seconds: impl IntoIterator<Item = f64>) -> Samples {
    let mut samples = Samples::default();
    seconds.into_iter().for_each(|seconds| samples.add(Duration::from_secs_f64(seconds)));
    samples
}

/// Returns the gaps between steps in which the script has saved. The others are far shorter.
fn pauses(folder: &Path) -> Samples {
    let gaps = measured(folder, "gap");
    let usual = samples(gaps.clone()).median();
    samples(gaps.into_iter().filter(|gap| *gap > PAUSE_PER_USUAL_GAP * usual))
}

/// Runs the Trainer script to its end under torchrun, in a new folder.
fn run_undisturbed(bin: &Path, ranks: usize, variables: &[(&str, &str)]) -> TempDir {
    let folder = tempfile::tempdir().expect("room");
    let mut command = torchrun_command(bin, ranks, &trainer_script(), folder.path());
    timed(command.envs(variables.iter().copied()));
    folder
}

/// The steps take long enough to show it if a standby takes their cores.
fn steps(cluster: &Cluster) {
    let count = rounds(400).max(2).to_string();
    let mut medians = [Samples::default(), Samples::default()];
    let mut totals = medians.clone();
    for round in 0..rounds(3) {
        let name = format!("steps-{round}");
        let options = format!("--env STEPS={count} --nproc-per-node {RANK_COUNT} -- python");
        let folder = submit(cluster, &name, &options, &trainer_script());
        let timeout = START_TIMEOUT.as_secs().to_string();
        timed(&mut cluster.muster(&["wait", &name, "--timeout", &timeout]));
        let bin = programs_beside(&stepped(&folder, RANK_COUNT, 0).torch);
        let bare = run_undisturbed(&bin, RANK_COUNT, &[("STEPS", &count)]);

        for (index, folder) in [folder.as_path(), bare.path()].into_iter().enumerate() {
            let steps = samples(measured(folder, "step"));
            medians[index].add_scaled(Duration::from_secs_f64(steps.median()), 1000);
            totals[index].add(Duration::from_secs_f64(steps.total()));
        }
    }
    compare("1,000 times the median step", &medians[0], "torchrun", &medians[1]);
    compare(&format!("{count} undisturbed steps"), &totals[0], "torchrun", &totals[1]);
}

/// A run of the Trainer script that has lost a rank every minute.
struct Disturbed {
    /// The share of the time since the first step that the lasting steps take without a launcher.
    goodput: f64,
    recoveries: Samples,
    /// The recoveries until the next step begins, without the script's set-up and loading.
    launches: Samples,
}

impl Disturbed {
    fn measure(folder: &Path, ranks: usize, step_seconds: f64) -> Self {
        let delays = SECONDS_BETWEEN_KILLS.map(Duration::from_secs);
        let delays: &[_] = if is_measurement() { &delays } else { &[Duration::ZERO] };
        stepped(folder, ranks, 0);
        let started = Instant::now();
        let Kills { times, recoveries } = kills(folder, ranks, 0, delays, || ());
        let elapsed = started.elapsed().as_secs_f64();

        let first_steps = measured(folder, "first");
        let lasting = first_steps.last().expect("it has stepped") - 1.0;
        let launched = measured(folder, "launched").into_iter().skip(1);
        let launches = samples(launched.zip(times).map(|(at, killed)| (at - killed).max(0.0)));
        Self { goodput: lasting * step_seconds / elapsed, recoveries, launches }
    }
}

/// `variables` choose the model. The peer saves with the Trainer, at Young's optimal interval.
fn goodput(cluster: &Cluster, name: &str, ranks: usize, variables: &[(&str, &str)]) {
    let options: Vec<_> = variables.iter().map(|(key, it)| format!("--env {key}={it} ")).collect();
    let options = format!("{}--nproc-per-node {ranks} -- python", options.concat());
    let first = submit(cluster, &format!("{name}-first"), &options, &trainer_script());
    let bin = programs_beside(&stepped(&first, ranks, 0).torch);
    timed(&mut cluster.muster(&["delete", "--force", &format!("{name}-first")]));

    let settings = [("STEPS", "31"), ("SAVE_STEPS", "6")];
    let dcp = (ranks == 1).then_some(("DCP", "1"));
    let bare = run_undisturbed(&bin, ranks, &[variables, &settings, dcp.as_slice()].concat());
    let step_seconds = samples(measured(bare.path(), "step")).median();
    let own_saves = samples(measured(bare.path(), "gap").into_iter().skip(5).step_by(6));

    let folder = submit(cluster, name, &options, &trainer_script());
    let ours = Disturbed::measure(&folder, ranks, step_seconds);
    // Only the large state has pauses to compare. A test run of the small one may have no gaps.
    let our_saves = dcp.map(|_| pauses(&folder)).filter(|pauses| !pauses.is_empty());
    timed(&mut cluster.muster(&["delete", "--force", name]));

    let optimum = (2.0 * own_saves.median() * GOODPUT_INTERVAL.as_secs_f64()).sqrt();
    let save_steps = format!("{:.0}", (optimum / step_seconds).ceil());
    let folder = tempfile::tempdir().expect("room");
    let mut command = torchrun_command(&bin, ranks, &trainer_script(), folder.path());
    command.envs(variables.iter().copied()).env("SAVE_STEPS", &save_steps);
    let theirs = while_running(command, || Disturbed::measure(folder.path(), ranks, step_seconds));

    println!(
        "| goodput, {name} | {:.1} % | torchrun, saving every {save_steps} steps: {:.1} % | {:.2} |",
        100.0 * ours.goodput,
        100.0 * theirs.goodput,
        ours.goodput / theirs.goodput,
    );
    let what = format!("kill -9 to the next step, {name}");
    compare(&what, &ours.recoveries, "torchrun", &theirs.recoveries);
    compare(
        &format!("{what}, without set-up and loading"),
        &ours.launches,
        "torchrun",
        &theirs.launches,
    );
    if let Some(our_saves) = our_saves {
        let what = format!("pause for a save, {name}");
        compare(&what, &our_saves, "the Trainer's save", &own_saves);
        compare(&what, &our_saves, "dcp.async_save", &samples(measured(bare.path(), "dcp")));
    }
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
        goodput(&cluster, "tiny", RANK_COUNT, &[]);
    }
    if is_selected("large") && is_measurement() {
        goodput(&cluster, "gpt2", 1, &[("GPT2", "1")]);
    }
    if is_measurement() {
        restarts(&cluster);
    }
}
