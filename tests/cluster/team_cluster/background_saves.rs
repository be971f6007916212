//! The periodic saves of `--auto-resume`, which are written while the training goes on.

use std::path::PathBuf;
use std::process::Command;

use muster_tests::{
    Instance, Outcome, Role, SeededRng, TeamCluster, TorchOnGpus, environment_with, free_port,
    has_programs, script_path,
};

const SCRIPT: &str = "background_saves.py";
const SAVE_STEPS: u64 = 4;
const LAST_STEP: u64 = 19;

fn python() -> PathBuf {
    environment_with(TeamCluster::PACKAGES).join("bin/python")
}

fn result(output: &str) -> &str {
    let mut results = output.lines().filter_map(|line| Some(line.split_once("result ")?.1));
    results.next().unwrap_or_else(|| panic!("no result in {output}"))
}

/// Returns two faults for each framework, and the steps from which the restarts have to continue.
fn plan(seed: u64) -> (Vec<String>, Vec<u64>) {
    let mut random = SeededRng::from_seed(seed);
    let mut faults = Vec::new();
    let mut resumed = Vec::new();
    for (framework, finished) in [("transformers", None), ("lightning", Some(LAST_STEP))] {
        let written = SAVE_STEPS * (2 + random.below(2));
        let committed = written + SAVE_STEPS * random.below(2);
        faults.push(format!("{framework}:write:{written}"));
        faults.push(format!("{framework}:step:{}", committed + 2 + random.below(2)));
        for step in [written - SAVE_STEPS, committed] {
            resumed.extend(finished.into_iter().chain([step]));
        }
    }
    (faults, resumed)
}

/// Kills a job of two ranks as planned, and compares it with torchrun.
fn check(instance: &Instance, seed: u64, variables: impl Fn(&str) -> Vec<(&'static str, String)>) {
    let folder = tempfile::tempdir().unwrap();
    let mut torchrun = Command::new(python());
    torchrun.args(["-m", "torch.distributed.run", "--nproc-per-node=2", "--master-addr=127.0.0.1"]);
    torchrun.arg(format!("--master-port={}", free_port())).arg(script_path(SCRIPT));
    torchrun.envs(variables("control")).env_remove("CUDA_VISIBLE_DEVICES");
    let expected = Outcome::of(torchrun.current_dir(&folder).output().unwrap()).ok().stdout;

    let (faults, expected_steps) = plan(seed);
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(script_path(SCRIPT), folder.path().join(SCRIPT)).unwrap();
    let mut run = instance.command(&["run", "--auto-resume", "--nproc-per-node=2", "--cpus=1"]);
    run.args(["--max-restarts=4", "--python"]).arg(python());
    // Only the script's own saves lead to checkpoints, so that their steps are known.
    run.args(["--env=MUSTER_CHECKPOINT_EVERY=3600", "--env=OMP_NUM_THREADS=1"]);
    run.args(variables("job").iter().map(|(name, value)| format!("--env={name}={value}")));
    run.args(["--", "python", SCRIPT]).args(faults).current_dir(&folder);
    let outcome = Outcome::of(run.output().unwrap()).ok();

    assert_eq!(result(&outcome.stdout), result(&expected), "{outcome:#?}");
    let texts = outcome.stdout.split("continues after step ").skip(1);
    let steps: Vec<u64> =
        texts.map(|text| text.split_whitespace().next().unwrap().parse().unwrap()).collect();
    assert_eq!(steps, expected_steps, "{outcome:#?}");
    for file in ["transformers pytorch_model.bin", "transformers optimizer.pt", "lightning "] {
        assert!(outcome.stdout.contains(&format!("in the background: {file}")), "{outcome:#?}");
    }
}

#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn kills_during_and_after_a_write_leave_the_weights_of_an_undisturbed_run() {
    check(&Instance::up(), 1, |_| Vec::new());
}

#[test]
#[ignore = "long: installs PyTorch, and builds simulated GPUs"]
fn copies_from_gpus_survive_the_forks_of_a_loader() {
    if !has_programs(&["g++", "readelf"]) {
        return;
    }
    let torch = TorchOnGpus::new(&python(), 2);
    let mut instance = torch.gpus().instance();
    instance.start(Role::Up);
    instance.wait_until_ready();
    check(&instance, 2, |name| torch.variables(name));
}
