//! One DDP training on separate machines, through one fault after the other.

use std::fs;

use muster_tests::{Job, Machines, Place, is_long_run, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::folders::Disk;
use super::frameworks::example;
use super::{JOB, contains, send};

struct Ddp(Machines);

/// A checkpoint, and a loss that came after it.
struct Mark {
    path: String,
    step: u64,
    generations: usize,
    loss: String,
}

impl Ddp {
    fn shown(&self) -> Value {
        self.0.muster(&["checkpoints", "ls", JOB, "-o", "json"]).ok().json()
    }

    /// The rest of a line in the log of the current generation.
    fn printed(&self, start: &str) -> String {
        until(start, || {
            let logs = self.0.muster(&["logs", JOB]).stdout;
            Some(logs.split_once(start)?.1.split_once('\n')?.0.to_owned())
        })
    }

    fn loss_after(&self, step: u64) -> String {
        self.printed(&format!("step {}: loss ", step / 10 * 10 + 20))
    }

    fn mark(&self) -> Mark {
        let path = self.0.muster(&["checkpoint", JOB]).ok().stdout.trim().to_owned();
        let generations = self.shown()["generations"].as_array().expect("a list").clone();
        let step = generations.last().and_then(|last| last["savedStep"].as_u64()).expect("a step");
        Mark { path, step, generations: generations.len(), loss: self.loss_after(step) }
    }

    fn goes_on_from(&self, mark: &Mark) {
        let next = until("a later generation steps", || {
            let shown = self.shown();
            let last = shown["generations"].as_array()?[mark.generations..].last()?;
            last["lastStep"].is_u64().then(|| last.clone())
        });
        assert_eq!(next["resumedStep"], mark.step);
        assert_eq!(self.loss_after(mark.step), mark.loss);
    }

    fn signal_worker(&self, signal: Signal) {
        send(self.printed("rank 1 (pid ").split(')').next().expect("a pid"), signal);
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
fn after_each_fault_the_loss_goes_on_from_the_committed_step() {
    if !is_long_run("a DDP training through one fault after the other") {
        return;
    }
    let Some(disk) = Disk::new() else { return };
    let Some(machines) = Machines::start(3, 3) else { return };
    // Where the machines are, nothing can be fetched.
    Place::new().muster(&["env", "build", "pytorch/pytorch:latest"]).ok();
    let cpus = std::thread::available_parallelism().expect("some").get();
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
    until("it steps", || ddp.shown()["generations"][0]["lastStep"].as_u64());

    let mark = ddp.mark();
    let killed = [ddp.0.leader(&[0, 1, 2]), ddp.machine_of_worker()];
    ddp.signal_worker(Signal::KILL);
    killed.iter().for_each(|machine| ddp.0.kill(*machine));
    killed.iter().for_each(|machine| ddp.0.launch(*machine));
    ddp.goes_on_from(&mark);

    let (mark, torn) = (ddp.mark(), ddp.mark());
    fs::write(format!("{}/state.pt", torn.path), "PK").expect("room");
    ddp.signal_worker(Signal::STOP);
    ddp.goes_on_from(&mark);

    let (mark, ballast) = (ddp.mark(), disk.fill());
    contains(&ddp.0.muster(&["checkpoint", JOB]).stderr, "no checkpoint was committed");
    ddp.goes_on_from(&mark);
    drop(ballast);

    let (mark, lost) = (ddp.mark(), ddp.machine_of_worker());
    ddp.0.net.part(&[lost], &(0..6).filter(|other| *other != lost).collect::<Vec<_>>());
    ddp.goes_on_from(&mark);
    assert_ne!(ddp.machine_of_worker(), lost);
    ddp.0.muster(&["checkpoints", "verify", JOB]).ok();
}
