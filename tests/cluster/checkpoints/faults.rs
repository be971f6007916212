//! A DDP training on separate machines that goes through a sequence of faults.

use std::fs;

use muster_tests::{Instance, Job, Machines, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::folders::Disk;
use super::frameworks::example;
use super::{JOB, contains, send_signal};

struct Ddp(Machines);

/// A checkpoint and a loss printed after it, to compare with after a restart.
struct Baseline {
    path: String,
    step: u64,
    generations: usize,
    loss: String,
}

impl Ddp {
    fn listing(&self) -> Value {
        self.0.muster(&["checkpoints", "ls", JOB, "-o", "json"]).ok().json()
    }

    /// Waits for a line containing `start` in the current generation's log, and returns the rest of
    /// it.
    fn printed(&self, start: &str) -> String {
        until(start, || {
            let logs = self.0.muster(&["logs", JOB]).stdout;
            Some(logs.split_once(start)?.1.split_once('\n')?.0.to_owned())
        })
    }

    fn loss_after(&self, step: u64) -> String {
        self.printed(&format!("step {}: loss ", step / 10 * 10 + 20))
    }

    fn baseline(&self) -> Baseline {
        let path = self.0.muster(&["checkpoints", "save", JOB]).ok().stdout.trim().to_owned();
        let generations = self.listing()["generations"].as_array().expect("a list").clone();
        let step = generations.last().and_then(|last| last["savedStep"].as_u64()).expect("a step");
        Baseline { path, step, generations: generations.len(), loss: self.loss_after(step) }
    }

    fn assert_resumes_from(&self, baseline: &Baseline) {
        let next = until("a later generation steps", || {
            let listing = self.listing();
            let last = listing["generations"].as_array()?[baseline.generations..].last()?;
            last["lastStep"].is_u64().then(|| last.clone())
        });
        assert_eq!(next["resumedStep"], baseline.step);
        assert_eq!(self.loss_after(baseline.step), baseline.loss);
    }

    fn signal_worker(&self, signal: Signal) {
        send_signal(self.printed("rank 1 (pid ").split(')').next().expect("a pid"), signal);
    }

    fn machine_of_worker(&self) -> usize {
        let pods = self.0.muster(&["get", "pods", "-o", "json"]).ok().json();
        let node = pods["items"][1]["spec"]["nodeName"].as_str().expect("it is placed");
        node.trim_start_matches("node-").parse().expect("a number")
    }
}

impl Drop for Ddp {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.0.muster(&["describe", JOB]).stdout);
        }
    }
}

#[test]
#[ignore = "long: a DDP training through one fault after the other"]
fn after_each_fault_the_loss_goes_on_from_the_committed_step() {
    let Some(disk) = Disk::new() else { return };
    let Some(machines) = Machines::start(3, 3) else { return };
    // The simulated machines have no package access, so build the environment first.
    Instance::new().muster(&["env", "build", "pytorch/pytorch:latest"]).ok();
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    let command = [
        "python",
        &example("train.py"),
        "--steps=9999999",
        "--save-every=9999999",
        "--print-every=10",
    ];
    let job =
        Job::new(JOB, 1, &command).image("pytorch/pytorch:latest").each_template(|template| {
            template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
            template["spec"]["containers"][0]["workingDir"] = json!(disk.path());
        });
    let job = job.env("OMP_NUM_THREADS", "1").write(machines.shared());
    machines.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
    let mut ddp = Ddp(machines);
    until("it steps", || ddp.listing()["generations"][0]["lastStep"].as_u64());

    let baseline = ddp.baseline();
    let killed = [ddp.0.leader(&[0, 1, 2]), ddp.machine_of_worker()];
    ddp.signal_worker(Signal::KILL);
    for machine in &killed {
        ddp.0.kill(*machine);
    }
    for machine in &killed {
        ddp.0.launch(*machine);
    }
    ddp.assert_resumes_from(&baseline);

    let baseline = ddp.baseline();
    let torn = ddp.baseline();
    fs::write(format!("{}/state.pt", torn.path), "PK").expect("the file system is writable");
    ddp.signal_worker(Signal::STOP);
    ddp.assert_resumes_from(&baseline);

    let baseline = ddp.baseline();
    let ballast = disk.fill();
    contains(&ddp.0.muster(&["checkpoints", "save", JOB]).stderr, "no checkpoint was committed");
    ddp.assert_resumes_from(&baseline);
    drop(ballast);

    let baseline = ddp.baseline();
    let lost = ddp.machine_of_worker();
    ddp.0.net.partition(&[lost], &(0..6).filter(|other| *other != lost).collect::<Vec<_>>());
    ddp.assert_resumes_from(&baseline);
    assert_ne!(ddp.machine_of_worker(), lost);
    ddp.0.muster(&["checkpoints", "verify", JOB]).ok();
}
