//! Programs that use the Python module, while ranks, agents and leaders die.

mod barriers;
mod diagnosis;
mod endings;
mod faults;
mod folders;
mod frameworks;
mod module;
mod restarts;
mod storage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use muster_tests::{Job, Outcome, Place, ddp_script, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const JOB: &str = "saving";

/// Three ranks of `saving.py` with these arguments of `muster.init`.
fn saving(settings: &Value) -> Job {
    let job = Job::new(JOB, 2, &["python3", &ddp_script("saving.py"), &settings.to_string()]);
    job.each_template(|template| template["spec"]["terminationGracePeriodSeconds"] = 200.into())
}

/// The job of a test.
#[derive(Clone, Copy)]
struct Training<'a>(&'a Place);

impl<'a> Training<'a> {
    fn submit(place: &'a Place, job: Job) -> Self {
        place.muster(&["apply", "-f", &job.write(place.data()).to_string_lossy()]).ok();
        Self(place)
    }

    fn start(place: &'a Place, settings: &Value) -> Self {
        let training = Self::submit(place, saving(settings));
        training.resumes(1, 0);
        training
    }

    fn shown(self) -> Value {
        self.0.muster(&["checkpoints", "ls", JOB, "-o", "json"]).ok().json()
    }

    fn folder(self) -> PathBuf {
        self.shown()["folder"].as_str().expect("a folder").into()
    }

    /// The steps of the committed checkpoints.
    fn kept(self) -> Vec<u64> {
        let shown = self.shown();
        shown["checkpoints"]
            .as_array()
            .expect("a list")
            .iter()
            .filter_map(|one| one["step"].as_u64())
            .collect()
    }

    /// Waits until a generation trains, and checks that all its ranks began after a step.
    fn resumes(self, generation: usize, step: u64) {
        until("it steps", || self.shown()["generations"][generation - 1]["lastStep"].as_u64());
        let logs = self.0.wait_for_logs(JOB, "resumes from", 3);
        assert_eq!(logs.matches(&format!("resumes from {step}.")).count(), 3, "{logs}");
    }

    /// Asks for a checkpoint, and answers its step once it has its name.
    fn save(self) -> u64 {
        let path = PathBuf::from(self.0.muster(&["checkpoint", JOB]).ok().stdout.trim());
        until("it is renamed", || path.exists().then_some(()));
        self.kept().pop().expect("it was committed")
    }

    /// Asks for a checkpoint, and returns when all but rank 1 have written it.
    fn save_halfway(self) -> Child {
        self.tell("hold-save-1");
        let mut command = self.0.command(&["checkpoint", JOB]);
        let asking =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
        let folder = self.folder();
        until("the others have written", || {
            let staging = self.entries().into_iter().find(|name| name.starts_with(".staging"))?;
            let has = |file: &&str| folder.join(&staging).join(file).exists();
            [".muster/0.json", "1.txt", ".muster/2.json"].iter().all(has).then_some(())
        });
        asking
    }

    fn entries(self) -> Vec<String> {
        names(&self.folder())
    }

    fn tell(self, what: &str) {
        fs::write(self.0.data().join(what), "").expect("room");
    }

    fn take_back(self, what: &str) {
        fs::remove_file(self.0.data().join(what)).expect("it was told");
    }

    fn signal(self, rank: u32, signal: Signal) {
        let pid =
            fs::read_to_string(self.0.data().join(format!("pid-{rank}"))).expect("it has begun");
        send(&pid, signal);
    }

    #[track_caller]
    fn describes(self, text: &str) {
        contains(&self.0.muster(&["describe", JOB]).ok().stdout, text);
    }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("it is there").flatten();
    let mut names: Vec<String> =
        entries.map(|one| one.file_name().to_string_lossy().into()).collect();
    names.sort();
    names
}

fn send(pid: &str, signal: Signal) {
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
