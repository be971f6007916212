//! Random histories of runs, failures, edits, resumptions and deletions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use muster_tests::{Outcome, SeededRng};

use super::project::{Project, contents, progress};

/// The label in the weights, the options of `muster run`, and the script's arguments. The last two
/// differ only in a variable.
const CONFIGURATIONS: [[&str; 3]; 4] = [
    ["big", "", "big 0"],
    ["small", "", "small 0 elsewhere"],
    ["seed1", "-e SUFFIX=1", "seed 0"],
    ["seed2", "-e SUFFIX=2", "seed 0"],
];

struct History {
    project: Project,
    rng: SeededRng,
    steps: u64,
    /// The steps at which the runs of each label have saved last.
    saved: BTreeMap<&'static str, Vec<u64>>,
    /// The label of the run that has created each checkpoint folder.
    owners: BTreeMap<PathBuf, &'static str>,
    /// The UIDs of the jobs that have failed after a checkpoint of their own, by name.
    unfinished: BTreeMap<String, String>,
}

impl History {
    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut files = contents(&self.project.folder.join("checkpoints"));
        files.extend(contents(&self.project.folder.join("elsewhere")));
        files
    }

    fn training_folder(&self, file: &Path) -> PathBuf {
        let relative = file.strip_prefix(&self.project.folder).expect("it is in the project");
        relative.components().take(2).collect()
    }

    /// Returns the UID of each job by its name.
    fn jobs(&self) -> BTreeMap<String, String> {
        let list = self.project.instance.muster(&["get", "pytorchjobs", "-o", "json"]).ok().json();
        let text = |value: &serde_json::Value| value.as_str().expect("a string").to_owned();
        let items = list["items"].as_array().expect("a list").iter();
        items.map(|job| (text(&job["metadata"]["name"]), text(&job["metadata"]["uid"]))).collect()
    }

    fn delete_a_job(&mut self) {
        let names: Vec<String> = self.jobs().into_keys().collect();
        if !names.is_empty() {
            let name = &names[self.rng.below(names.len() as u64) as usize];
            eprintln!("delete {name}");
            self.project.delete(name);
            self.unfinished.remove(name);
        }
    }

    fn run(&mut self, wants_resume: bool) {
        let [label, options, arguments] = CONFIGURATIONS[self.rng.below(4) as usize];
        let resumes = wants_resume && self.saved.contains_key(label);
        let failing_step = self.rng.below(2) * (1 + self.rng.below(self.steps));
        eprintln!("{label}: resumes {resumes}, fails at {failing_step} of {}", self.steps);
        self.project.write(&format!("fail-{label}"), &failing_step.to_string());
        self.project.write("steps", &self.steps.to_string());

        let before = self.files();
        let resume = if resumes { "--resume" } else { "" };
        let outcome = self.project.train(&format!("{resume} {options}"), arguments);
        let start = self.check_start(label, resumes, &outcome);
        let has_failed = failing_step > start;
        assert_eq!(outcome.code, i32::from(has_failed), "{outcome:#?}");
        let last = if has_failed { (failing_step - 1) / 2 * 2 } else { self.steps };
        if last > start {
            self.saved.entry(label).or_default().push(last);
        }

        let (name, uid) = self.job_of(&outcome);
        self.check_files(label, &format!("{name}-{}", &uid[..8]), &before);
        if !has_failed {
            self.unfinished.remove(&name);
        } else if last > start {
            self.unfinished.insert(name, uid);
        }

        let jobs = self.jobs();
        for (name, uid) in &self.unfinished {
            assert_eq!(jobs.get(name), Some(uid), "{name} was replaced: {outcome:#?}");
        }
    }

    /// Returns the step from which the run has started.
    fn check_start(&self, label: &str, resumes: bool, outcome: &Outcome) -> u64 {
        let lines = progress(outcome);
        let words: Vec<&str> = lines.first().unwrap_or(&"").split(' ').collect();
        let [_, _, _, step, _, weights] = words[..] else { panic!("{outcome:#?}") };
        let step = step.parse().expect("a number");
        if resumes {
            assert_eq!(weights, format!("[{label}]"), "{outcome:#?}");
            assert!(self.saved[label].contains(&step), "{:?}: {outcome:#?}", self.saved);
        } else {
            assert_eq!((step, weights), (0, "[]"), "{outcome:#?}");
        }
        step
    }

    fn job_of(&self, outcome: &Outcome) -> (String, String) {
        let mut jobs = self.jobs().into_iter();
        let has_ended = |name: &String| {
            let mut lines = outcome.stderr.lines();
            let endings = [format!("{name} succeeded"), format!("{name} failed")];
            lines.any(|line| endings.iter().any(|ending| line.contains(ending)))
        };
        jobs.find(|(name, _)| has_ended(name)).unwrap_or_else(|| panic!("{outcome:#?}"))
    }

    /// Only the folder of the run's own job may have changed, and it has only one label.
    fn check_files(&mut self, label: &'static str, own: &str, before: &BTreeMap<PathBuf, Vec<u8>>) {
        let after = self.files();
        for file in before.keys().chain(after.keys()) {
            if before.get(file) != after.get(file) {
                let folder = self.training_folder(file);
                assert!(folder.ends_with(own), "{own} has changed {}", file.display());
                assert_eq!(*self.owners.entry(folder).or_insert(label), label);
            }
        }
    }
}

fn check_history(length: usize) {
    let mut history = History {
        project: Project::new(),
        rng: SeededRng::from_environment(),
        steps: 6,
        saved: BTreeMap::new(),
        owners: BTreeMap::new(),
        unfinished: BTreeMap::new(),
    };
    for _ in 0..length {
        match history.rng.below(8) {
            0 => history.steps += 2,
            1 | 2 => history.delete_a_job(),
            3 | 4 => history.run(false),
            _ => history.run(true),
        }
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn no_run_of_a_random_history_reads_or_changes_the_checkpoints_of_another_configuration() {
    check_history(40);
}

#[test]
#[ignore = "long: 300 commands"]
fn no_run_of_a_long_history_reads_or_changes_the_checkpoints_of_another_configuration() {
    check_history(300);
}
