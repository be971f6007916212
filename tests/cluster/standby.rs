//! Restarts and repeated runs are warm without an annotation, and a program cannot tell them from a
//! fresh start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Instance, Job, Outcome, Role, script_path, until};
use rustix::process::{Pid, Signal, kill_process};

const FIRST_PACKAGE: &str = "import os, time, __main__ as MAIN
time.sleep(0.3)
print('first package says hello')
os.environ['SET_BY_IMPORT'] = '1'
PID, VERSION = os.getpid(), 1
";
/// Like Lightning, this package reads the rank when it is imported.
const SECOND_PACKAGE: &str = "import os\nPID, RANK = os.getpid(), os.environ['RANK']\n";

fn start_instance(standby_after_seconds: &str) -> Instance {
    let mut instance = Instance::new();
    instance.environment.push(("MUSTER_STANDBY_AFTER".into(), standby_after_seconds.into()));
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance
}

/// Returns the files of the instance's fork servers that end with `suffix`.
fn server_files(folder: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder.join("agent/warm")).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    paths.filter(|path| path.to_string_lossy().ends_with(suffix)).collect()
}

fn wait_for_standby(instance: &Instance) {
    until("the standby is ready", || server_files(instance.data(), ".ready").pop());
}

fn kill(pid: &str) {
    let pid = Pid::from_raw(pid.parse().expect("a number")).expect("a pid");
    kill_process(pid, Signal::KILL).expect("it runs");
}

/// What a rank of `standby.py` has reported.
struct Report {
    pid: String,
    imports: String,
    seen: String,
}

fn report(folder: &Path, generation: u32, rank: u32) -> Report {
    let file = folder.join(format!("seen-{generation}-{rank}"));
    let text = until("the rank has started", || fs::read_to_string(&file).ok());
    let mut lines = text.lines().map(str::to_owned);
    let mut next = || lines.next().expect("three lines");
    Report { pid: next(), imports: next(), seen: next() }
}

/// A user's folder and virtual environment, with the packages that `standby.py` imports.
struct Project {
    folder: PathBuf,
    environment: PathBuf,
    packages: PathBuf,
}

impl Project {
    fn create(instance: &Instance) -> Self {
        let folder = instance.data().join("project");
        let environment = instance.data().join("venv");
        fs::create_dir(&folder).expect("the file system is writable");
        let mut venv = Command::new("python3");
        let created = venv.args(["-m", "venv", "--without-pip"]).arg(&environment).output();
        Outcome::of(created.expect("Python is installed")).ok();
        let mut versions = fs::read_dir(environment.join("lib")).expect("it was created").flatten();
        let packages = versions.next().expect("one version").path().join("site-packages");
        fs::write(packages.join("slow_first.py"), FIRST_PACKAGE).expect("it is writable");
        fs::write(packages.join("slow_second.py"), SECOND_PACKAGE).expect("it is writable");
        Self { folder, environment, packages }
    }

    fn submit(&self, instance: &Instance, name: &str, argument: &str) {
        let mut run = instance.command(&["run", "--detach", "--name", name, "--nproc-per-node=2"]);
        run.args(["--", "python", &script_path("standby.py"), argument]);
        run.env("VIRTUAL_ENV", &self.environment).current_dir(&self.folder);
        Outcome::of(run.output().expect("muster starts")).ok();
    }

