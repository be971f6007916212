//! `--auto-resume` for scripts that do not import Muster, with the real frameworks.

use std::process::Command;

use muster_tests::{Instance, Outcome, TeamCluster, environment_with, script_path};

const SCRIPT: &str = "unmodified.py";
/// Three ranks round differently unless DDP sums their gradients in the same order as before.
const KILLED_JOB_RANKS: &str = "3";

fn results(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| Some(line.split_once("result {")?.1)).collect()
}

/// Returns the output of the script under torchrun, without Muster and without a fault.
fn reference(framework: &str, ranks: &str) -> String {
    let folder = tempfile::tempdir().unwrap();
    let mut torchrun = Command::new(environment_with(TeamCluster::PACKAGES).join("bin/torchrun"));
    torchrun.args(["--standalone", "--nproc-per-node", ranks, &script_path(SCRIPT), framework]);
    let output = Outcome::of(torchrun.current_dir(&folder).output().unwrap()).ok().stdout;
    assert_eq!(results(&output).len(), 2, "{output}");
    output
}

fn run_line(options: &str, arguments: &str) -> String {
    let packages = TeamCluster::PACKAGES;
    format!(
        "run --auto-resume --name folds --image python --packages {packages} \
         --env OMP_NUM_THREADS=1 {options} -- python {SCRIPT} {arguments}"
    )
}

/// Runs a job for each list of faults, and checks its results and the steps at which it resumes.
///
/// After two kills, Muster also saves periodically, despite `MUSTER_CHECKPOINT_EVERY`. The third
/// fault must therefore be `end`, whose checkpoint does not depend on timing.
fn check_kills(framework: &str, options: &str, jobs: &[(&str, &[u32])]) {
    let expected = reference(framework, KILLED_JOB_RANKS);
    for (faults, resumed_steps) in jobs {
        let outcome = run_with_faults(framework, options, faults);

        assert_eq!(results(&outcome.stdout), results(&expected), "{outcome:#?}");
        let output = format!("{}{}", outcome.stdout, outcome.stderr);
        let texts = output.split("continues after step ").skip(1);
        let resumed: Vec<u32> =
            texts.map(|text| text.split_whitespace().next().unwrap().parse().unwrap()).collect();
        assert_eq!(resumed, *resumed_steps, "{outcome:#?}");
    }
}

fn run_with_faults(framework: &str, options: &str, faults: &str) -> Outcome {
    let instance = Instance::up();
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(script_path(SCRIPT), folder.path().join(SCRIPT)).unwrap();

    // Until the second failure, the long interval prevents periodic checkpoints.
    let options =
        format!("--nproc-per-node {KILLED_JOB_RANKS} --env MUSTER_CHECKPOINT_EVERY=3600 {options}");
    let line = run_line(options.trim(), &format!("{framework} {faults}"));
    let mut run = instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(run.current_dir(&folder).output().unwrap()).ok()
}

#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn two_folds_of_a_trainer_end_as_without_kills() {
    let jobs: [(_, &[_]); _] = [
        ("1:save:8 1:signal:11", &[4, 11]),
        ("1:commit:16 2:step:15 2:end:0", &[12, 20, 12, 20, 20]),
    ];
    check_kills("transformers", "", &jobs);
}

#[test]
#[ignore = "verify: installs PyTorch and the libraries around it"]
fn two_folds_of_lightning_end_as_without_kills_although_the_first_is_skipped() {
    let jobs: [(_, &[_]); _] =
        [("1:save:10 1:signal:16", &[4, 16]), ("1:commit:24 2:step:15 2:end:0", &[10, 10, 24])];
    check_kills("pytorch_lightning", "--env SKIP=1", &jobs);
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_drained_training_continues_on_another_node_and_keeps_its_files() {
    for framework in ["transformers", "lightning"] {
        let Some((cluster, _)) = TeamCluster::up_with_frameworks() else { return };
        let expected = reference(framework, "2");
        cluster.write(SCRIPT, &std::fs::read_to_string(script_path(SCRIPT)).unwrap());
        cluster.admin(&["nodes", "cordon", "node-2"]).ok();
        let line = run_line("--detach --nproc-per-node 2", &format!("{framework} 2:slow:13"));
        cluster.muster(&line.split(' ').collect::<Vec<_>>()).ok();

        cluster.wait_for_logs("folds", "crawls in generation 1", 1);
        cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
        cluster.admin(&["nodes", "drain", "node-1"]).ok();
        cluster.wait_for_phase("folds", "Succeeded");

        let logs = cluster.wait_for_logs("folds", "result {", 2);
        assert_eq!(results(&logs), results(&expected), "{logs}");
        let listing = cluster.muster(&["checkpoints", "ls", "folds", "-o", "json"]).ok().json();
        let generations = &listing["generations"];
        assert!(generations[0]["lastStep"].as_u64() >= Some(13), "{listing}");
        assert_eq!(generations[1]["resumedStep"], generations[0]["lastStep"], "{listing}");
    }
}
