//! Programs that use the Python module while ranks, agents and leaders are killed.

mod background;
mod barriers;
mod diagnosis;
mod divergence;
mod endings;
mod faults;
mod folders;
mod frameworks;
mod histories;
mod module;
mod pins;
mod preemption;
mod project;
mod restarts;
mod resuming;
mod saved_runs;
mod sequences;
mod storage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use muster_tests::{Instance, Job, Outcome, script_path, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const JOB: &str = "saving";

/// Returns a job with three ranks of `saving.py`, which passes `settings` to `muster.init`.
fn saving_job(settings: &Value) -> Job {
    let job = Job::new(JOB, 2, &["python3", &script_path("saving.py"), &settings.to_string()]);
    job.each_template(|template| template["spec"]["terminationGracePeriodSeconds"] = 200.into())
}

/// A handle to the test's job.
#[derive(Clone, Copy)]
struct Training<'a>(&'a Instance);

impl<'a> Training<'a> {
    fn submit(instance: &'a Instance, job: Job) -> Self {
        instance.submit(job).ok();
        Self(instance)
    }

    fn start(instance: &'a Instance, settings: &Value) -> Self {
        let training = Self::submit(instance, saving_job(settings));
        training.wait_for_resume(1, 0);
        training
    }

    /// Returns the output of `muster checkpoints ls`.
    fn listing(self) -> Value {
        self.0.muster(&["checkpoints", "ls", JOB, "-o", "json"]).ok().json()
    }

    fn folder(self) -> PathBuf {
        self.listing()["folder"].as_str().expect("a folder").into()
    }

    /// Returns the steps of the committed checkpoints.
    fn committed_steps(self) -> Vec<u64> {
        let listing = self.listing();
        listing["checkpoints"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|checkpoint| checkpoint["step"].as_u64())
            .collect()
    }

    /// Waits until `generation` is training, and asserts that all its ranks resumed from `step`.
    fn wait_for_resume(self, generation: usize, step: u64) {
        until("it steps", || self.listing()["generations"][generation - 1]["lastStep"].as_u64());
        let logs = self.0.wait_for_logs(JOB, "resumes from", 3);
        assert_eq!(logs.matches(&format!("resumes from {step}.")).count(), 3, "{logs}");
    }

    /// Requests a checkpoint, waits until its directory has its final name, and returns its step.
    fn save(self) -> u64 {
        let path = PathBuf::from(self.0.muster(&["checkpoints", "save", JOB]).ok().stdout.trim());
        until("it is renamed", || path.exists().then_some(()));
        self.committed_steps().pop().expect("it was committed")
    }

    /// Requests a checkpoint, and returns the pending command once all ranks but rank 1 have
    /// finished.
    fn save_halfway(self) -> Child {
        self.set_marker("hold-save-1");
        let mut command = self.0.command(&["checkpoints", "save", JOB]);
        let pending =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        let folder = self.folder();
        until("the others have written", || {
            let staging = self.entries().into_iter().find(|name| name.starts_with(".staging"))?;
            let has = |file: &&str| folder.join(&staging).join(file).exists();
            [".muster/0.json", "1.txt", ".muster/2.json"].iter().all(has).then_some(())
        });
        pending
    }

    /// Lists the job's folder, without the links that keep the paths of committed checkpoints
    /// valid.
    fn entries(self) -> Vec<String> {
        let folder = self.folder();
        let mut entries = names(&folder);
        entries.retain(|name| !(name.starts_with(".staging-") && folder.join(name).is_symlink()));
        entries
    }

    /// Creates a marker file that makes the training script misbehave.
    fn set_marker(self, marker: &str) {
        fs::write(self.0.data().join(marker), "").expect("the file system is writable");
    }

    fn clear_marker(self, marker: &str) {
        fs::remove_file(self.0.data().join(marker)).expect("the marker was set");
    }

    fn signal(self, rank: u32, signal: Signal) {
        let pid =
            fs::read_to_string(self.0.data().join(format!("pid-{rank}"))).expect("it has begun");
        send_signal(&pid, signal);
    }

    #[track_caller]
    fn assert_described(self, text: &str) {
        contains(&self.0.muster(&["describe", JOB]).ok().stdout, text);
    }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("it exists").flatten();
    let mut names: Vec<String> =
        entries.map(|entry| entry.file_name().to_string_lossy().into()).collect();
    names.sort();
    names
}

fn send_signal(pid: &str, signal: Signal) {
    kill_process(pid.parse().ok().and_then(Pid::from_raw).expect("a pid"), signal)
        .expect("it runs");
}

fn outcome(child: Child) -> Outcome {
    Outcome::of(child.wait_with_output().expect("it ends"))
}

#[track_caller]
fn contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
