//! Trainings with NCCL on simulated GPUs, with the newest torch and with 2.10, which has the older
//! NCCL backend.

use std::collections::BTreeSet;
use std::fs;

use muster_tests::{
    Instance, MARKER_ENV_VAR, Outcome, Role, TorchOnGpus, environment_of, has_programs,
    script_path, until_within,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::findings::{FINDING_TIMEOUT, IMAGE, expect, findings};
use crate::kubernetes::clients;

const SCRIPT: &str = "gpu_trainings.py";
const SOURCE: &str = include_str!("../scripts/gpu_trainings.py");
/// Enough for four trainings at once.
const CARDS: u32 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Torch {
    Newest,
    V2_10,
}

/// A cluster of one node with simulated GPUs.
struct Node {
    instance: Instance,
    torch: TorchOnGpus,
    project: TempDir,
}

impl Node {
    /// Records a skip and returns `None` if a compiler or torch is missing.
    fn up(version: Torch) -> Option<Self> {
        if !has_programs(&["g++", "readelf"]) {
            return None;
        }
        let programs = match version {
            Torch::Newest => environment_of(IMAGE).join("bin"),
            Torch::V2_10 => clients("torch-2.10")?,
        };
        let torch = TorchOnGpus::new(&programs.join("python"), CARDS);
        let mut instance = torch.gpus().instance();
        instance.flags = vec!["--capacity".into(), "cpu=32".into()];
        instance.start(Role::Up);
        instance.wait_until_ready();
        let project = tempfile::tempdir().unwrap();
        fs::write(project.path().join(SCRIPT), SOURCE).unwrap();
        Some(Self { instance, torch, project })
    }

    /// Starts a training of the script with two ranks, as a job of the same name.
    fn run(&self, training: &str, options: &[&str]) {
        let mut command = self.instance.command(&["run", "--detach", "--name", training]);
        command.args(["--cpus=1", "--nproc-per-node=2", "--python"]).arg(self.torch.python());
        let mut variables = self.torch.variables(training);
        variables.push((MARKER_ENV_VAR, self.instance.data().display().to_string()));
        command.args(variables.iter().map(|(name, value)| format!("--env={name}={value}")));
        command.args(options).args(["--", "python", SCRIPT, training]);
        Outcome::of(command.current_dir(&self.project).output().unwrap()).ok();
    }

    /// Waits for a job's only finding, and checks the ranks that it shows at each marked line.
    fn expect(&self, training: &str, kind: &str, places: &[(&str, &str)]) -> Value {
        let finding = expect(&self.instance, training, kind);
        for (ranks, mark) in places {
            let index = SOURCE.lines().position(|line| line.ends_with(&format!("# {mark}")));
            let line = format!("{SCRIPT}:{}", index.unwrap() + 1);
            let is_there = |row: &Value| {
                row["ranks"].as_str().unwrap().split(" (").next() == Some(ranks)
                    && row["place"].as_str().and_then(|it| it.split(' ').next()) == Some(&line)
            };
            let evidence = finding["evidence"].as_array().unwrap();
            assert!(evidence.iter().any(is_there), "{ranks} at {line}: {finding:#}");
        }
        finding
    }

    /// Waits until a job has succeeded in this generation, and checks that it has no finding.
    fn expect_success(&self, training: &str, generation: u64) {
        let job = self.instance.wait_for_phase(training, "Succeeded");
        assert_eq!(job["generation"], generation, "{job:#}");
        assert_eq!(findings(&self.instance, training), [] as [Value; 0]);
        let description = self.instance.muster(&["describe", training]).ok().stdout;
        assert!(!description.contains("turned itself off"), "{description}");
    }

    /// Returns each process's rank, contexts, synchronizations and collectives.
    fn costs(&self, run: &str) -> Vec<(String, usize, i64, i64)> {
        let accounts = self.torch.accounts(run).into_iter();
        let costs = accounts.map(|it| {
            (it.rank.clone(), it.contexts, it.count("synchronizations"), it.count("collectives"))
        });
        costs.collect()
    }
}

fn results(output: &str) -> BTreeSet<&str> {
    output.lines().filter_map(|line| Some(line.split_once("result of ")?.1)).collect()
}

fn compare_workers_with_torchrun(version: Torch) {
    let Some(node) = Node::up(version) else { return };
    node.run("workers", &[]);
    let control = node.torch.torchrun("control", &[&script_path(SCRIPT), "workers"]).ok();
    node.expect_success("workers", 1);

    let logs = node.instance.wait_for_logs("workers", "result of ", 2);
    assert_eq!(results(&logs), results(&control.stdout));
    let costs = node.costs("control");
    assert!(matches!(costs[..], [(_, 1, 1.., 16..), (_, 1, 1.., 16..)]), "{costs:?}");
    assert_eq!(node.costs("workers"), costs);

    // The comparison means something only if the observer has taken its samples.
    let copies = |run| node.torch.accounts(run)[0].count("copies from device to host");
    assert!(copies("workers") > copies("control"));
}

#[test]
#[ignore = "verify: needs torch"]
fn a_training_with_forked_workers_has_the_results_and_the_costs_that_it_has_under_torchrun() {
    compare_workers_with_torchrun(Torch::Newest);
}

#[test]
#[ignore = "long: needs a second version of torch"]
fn older_torch_has_the_results_and_the_costs_that_it_has_under_torchrun() {
    compare_workers_with_torchrun(Torch::V2_10);
}

#[test]
#[ignore = "verify: needs torch"]
fn a_deadlock_is_shown_at_the_lines_that_issued_its_collectives() {
    let Some(node) = Node::up(Torch::Newest) else { return };
    node.run("extra", &[]);
    node.expect("extra", "Deadlock", &[("rank 0", "extra"), ("rank 1", "backward")]);
}

#[test]
#[ignore = "verify: needs torch"]
fn a_gang_restarts_when_a_rank_is_killed_while_its_peer_waits_for_the_gpu() {
    let Some(node) = Node::up(Torch::Newest) else { return };
    node.run("killed", &[]);
    let logs = node.instance.wait_for_logs("killed", "waits in process ", 1);
    let pid = logs.split("waits in process ").nth(1).unwrap().split_whitespace().next().unwrap();
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::KILL).unwrap();

    node.expect_success("killed", 2);
    let ranks = node.torch.accounts("killed").into_iter().map(|account| account.rank);
    assert_eq!(Vec::from_iter(ranks), ["0", "0", "1", "1"]);
}

