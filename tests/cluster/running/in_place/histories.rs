//! Checks the rules for files (`docs/development/files.md`) after every step of seeded histories.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use muster_tests::{Job, Outcome, Role, has_programs, until};

use super::{Project, muster};

/// Writes its token to some paths. It continues from `state/last.pt` if it is told to.
const PROGRAM: &str = r#"
import os, sys, time
options = dict(word.lstrip("-").partition("=")[::2] for word in sys.argv[1:])
token = options["token"]
if "resume" in options and os.path.exists("state/last.pt"):
    token = open("state/last.pt").read()
    print("continues from", token)
is_killed = "killed" in options and not os.path.exists(f".killed-{options['token']}")
paths = options["paths"].split(":")
paths += [f"shards/{number}" for number in range(int(options.get("shards", 0)))]
for path in [] if is_killed and options["killed"] == "early" else paths:
    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
    with open(path, "w") as file:
        file.write(token + "-killed" * is_killed)
if is_killed:
    open(f".killed-{token}", "w").close()
    os.kill(os.getpid(), 9)
if "wait" in options:
    open(".waiting", "w").close()
    while os.path.exists(".waiting"):
        time.sleep(0.01)
print(f"score={int(token)}")
"#;

const CHECKPOINT: &str = "state/last.pt";

#[derive(Debug, Clone, Copy)]
enum Step {
    Run,
    RunWithManyFiles,
    Restart,
    RestartBeforeSaving,
    Repetition,
    Search,
    Manifest,
    Continuation,
    Edit,
    EditDuringRun,
    FullDisk,
    Delete,
    Prune,
    Crash,
}

/// The contents of files, by their paths.
type Files = BTreeMap<PathBuf, String>;

/// What the model knows about a run that has not been deleted.
struct Run {
    address: String,
    token: u64,
    /// By their paths in a copy of all outputs.
    files: Files,
    /// Whether somebody else has destroyed one of them before Muster could save it.
    is_damaged: bool,
    /// The versions from before its restart.
    saved: Files,
}

struct History {
    project: Project,
    random: u64,
    token: u64,
    runs: Vec<Run>,
    violations: Vec<String>,
}

fn files_in(directory: &Path) -> Files {
    let mut files = Files::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(path) = pending.pop() {
        if path.is_dir() && !path.is_symlink() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.is_file() {
            let name = path.strip_prefix(directory).unwrap().to_owned();
            files.insert(name, fs::read_to_string(path).unwrap());
        }
    }
    files
}

impl History {
    fn new(seed: u64) -> Self {
        let project = Project::new("fit.py", PROGRAM);
        project.write(".gitignore", "state\n*.pt\nshards\n.killed-*\n");
        for directory in ["../disk", "../models"] {
            fs::create_dir(project.folder.join(directory)).unwrap();
        }
        symlink("../disk", project.folder.join("out")).unwrap();
        Self { project, random: seed, token: 0, runs: Vec::new(), violations: Vec::new() }
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = (self.random * 1_103_515_245 + 12_345) % (1 << 31);
        (self.random >> 8) as usize % limit
    }

    fn muster(&self, line: &str) -> Outcome {
        muster(&self.project, line)
    }

    fn require(&mut self, holds: bool, rule: u8, what: String) {
        let violation = format!("rule {rule}: {what}");
        if !holds && !self.violations.contains(&violation) {
            self.violations.push(violation);
        }
    }

    /// Returns the files in the project and beside it.
    fn users_files(&self) -> [Files; 3] {
        [".", "../disk", "../models"].map(|path| files_in(&self.project.folder.join(path)))
    }

    /// Returns the options of the program for a new run, and that run as it should end.
    fn plan(&mut self) -> (String, Run) {
        let models = self.project.folder.join("../models").canonicalize().unwrap();
        let others = [
            "model.pt".to_owned(),
            "out/model.pt".to_owned(),
            format!("{}model.pt", "deep/".repeat(60)),
            format!("{}/model.pt", models.display()),
        ];
        let skipped = self.below(others.len() - 1);
        let others = others.iter().enumerate().filter(|(index, _)| *index != skipped);
        let paths =
            Vec::from_iter([CHECKPOINT].into_iter().chain(others.map(|(_, it)| it.as_str())));

        self.token += 1;
        let token = self.token;
        let place = |path: &str| match path.strip_prefix('/') {
            Some(inside) => Path::new("outside-folder").join(inside),
            None => path.into(),
        };
        let files = paths.iter().map(|path| (place(path), token.to_string())).collect();
        let run =
            Run { address: String::new(), token, files, is_damaged: false, saved: Files::new() };
        (format!("--token={token} --paths={}", paths.join(":")), run)
    }

    fn start(&self, options: &str, arguments: &str) -> Outcome {
        self.muster(&format!("run --no-install {options} -- python3 fit.py {arguments}"))
    }

