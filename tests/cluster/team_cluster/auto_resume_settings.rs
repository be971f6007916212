//! `--auto-resume` gives the weights of an undisturbed run for many settings, or says that it does
//! not. See `tests/scripts/resumed_settings.py`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use muster_tests::{
    Instance, Outcome, Role, TeamCluster, TorchOnGpus, environment_with, free_port, has_programs,
    script_path, until,
};

use crate::findings::findings;

const SCRIPT: &str = "resumed_settings.py";
/// Checkpoints within the first epoch, within a later one, and at the end of the latter. Nothing
/// follows the second, as after a planned stop.
const PLAN: &str = "10:14 22:22 23:27 24:28";
const MATCH: &str = "matches its first run in its batch, learning rates, set of trained parameters, \
                     initial weights and loss";
const PARTIAL_MATCH: &str = "has no earlier run to compare with; it matches the checkpoint in its";
const DIFFERENCE: &str = "differs in its";

/// Returns the lines that all generations have printed for each setting.
fn by_setting(output: &str) -> BTreeMap<&str, Vec<&str>> {
    let mut settings = BTreeMap::<_, Vec<_>>::new();
    let mut current = "";
    for line in output.lines() {
        match line.split_once("setting ") {
            Some((_, name)) if !name.contains(' ') => current = name,
            _ if current.is_empty() => {}
            _ => settings.entry(current).or_default().push(line),
        }
    }
    settings
}

fn result<'a>(lines: &[&'a str]) -> &'a str {
    let mut results = lines.iter().filter_map(|line| Some(line.split_once("result ")?.1));
    results.next().unwrap_or_else(|| panic!("no result in {lines:#?}"))
}

/// Runs the settings as a job that is killed as planned, and compares it with `reference`.
fn check(instance: &Instance, mut reference: Command, options: &[String], settings: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    reference.arg(script_path(SCRIPT)).args(settings).env("OMP_NUM_THREADS", "1");
    let expected = Outcome::of(reference.current_dir(&folder).output().unwrap()).ok().stderr;
    let expected = by_setting(&expected);

    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(script_path(SCRIPT), folder.path().join(SCRIPT)).unwrap();
    let mut run = instance.command(&["run", "--auto-resume", "--name", "settings"]);
    run.args(["--max-restarts=4", "--python"]).arg(python()).args(options);
    // Only the script's own saves lead to checkpoints, so that their steps are known.
    run.args(["--env=MUSTER_CHECKPOINT_EVERY=3600", "--env=OMP_NUM_THREADS=1"]);
    run.arg(format!("--env=PLAN={PLAN}")).args(["--", "python", SCRIPT]).args(settings);
    let outcome = Outcome::of(run.current_dir(&folder).output().unwrap()).ok();
    let found = by_setting(&outcome.stdout);
    assert_eq!(Vec::from_iter(found.keys()), Vec::from_iter(expected.keys()), "{outcome:#?}");

    for (name, lines) in &found {
        let count = |text: &str| lines.iter().filter(|line| line.contains(text)).count();
        let is_exact = result(lines) == result(&expected[name]);
        assert_eq!(is_exact, !name.contains("/hidden"), "{name}: {lines:#?}");
        let verdicts = [count(MATCH), count(PARTIAL_MATCH), count(DIFFERENCE)];
        assert_eq!(verdicts, if is_exact { [3, 1, 0] } else { [0, 1, 3] }, "{name}: {lines:#?}");
        assert_eq!(count("waits after"), 0, "{name}: {lines:#?}");
    }
}

fn python() -> PathBuf {
    environment_with(TeamCluster::PACKAGES).join("bin/python")
}

fn check_on_cpu(framework: &str) {
    let instance = Instance::up();
    check(&instance, Command::new(python()), &[], &[framework]);
    let found = until("the job has a finding", || {
        Some(findings(&instance, "settings")).filter(|found| !found.is_empty())
    });
    assert!(found.iter().all(|it| it["kind"] == "ResumeDiffers"), "{found:#?}");
}

#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn a_trainer_resumes_exactly_or_gets_a_finding() {
    check_on_cpu("transformers");
}

#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn lightning_resumes_exactly_or_gets_a_finding() {
    check_on_cpu("lightning");
}

#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn an_edited_learning_rate_counts_after_resume() {
    let arguments = [SCRIPT, "transformers/weighted", "lightning/noise"];
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(script_path(SCRIPT), folder.path().join(SCRIPT)).unwrap();
    let instance = Instance::up();
    let run = |options: &[&str]| {
        let mut run = instance.command(&["run", "--auto-resume", "--name", "rates"]);
        run.args(["--max-restarts=0", "--env=OMP_NUM_THREADS=1", "--python"]).arg(python());
        run.arg("--env=MUSTER_CHECKPOINT_EVERY=3600").args(options);
        run.args(["--", "python"]).args(arguments);
        Outcome::of(run.current_dir(&folder).output().unwrap())
    };
    run(&["--env=PLAN=10:14"]);
    let resumed = run(&["--resume=rates", "--env=RATE_FACTOR=0.1"]).ok().stdout;
    assert_eq!(resumed.matches("the script has changed the learning rate").count(), 2, "{resumed}");
    assert!(!resumed.contains(DIFFERENCE), "{resumed}");

    let mut reference = Command::new(python());
    reference.args(arguments).env("OMP_NUM_THREADS", "1").env("RATE_FACTOR", "0.1");
    let expected = Outcome::of(reference.current_dir(&folder).output().unwrap()).ok().stderr;
    assert_eq!(final_rates(&expected).len(), 2, "{expected}");
    assert_eq!(final_rates(&resumed), final_rates(&expected));
}

fn final_rates(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| Some(line.split_once("final rate ")?.1)).collect()
}

#[test]
#[ignore = "long: installs PyTorch, and builds simulated GPUs"]
fn two_ranks_on_gpus_with_forked_workers_are_checked_without_a_wait_in_ordinary_steps() {
    if !has_programs(&["g++", "readelf"]) {
        return;
    }
    let torch = TorchOnGpus::new(&python(), 2);
    let mut instance = torch.gpus().instance();
    instance.start(Role::Up);
    instance.wait_until_ready();

    let mut torchrun = Command::new(python());
    torchrun.args(["-m", "torch.distributed.run", "--nproc-per-node=2", "--master-addr=127.0.0.1"]);
    torchrun.arg(format!("--master-port={}", free_port()));
    torchrun.envs(torch.variables("control")).env_remove("CUDA_VISIBLE_DEVICES");
    let variables = torch.variables("settings").into_iter();
    let mut options = Vec::from_iter(variables.map(|(name, it)| format!("--env={name}={it}")));
    options.extend(["--cpus=1".into(), "--nproc-per-node=2".into()]);
    let settings = [
        "transformers/noise-in-workers",
        "transformers/stream",
        "transformers/reference",
        "transformers/hidden-weight",
        "lightning/noise-in-workers",
        "lightning/noise-persistent",
        "lightning/hidden-shift",
    ];
    check(&instance, torchrun, &options, &settings);
}