fn find_deadlocks(version: Torch) {
    let Some(node) = Node::up(version) else { return };
    let deadlocks: [(&str, &[(&str, &str)]); 4] = [
        ("barrier", &[("rank 0", "barrier"), ("rank 1", "backward")]),
        ("extra", &[("rank 0", "extra"), ("rank 1", "backward")]),
        ("unread", &[("rank 0", "extra"), ("rank 1", "backward")]),
        ("exchange", &[("rank 0", "exchange"), ("rank 1", "exchange")]),
    ];
    for (training, _) in deadlocks {
        node.run(training, &[]);
    }
    for (training, places) in deadlocks {
        node.expect(training, "Deadlock", places);
    }
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn deadlocks_are_explained_with_the_newest_torch() {
    find_deadlocks(Torch::Newest);
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn deadlocks_are_explained_with_older_torch() {
    find_deadlocks(Torch::V2_10);
}

fn tell_faults_from_a_slow_pipeline(version: Torch) {
    let Some(node) = Node::up(version) else { return };
    for training in ["lone-recv", "nan", "pipeline"] {
        node.run(training, &[]);
    }
    // The older backend blocks the host while it connects two ranks, before it records the call.
    let kind = if version == Torch::Newest { "Deadlock" } else { "Stalled" };
    node.expect("lone-recv", kind, &[("rank 0", "lone-recv")]);
    node.instance.wait_for_phase("nan", "Succeeded");
    node.expect("nan", "NotFinite", &[]);
    node.expect_success("pipeline", 1);
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn a_lone_recv_and_nan_get_findings_but_no_slow_pipeline_with_the_newest_torch() {
    tell_faults_from_a_slow_pipeline(Torch::Newest);
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn a_lone_recv_and_nan_get_findings_but_no_slow_pipeline_with_older_torch() {
    tell_faults_from_a_slow_pipeline(Torch::V2_10);
}

fn report_idle_start(version: Torch) {
    let Some(node) = Node::up(version) else { return };
    node.run("start", &["--hang-after=30s"]);
    node.expect("start", "Stalled", &[("rank 0", "start")]);
    assert_eq!(node.instance.wait_for_phase("start", "Running")["generation"], 1);
}

#[test]
#[ignore = "long: waits for two minutes"]
fn an_idle_start_is_reported_but_not_restarted_with_the_newest_torch() {
    report_idle_start(Torch::Newest);
}

#[test]
#[ignore = "long: waits for two minutes"]
fn an_idle_start_is_reported_but_not_restarted_with_older_torch() {
    report_idle_start(Torch::V2_10);
}

#[test]
#[ignore = "long: waits for NCCL's watchdog"]
fn a_restart_after_a_timeout_names_the_deadlock_and_the_watchdogs_error() {
    let Some(node) = Node::up(Torch::V2_10) else { return };
    node.run("timeout", &[]);

    until_within(FINDING_TIMEOUT, "the watchdog aborts a rank", || {
        node.instance.job("timeout").filter(|job| job["generation"] == 2)
    });
    let events = node.instance.muster(&["get", "events", "--job", "timeout"]).ok().stdout;
    let names_both = |event: &str| {
        event.contains("(finding Deadlock)")
            && event.contains("Watchdog caught collective operation timeout")
    };
    assert!(events.lines().any(names_both), "{events}");
}

#[test]
#[ignore = "long: findings about hangs and speed, which take a minute"]
fn nccls_timing_shows_the_rank_with_an_endless_kernel_and_a_slow_rank() {
    let Some(node) = Node::up(Torch::V2_10) else { return };
    for training in ["kernel", "slow"] {
        node.run(training, &["--env=TORCH_NCCL_ENABLE_TIMING=1"]);
    }
    let stall = node.expect("kernel", "Stalled", &[]);
    let suspect = &stall["evidence"][0];
    assert!(suspect["ranks"].as_str().unwrap().starts_with("rank 1 "), "{stall:#}");
    assert_eq!(suspect["fact"], "has a GPU that has not reached all_reduce");

    let slow = node.expect("slow", "SlowRank", &[]);
    assert!(slow["summary"].as_str().unwrap().contains("waiting for rank 1 "), "{slow:#}");
}

#[test]
#[ignore = "long: needs two versions of torch"]
fn the_simulation_passes_its_own_checks() {
    for version in [Torch::Newest, Torch::V2_10] {
        let Some(node) = Node::up(version) else { return };
        node.torch.torchrun("check", &[&script_path("gpus/check.py")]).ok();
    }
}

#[test]
#[ignore = "long: imports torch eight times"]
fn the_gpu_test_names_a_difference_from_the_simulation_and_still_succeeds() {
    let Some(node) = Node::up(Torch::Newest) else { return };
    let mut command = node.instance.command(&["doctor", "--gpu-test", "--standby-timeout=0"]);
    command.arg("--python").arg(node.torch.python());
    let mut variables = node.torch.variables("doctor");
    variables.push((MARKER_ENV_VAR, node.instance.data().display().to_string()));
    // These GPUs let a waiting thread sleep.
    variables.push(("SIMGPU_SPIN_PERCENT", "0".into()));
    command.args(variables.iter().map(|(name, value)| format!("--env={name}={value}")));
    let printed = Outcome::of(command.current_dir(&node.project).output().unwrap()).ok();

    let report = fs::read(node.project.path().join("muster-gpu-test.json")).unwrap();
    let report: Value = serde_json::from_slice(&report).unwrap();
    let checks = report["simulation"].as_array().unwrap();
    let different = checks.iter().filter(|check| check["result"] != "Same");
    assert_eq!(Vec::from_iter(different.map(|it| &it["check"])), ["waiting"], "{report:#}");
    assert_eq!(checks.len(), 11);
    assert!(printed.stderr.contains("is tested, in: waiting."), "{printed:#?}");

    let summary = report["summary"].as_str().unwrap();
    assert!(printed.stderr.contains(summary) && summary.contains("weights Passed"), "{summary}");
    let name = report["nodes"].as_object().unwrap().keys().next().unwrap();
    assert!(!summary.split([' ', ',', '\n']).any(|word| word == name), "{summary}");
}