    /// Adds the run that was submitted last.
    fn add(&mut self, run: Run) {
        let runs = self.muster("get runs fit -o json").ok().json();
        let items = runs["items"].as_array().unwrap().iter();
        let numbers = items.filter_map(|it| it["run"].as_str()?.strip_prefix("fit@")?.parse().ok());
        let number: u32 = numbers.max().unwrap();
        self.runs.push(Run { address: format!("fit@{number}"), ..run });
    }

    /// Starts a run that waits once it has written its files, and lets it end after `meanwhile`.
    fn run_with_pause(&mut self, arguments: &str, meanwhile: impl FnOnce(&Self)) {
        self.start("--detach --name=fit", &format!("{arguments} --wait")).ok();
        let marker = self.project.folder.join(".waiting");
        until("the run waits", || marker.exists().then_some(()));
        meanwhile(self);
        fs::remove_file(marker).unwrap();
        self.muster("wait fit").ok();
    }

    fn take(&mut self, step: Step) {
        let (arguments, mut run) = self.plan();
        match step {
            Step::Run => drop(self.start("--name=fit", &arguments).ok()),
            Step::RunWithManyFiles => {
                self.start("--name=fit", &format!("{arguments} --shards=5200")).ok();
                let shard = |number| (format!("shards/{number}").into(), run.token.to_string());
                run.files.extend(Vec::from_iter((0..5200).map(shard)));
            }
            Step::Restart => {
                self.start("--name=fit", &format!("{arguments} --killed=late")).ok();
                let earlier =
                    run.files.iter().map(|(path, it)| (path.clone(), format!("{it}-killed")));
                run.saved = earlier.collect();
            }
            Step::RestartBeforeSaving => {
                let options = "--name=fit --restart-args=--resume";
                let outcome = self.start(options, &format!("{arguments} --killed=early"));
                let has_borrowed = outcome.stdout.contains("continues from");
                self.require(!has_borrowed, 3, "a restart loads another run's checkpoint".into());
                if outcome.code != 0 || has_borrowed {
                    self.muster("delete fit").ok();
                    return;
                }
            }
            Step::Continuation => {
                self.start("--name=fit", &arguments).ok();
                self.add(run);
                let next;
                (next, run) = self.plan();
                self.start("--resume=fit", &next).ok();
            }
            Step::EditDuringRun => {
                self.run_with_pause(&arguments, |history| history.overwrite(CHECKPOINT));
                run.is_damaged = true;
            }
            Step::FullDisk => {
                let logs = self.project.instance.data().join("agent/logs");
                let jobs = || fs::read_dir(&logs).unwrap().map(|entry| entry.unwrap().path());
                let earlier = Vec::from_iter(jobs());
                let mut obstacle = PathBuf::new();
                // A directory in the place of the list lets its write fail, as a full disk does.
                self.run_with_pause(&arguments, |_| {
                    obstacle =
                        jobs().find(|it| !earlier.contains(it)).unwrap().join(".outputs.json.new");
                    fs::create_dir(&obstacle).unwrap();
                });
                fs::remove_dir(obstacle).unwrap();
                self.add(run);
                return self.take(Step::Run);
            }
            Step::Repetition | Step::Search | Step::Manifest => return self.start_private(step),
            Step::Edit | Step::Delete | Step::Prune | Step::Crash => return self.interfere(step),
        }
        self.add(run);
    }

    /// Starts work that must neither change nor load the user's files.
    fn start_private(&mut self, step: Step) {
        let before = self.users_files();
        match step {
            Step::Repetition => {
                // The first run neither waits nor kills itself. It has written outside its folders,
                // so its repetition fails.
                self.muster("run --from=fit@1");
            }
            Step::Search => {
                let name = format!("search-{}", self.token);
                let options = format!("--name={name} --search token=901,902 --maximize score");
                self.start(&options, &format!("--resume --paths={CHECKPOINT}")).ok();
                let rows = self.muster(&format!("experiment export {name}")).ok().stdout;
                let is_own = ["901,901", "902,902"].iter().all(|row| rows.contains(row));
                self.require(is_own, 3, "a trial reports the result of another run".into());
            }
            _ => {
                let job = Job::shell("clean", 0, "rm -rf state deep; echo theirs > model.pt");
                let file = self.project.folder.join("job.json");
                fs::write(&file, job.manifest().to_string()).unwrap();
                self.muster("run job.json").ok();
                fs::remove_file(file).unwrap();
            }
        }
        let is_unchanged = self.users_files() == before;
        self.require(is_unchanged, 2, format!("{step:?} changes the user's files"));
    }