    fn upgrade_first_package(&self) {
        fs::write(self.packages.join("slow_first.py"), FIRST_PACKAGE.replace(", 1\n", ", 22\n"))
            .expect("it is writable");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_restart_in_the_users_environment_is_warm_until_a_package_changes() {
    let instance = start_instance("0");
    let project = Project::create(&instance);
    let folder = &project.folder;
    project.submit(&instance, "train", "a b");

    let cold = [0, 1].map(|rank| report(folder, 1, rank));
    assert_eq!(cold[0].imports, "cold cold 1");
    wait_for_standby(&instance);
    kill(&cold[1].pid);
    let warm = [0, 1].map(|rank| report(folder, 2, rank));
    for (warm, cold) in warm.iter().zip(&cold) {
        assert_eq!(warm.imports, "warm cold 1", "{}", instance.logs());
        assert_eq!(warm.seen, cold.seen);
    }
    instance.wait_for_logs("train", "first package says hello", 2);
    assert_eq!(server_files(instance.data(), ".sock").len(), 1);

    project.upgrade_first_package();
    kill(&warm[0].pid);
    let changed = report(folder, 3, 1);
    // The standby may have been replaced in time, but must not serve the old version.
    assert!(changed.imports.ends_with(" cold 22"), "{}", changed.imports);
    assert_eq!(changed.seen, cold[1].seen);

    fs::write(folder.join("stop"), "").expect("it is writable");
    instance.wait_for_phase("train", "Succeeded");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_command_that_is_run_again_starts_warm_until_a_package_changes() {
    let instance = start_instance("3600");
    let project = Project::create(&instance);
    let folder = &project.folder;
    let run = |name: &str, argument: &str, meanwhile: &dyn Fn()| {
        project.submit(&instance, name, argument);
        let [first, _] = [0, 1].map(|rank| report(folder, 1, rank));
        meanwhile();
        fs::write(folder.join("stop"), "").expect("it is writable");
        instance.wait_for_phase(name, "Succeeded");
        for file in ["stop", "seen-1-0", "seen-1-1"] {
            fs::remove_file(folder.join(file)).expect("it was written");
        }
        first
    };
    let ready_since = || {
        let file = server_files(instance.data(), ".ready").pop()?;
        file.metadata().and_then(|metadata| metadata.modified()).ok()
    };

    let first = run("first", "a", &|| {});
    assert_eq!(server_files(instance.data(), ".sock").len(), 0, "a single short run costs nothing");
    let second = run("second", "a", &|| wait_for_standby(&instance));
    let third = run("third", "a", &|| {});
    assert_eq!([&first.imports, &second.imports], ["cold cold 1"; 2]);
    assert_eq!(third.imports, "warm cold 1", "{}", instance.logs());
    assert_eq!(third.seen, first.seen);
    assert_eq!(run("other-arguments", "b", &|| {}).imports, "cold cold 1");

    let stale = ready_since();
    project.upgrade_first_package();
    let is_replaced = || ready_since().filter(|since| Some(*since) != stale).map(drop);
    let upgraded = run("upgraded", "a", &|| until("the standby is replaced", is_replaced));
    assert!(upgraded.imports.ends_with(" cold 22"), "{}", upgraded.imports);
    assert_eq!(run("again", "a", &|| {}).imports, "warm cold 22");
    assert_eq!(server_files(instance.data(), ".sock").len(), 1);
}

#[test]
#[ignore = "verify: starts daemons"]
fn only_imports_that_precede_all_effects_and_survive_a_fork_are_preloaded() {
    let server = concat!(env!("CARGO_MANIFEST_DIR"), "/../python/muster_warm");
    let output = Command::new("python3").args([&script_path("standby_rules.py"), server]).output();
    assert_eq!(Outcome::of(output.expect("Python is installed")).ok().stdout, "all rules hold\n");
}

#[test]
#[ignore = "long: torch from a standby"]
fn torch_restarts_with_its_lazy_imports_in_a_shared_environment() {
    let instance = start_instance("0");
    let program = "import os, sys, time, torch
lazy = 'torch._dynamo' in sys.modules
torch.distributed.init_process_group('gloo')
torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 2))(torch.ones(2)).sum().backward()
print(f'preloaded={lazy} pid {os.getpid()} ', flush=True)
time.sleep(600)";
    let job = Job::new("ranks", 1, &["python", "-c", program]).image("pytorch/pytorch:latest");
    let file = job.restart_policy("OnFailure").write(instance.data());
    instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    let log = instance.wait_for_logs("ranks", "preloaded=False pid ", 2);
    wait_for_standby(&instance);
    let after = log.split_once("False pid ").expect("it was waited for").1;
    kill(after.split(' ').next().expect("a pid"));
    instance.wait_for_logs("ranks", "preloaded=True", 2);
}
