//! Measures `muster run` in the allocations of a real Slurm with two nodes, beside `srun torchrun`.
//!
//! Arguments select parts: `start` for the time from a script's start to the first all-reduce,
//! `recovery` for the time from `kill -9` of a rank to the next step, and `costs` for an ended
//! job's calls to Slurm's controller, its files, and the listing of 1,000 such jobs.

use std::time::{Duration, Instant};

use muster_benches::{Samples, compare, describe_machine, is_selected, rounds};
use muster_tests::{SlurmSite, TeamCluster, environment_with, until};

const BENCHES: &str = env!("CARGO_MANIFEST_DIR");
const MUSTER: &str = "muster run --nodes all -- python";
/// Without the variable, restarted ranks find the addresses of the old ones in torchrun's store.
const TORCHRUN: &str = "TORCH_DISABLE_SHARE_RDZV_TCP_STORE=1 PYTHONPATH=python srun torchrun \
    --nnodes=2 --rdzv-backend=c10d --rdzv-endpoint=n1:29500 --max-restarts=100";
/// Long enough for a standby to be prepared.
const RESTART_INTERVAL: Duration = Duration::from_secs(25);
const JOBS: &str = "~/.local/share/muster-slurm";

/// A site, and the line that activates an environment with PyTorch there.
struct Bench {
    site: SlurmSite,
    activation: String,
}

impl Bench {
    fn submit(&self, script: &str) -> String {
        self.site.submit("--nodes=2 --exclusive", &format!("{}\n{script}", self.activation))
    }

    fn first_all_reduce(&self, launcher: &str) -> Duration {
        let job = self.submit(&format!("echo started $EPOCHREALTIME; {launcher} hello.py"));
        let output = self.site.wait_for_end(&job);
        let times = |word: &'static str| {
            output.lines().filter_map(move |line| line.split_once(word)?.1.parse::<f64>().ok())
        };
        let started = times("started ").next().expect("the script has started");
        // torch with gloo sometimes aborts at its exit, and the ranks then start again.
        let last = times("allreduce ").take(2).reduce(f64::max);
        Duration::from_secs_f64(last.unwrap_or_else(|| panic!("{output}")) - started)
    }

    /// Returns how long the training takes to recover from each kill of the rank on `n2`.
    fn recoveries(&self, launcher: &str, interval: Duration) -> Samples {
        self.site.sh("rm -rf stepped checkpoints").ok();
        let job = self.submit(&format!("LOADER_WORKERS=0 {launcher} recovery_ddp.py"));
        let wait_for_start = |restarts: usize| {
            let count = || self.site.read("stepped").lines().count();
            until("both ranks step", || (count() >= 2 * (restarts + 1)).then_some(()));
        };

        wait_for_start(0);
        let mut samples = Samples::default();
        for restarts in 1..=rounds(3) {
            let recovered = Instant::now();
            until("the next fault is due", || (recovered.elapsed() >= interval).then_some(()));
            // The process ids of the two nodes overlap, so the command line is checked too.
            let kill = "for pid in $(tail -n 2 stepped | cut -d' ' -f1); do \
                grep -qs recovery_ddp /proc/$pid/cmdline && echo $EPOCHREALTIME && \
                exec kill -9 $pid; done";
            std::fs::write(self.site.path("kill.sh"), kill).expect("room");
            let line = format!("srun --overlap --jobid={job} -N1 -n1 -w n2 bash kill.sh");
            let killed: f64 = self.site.sh(&line).ok().stdout.trim().parse().expect("a time");

            wait_for_start(restarts);
            let stepped = self.site.sh("date -r stepped +%s.%N").ok().stdout;
            samples.add(Duration::from_secs_f64(
                stepped.trim().parse::<f64>().expect("a time") - killed,
            ));
        }
        self.site.sh(&format!("scancel {job}")).ok();
        self.site.wait_for_end(&job);
        samples
    }

    fn costs(&self) {
        // Asking Slurm whether the job has ended would count as a call.
        let calls = "sdiag | awk '$1 == \"guest\" { sub(/.*count:/, \"\"); print $1 }'";
        let job = self.submit(&format!(
            "before=$({calls}); {MUSTER} hello.py; echo calls $(($({calls}) - before - 1))"
        ));
        let count = until("the job ends", || {
            Some(self.site.output(&job).split_once("calls ")?.1.split_once('\n')?.0.to_owned())
        });
        self.site.wait_for_end(&job);
        println!("| calls to Slurm's controller | {count} | | |");

        let files = format!(
            "find {JOBS}/site-{job} '(' -name logs -o -name folders -o -name '*.log' ')' -prune \
             -o -type f -printf '%s\\n' | awk '{{ sum += $1 }} END {{ print NR \" files, \" sum }}'"
        );
        let size = self.site.sh(&files).ok().stdout;
        println!("| left beside logs and code | {} bytes | | |", size.trim());

        let copy =
            format!("cd {JOBS}; for id in $(seq 1001 2000); do cp -al site-{job} site-$id; done");
        self.site.sh(&copy).ok();
        let mut samples = Samples::default();
        for _ in 0..rounds(7) {
            let started = Instant::now();
            self.site.sh("muster get runs").ok();
            samples.add(started.elapsed());
        }
        println!("| `muster get runs` with 1,000 ended jobs | {samples} | | |");
    }
}

fn main() {
    println!("{}", describe_machine());
    let environment = environment_with(TeamCluster::PACKAGES);
    let Some(site) = SlurmSite::with_environment(&environment, &[]) else { return };
    let mut copy = std::process::Command::new("cp");
    copy.args(["-r", "scripts/hello.py", "scripts/recovery_ddp.py", "../python"]);
    muster_benches::timed(copy.arg(site.path(".")).current_dir(BENCHES));
    let bench = Bench { site, activation: format!("PATH={}/bin:$PATH", environment.display()) };

    if is_selected("start") {
        let mut ours = Samples::default();
        let mut theirs = Samples::default();
        for _ in 0..rounds(5) {
            ours.add(bench.first_all_reduce(MUSTER));
            theirs.add(bench.first_all_reduce(TORCHRUN));
        }
        compare("script's start to first all-reduce", &ours, "srun torchrun", &theirs);
    }
    if is_selected("recovery") {
        let ours = bench.recoveries(MUSTER, RESTART_INTERVAL);
        let theirs = bench.recoveries(TORCHRUN, Duration::ZERO);
        compare("kill -9 to the next step", &ours, "srun torchrun", &theirs);
    }
    if is_selected("costs") {
        bench.costs();
    }
}