    fn overwrite(&self, path: &str) {
        let file = self.project.folder.join(path);
        let modified = || file.metadata().and_then(|it| it.modified()).ok();
        let before = modified();
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        until("the clock of files has advanced", || {
            fs::write(&file, "777000").unwrap();
            (modified() > before).then_some(())
        });
    }

    fn interfere(&mut self, step: Step) {
        match step {
            Step::Edit => {
                let path = ["model.pt", "out/model.pt", "state/README"][self.below(3)];
                self.overwrite(path);
            }
            Step::Delete if self.runs.len() > 1 => {
                let largest = (0..self.runs.len() - 1).max_by_key(|at| self.runs[*at].files.len());
                let run = self.runs.remove(largest.unwrap());
                self.muster(&format!("delete {}", run.address));
            }
            Step::Prune => {
                self.muster("disk prune fit --keep 0").ok();
                let runs = std::mem::take(&mut self.runs);
                for run in runs {
                    if self.muster(&format!("explain {}", run.address)).code == 0 {
                        self.runs.push(run);
                        continue;
                    }
                    let is_in_folder = |(place, text): (&PathBuf, &String)| {
                        let path =
                            place.strip_prefix("outside-folder").map(|it| Path::new("/").join(it));
                        let path = path.unwrap_or_else(|_| self.project.folder.join(place));
                        fs::read_to_string(path).is_ok_and(|found| found == *text)
                    };
                    let is_safe = run.is_damaged
                        || run.saved.is_empty() && run.files.iter().all(is_in_folder);
                    self.require(is_safe, 1, "prune deletes a last copy".into());
                }
            }
            Step::Crash => {
                self.project.instance.kill(Role::Up);
                self.project.instance.start(Role::Up);
                self.project.instance.wait_for_node();
            }
            _ => {}
        }
    }

    /// Returns the files of an address, or `None` if the command fails.
    fn copy(&self, address: &str) -> Option<Files> {
        let folder = tempfile::tempdir().unwrap();
        let copy = folder.path().join("copy");
        let outcome = self.muster(&format!("cp {address} {}", copy.display()));
        (outcome.code == 0).then(|| files_in(&copy))
    }

    fn check(&mut self) {
        for run in std::mem::take(&mut self.runs) {
            let Run { address, token, files, is_damaged, saved } = &run;
            let all = self.copy(&format!("job://{address}"));
            let is_right = all.as_ref() == Some(files) || *is_damaged && all.is_none();
            let kind = if all.is_some() { "other files" } else { "an error" };
            let size = files.len();
            self.require(is_right, 4, format!("job://{address}, with {size} files, gives {kind}"));

            let folder = self.copy(&format!("{address}:state"));
            let own = Files::from([("last.pt".into(), token.to_string())]);
            let is_right = folder.as_ref() == Some(&own) || *is_damaged && folder.is_none();
            self.require(is_right, 4, format!("{address}:state gives {folder:?}"));

            if !saved.is_empty() {
                let found = self.copy(&format!("{address}:.muster-saved/before-2"));
                self.require(found.as_ref() == Some(saved), 2, "a restart loses a version".into());
            }
            let record = self.muster(&format!("describe {address}")).stdout;
            let has_command = record.contains(&format!("--token={token} "));
            self.require(has_command, 5, format!("{address} has lost its command"));
            self.runs.push(run);
        }
    }
}

/// Takes each kind of step once, in an order that the seed chooses.
fn assert_rules_hold(seed: u64) {
    use Step::*;

    if !has_programs(&["python3"]) {
        return;
    }
    let mut history = History::new(seed);
    let mut remaining = vec![
        Run,
        RunWithManyFiles,
        Restart,
        RestartBeforeSaving,
        Repetition,
        Search,
        Manifest,
        Continuation,
        Edit,
        EditDuringRun,
        FullDisk,
        Prune,
        Crash,
    ];
    let mut steps = vec![Run, Run];
    while !remaining.is_empty() {
        let step = remaining.swap_remove(history.below(remaining.len()));
        steps.push(step);
        // Checking so many files after every later step would take most of the time.
        if matches!(step, RunWithManyFiles) {
            steps.extend([Run, Delete]);
        }
    }

    let mut report = Vec::new();
    for step in &steps {
        let known = history.violations.len();
        history.take(*step);
        history.check();
        report.extend(history.violations[known..].iter().map(|it| format!("after {step:?}, {it}")));
    }
    assert!(report.is_empty(), "seed {seed}, {steps:?}:\n{}", report.join("\n"));
}

#[test]
#[ignore = "verify: takes a minute"]
fn the_rules_for_files_hold_after_every_step_of_a_history() {
    assert_rules_hold(1);
}

#[test]
#[ignore = "long: takes several minutes"]
fn the_rules_for_files_hold_in_further_histories() {
    for seed in 2..=6 {
        assert_rules_hold(seed);
    }
}
