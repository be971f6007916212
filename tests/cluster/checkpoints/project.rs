//! A folder from which `muster run` starts `labelled.py`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Outcome, script_path};

/// A folder with `labelled.py` as `train.py`.
pub(super) struct Project {
    pub(super) instance: Instance,
    pub(super) folder: PathBuf,
}

impl Project {
    pub(super) fn new() -> Self {
        let instance = Instance::up();
        let folder = instance.data().join("project");
        fs::create_dir(&folder).expect("the file system is writable");
        fs::copy(script_path("labelled.py"), folder.join("train.py")).expect("the script exists");
        Self { instance, folder }
    }

    pub(super) fn write(&self, name: &str, text: &str) {
        fs::write(self.folder.join(name), text).expect("the file system is writable");
    }

    pub(super) fn remove(&self, name: &str) {
        fs::remove_file(self.folder.join(name)).expect("it exists");
    }

    /// Runs `muster run OPTIONS -- COMMAND`. The words of both are separated by spaces.
    pub(super) fn run(&self, options: &str, command: &str) -> Outcome {
        Outcome::of(self.command(options, command).output().expect("muster runs"))
    }

    pub(super) fn command(&self, options: &str, command: &str) -> Command {
        let line = format!("run {options} --image busybox -- {command}");
        let mut command = self.instance.command(&line.split_whitespace().collect::<Vec<_>>());
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX").current_dir(&self.folder);
        command
    }

    pub(super) fn train(&self, options: &str, arguments: &str) -> Outcome {
        self.run(options, &format!("python3 train.py {arguments}"))
    }

    /// Returns the folder of a job's current training.
    pub(super) fn folder_of(&self, job: &str) -> PathBuf {
        let listing = self.instance.muster(&["checkpoints", "ls", job, "-o", "json"]).ok().json();
        listing["folder"].as_str().expect("a folder").into()
    }

    pub(super) fn delete(&self, job: &str) {
        self.instance.muster(&["delete", job]).ok();
    }
}

/// Returns the contents of all files below a folder.
pub(super) fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        let kind = entry.file_type().expect("it exists");
        if kind.is_dir() {
            files.extend(contents(&entry.path()));
        } else if kind.is_file() {
            files.insert(entry.path(), fs::read(entry.path()).expect("it is readable"));
        }
    }
    files
}

/// Returns what the trainings have printed at their starts and ends.
pub(super) fn progress(outcome: &Outcome) -> Vec<&str> {
    let lines = outcome.stdout.lines().filter_map(|line| Some(line.split_once("] ")?.1));
    lines.filter(|line| line.contains(" starts after ") || line.contains(" ends with ")).collect()
}
