//! The periodic saves of `--auto-resume`, which are written while the training goes on.

use std::path::PathBuf;
use std::process::Command;

use muster_tests::{
    Instance, Outcome, Role, SeededRng, TeamCluster, TorchOnGpus, environment_with, free_port,
    has_programs, script_path,
};

const SCRIPT: &str = "background_saves.py";
const SAVE_STEPS: u64 = 4;

fn python() -> PathBuf {
    environment_with(TeamCluster::PACKAGES).join("bin/python")
}

fn result<'a>(output: &'a str, framework: &str) -> &'a str {
    let prefix = format!("result of {framework}: ");
    let mut results = output.lines().filter_map(|line| Some(line.split_once(&prefix)?.1));
    results.next().unwrap_or_else(|| panic!("no result in {output}"))
}

/// Kills a job of two ranks for each framework, and compares it with torchrun.
fn check(instance: &Instance, seed: u64, variables: impl Fn(&str) -> Vec<(&'static str, String)>) {
    let folder = tempfile::tempdir().unwrap();
    let mut torchrun = Command::new(python());
    torchrun.args(["-m", "torch.distributed.run", "--nproc-per-node=2", "--master-addr=127.0.0.1"]);
    torchrun.arg(format!("--master-port={}", free_port()));
    torchrun.args([&script_path(SCRIPT), "transformers,lightning"]);
    torchrun.envs(variables("control")).env_remove("CUDA_VISIBLE_DEVICES");
    let expected = Outcome::of(torchrun.current_dir(&folder).output().unwrap()).ok().stdout;

    let mut random = SeededRng::from_seed(seed);
    for (framework, file) in [("transformers", "optimizer.pt"), ("lightning", "last.ckpt")] {
        let interrupted = SAVE_STEPS * (2 + random.below(2));
        let committed = interrupted + SAVE_STEPS * random.below(2);
        let killed = committed + 2 + random.below(2);

        let folder = tempfile::tempdir().unwrap();
        std::fs::copy(script_path(SCRIPT), folder.path().join(SCRIPT)).unwrap();
        let mut run = instance.command(&["run", "--auto-resume", "--name", framework]);
        run.args(["--nproc-per-node=2", "--cpus=1", "--max-restarts=2", "--python"]).arg(python());
        // Until the second failure, only the script's own saves lead to checkpoints.
        run.args(["--env=MUSTER_CHECKPOINT_EVERY=3600", "--env=OMP_NUM_THREADS=1"]);
        run.args(variables(framework).iter().map(|(name, it)| format!("--env={name}={it}")));
        run.args(["--", "python", SCRIPT, framework]);
        run.args([format!("write:{interrupted}"), format!("step:{killed}")]);
        let outcome = Outcome::of(run.current_dir(&folder).output().unwrap()).ok();

        assert_eq!(
            result(&outcome.stdout, framework),
            result(&expected, framework),
            "{outcome:#?}"
        );
        let texts = outcome.stdout.split("continues after step ").skip(1);
        let steps: Vec<u64> =
            texts.map(|text| text.split_whitespace().next().unwrap().parse().unwrap()).collect();
        assert_eq!(steps, [interrupted - SAVE_STEPS, committed], "{outcome:#?}");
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
