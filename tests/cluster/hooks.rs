//! The code that Muster runs in programs that do not import it (`python/_muster_hooks`).

use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, TeamCluster, environment_with};

const REQUIREMENTS: &str = include_str!("../../xtask/scripts/requirements.txt");
/// Lightning 2.6 does not work with version 5.
const LIGHTNING_CLI_PARSER: &str = "jsonargparse[signatures]==4.55.0";

/// Runs `python/tests/frameworks`, which needs no cluster but the environment of other tests.
#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn the_hooks_fit_the_real_frameworks() {
    let pytest = REQUIREMENTS.lines().find(|line| line.starts_with("pytest==")).unwrap();
    let tools = environment_with(&format!("{pytest},{LIGHTNING_CLI_PARSER}"));
    let mut locate = Command::new(tools.join("bin/python"));
    locate.args(["-c", "import site; print(site.getsitepackages()[0])"]);
    let packages = Outcome::of(locate.output().unwrap()).ok().stdout;

    let mut python = Command::new(environment_with(TeamCluster::PACKAGES).join("bin/python"));
    python.args(["-m", "pytest", "-q", "-p", "no:cacheprovider", "python/tests/frameworks"]);
    python.env("PYTHONPATH", packages.trim()).env("OMP_NUM_THREADS", "1");
    python.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
    Outcome::of(python.output().unwrap()).ok();
}

#[test]
fn an_observer_that_cannot_start_leaves_one_event_and_the_program_runs() {
    let instance = Instance::up();
    let folder = tempfile::tempdir().unwrap();
    let script =
        "rm ${MUSTER_SOCKET%/*}/opened/scope; python3 -c 'print(1)'; python3 -c 'print(2)'";
    let mut run = instance.command(&["run", "--no-install", "--name", "blind", "--"]);
    run.args(["sh", "-ec", script]).current_dir(&folder);
    assert_eq!(Outcome::of(run.output().unwrap()).ok().stdout, "[worker-0] 1\n[worker-0] 2\n");

    let description = instance.muster(&["describe", "blind"]).ok().stdout;
    let event = "cannot observe the opened files (FileNotFoundError in opened_files.py:";
    assert_eq!(description.matches(event).count(), 1, "{description}");
}
