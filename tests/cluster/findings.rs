//! Findings about trainings that do not import Muster, with the real torch.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use muster_tests::{Instance, Job, Outcome, free_port, script_path, until, until_within};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const FAULTY: &str = include_str!("../scripts/faulty_trainings.py");
pub(crate) const IMAGE: &str = "pytorch/pytorch:latest";
/// A stall is reported after a minute, and several jobs import torch at once.
pub(crate) const FINDING_TIMEOUT: Duration = Duration::from_secs(400);

fn start() -> Instance {
    let instance = Instance::up_with(&["--capacity", "cpu=32"]);
    // On a new machine, the download can take longer than a wait may.
    instance.muster(&["env", "build", IMAGE]).ok();
    instance
}

/// Returns a job with two ranks, which has the name of its fault.
fn faulty(launcher: &str, fault: &str) -> Job {
    let script = script_path("faulty_trainings.py");
    Job::new(fault, 1, &[launcher, &script, fault])
        .image(IMAGE)
        .with("/spec/nprocPerNode", "1".into())
}

pub(crate) fn findings(instance: &Instance, job: &str) -> Vec<Value> {
    instance.job(job).and_then(|job| job["findings"].as_array().cloned()).unwrap_or_default()
}

/// Waits for a job's first finding, and checks that it is the only one.
pub(crate) fn expect(instance: &Instance, job: &str, kind: &str) -> Value {
    let found = until_within(FINDING_TIMEOUT, &format!("{job} has a finding"), || {
        Some(findings(instance, job)).filter(|found| !found.is_empty())
    });
    assert_eq!(Vec::from_iter(found.iter().map(|it| &it["kind"])), [kind], "{found:#?}");
    found[0].clone()
}

/// Checks that a finding shows rank 1 at the line of the script whose comment names the fault.
fn assert_place(finding: &Value, fault: &str) {
    let index = FAULTY.lines().position(|line| line.ends_with(&format!("# {fault}"))).unwrap();
    let is_there = |row: &Value| {
        let place = row["place"].as_str().and_then(|place| place.split(' ').next());
        row["ranks"].as_str().unwrap().starts_with("rank 1 ")
            && place == Some(&format!("faulty_trainings.py:{}", index + 1))
    };
    assert!(finding["evidence"].as_array().unwrap().iter().any(is_there), "{finding:#}");
}

#[test]
#[ignore = "verify: needs torch"]
fn a_deadlock_is_explained_and_a_job_that_succeeds_says_that_its_weights_are_nan() {
    let instance = start();
    instance.submit(faulty("python", "barrier")).ok();
    let manifest = faulty("python", "nan").write(instance.data());
    let run = instance.muster(&["run", &manifest.to_string_lossy()]).ok();
    assert!(run.stderr.contains("NaN"), "{}", run.stderr);
    expect(&instance, "nan", "NotFinite");

    assert_place(&expect(&instance, "barrier", "Deadlock"), "barrier");
    let job = instance.wait_for_phase("barrier", "Running");
    assert_eq!(job["generation"], 1, "a finding restarts nothing");
}

#[test]
fn no_observe_keeps_all_of_musters_code_out_of_the_program() {
    let instance = Instance::up();
    let folder = tempfile::tempdir().unwrap();
    let script = "import sys\n\
        finders = [type(it).__module__ for it in sys.meta_path]\n\
        hooks = [it for it in finders + list(sys.modules) if 'muster' in it]\n\
        print(f'hooks={len(hooks)}')\n";
    std::fs::write(folder.path().join("hooks.py"), script).unwrap();
    let muster = |line: &str| {
        let line = format!("{line} --no-install -- python3 hooks.py");
        let mut command = instance.command(&Vec::from_iter(line.split(' ')));
        Outcome::of(command.current_dir(&folder).output().unwrap())
    };

    let observed = muster("run").ok().stdout;
    assert!(observed.contains("hooks=") && !observed.contains("hooks=0"), "{observed}");
    assert!(muster("run --no-observe").ok().stdout.contains("hooks=0"));
    muster("search x=1,2 --name trials --maximize hooks --no-observe").ok();
    let trials = instance.muster(&["get", "trials", "-o", "json"]).ok().json();
    let trials = trials["items"].as_array().unwrap().iter();
    let hooks = trials.map(|trial| &trial["status"]["observation"]["metrics"][0]["latest"]);
    assert_eq!(Vec::from_iter(hooks), ["0", "0"]);

    for option in ["--auto-resume", "--hang-after=5m", "--fail-on=NotFinite"] {
        let refused = muster(&format!("run --no-observe {option}"));
        assert!(refused.code == 2 && refused.stderr.contains("--no-observe"), "{refused:#?}");
    }
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn hangs_are_explained_with_their_rank_and_line() {
    let instance = start();
    let hangs = [
        ("torchrun", "group", "Deadlock"),
        ("python", "stop", "RankStopped"),
        ("python", "loader", "Stalled"),
    ];
    for (launcher, fault, _) in hangs {
        instance.submit(faulty(launcher, fault)).ok();
    }
    for (_, fault, kind) in hangs {
        assert_place(&expect(&instance, fault, kind), fault);
    }

    let logs = instance.wait_for_logs("stop", "stops process ", 1);
    let pid = logs.split("stops process ").nth(1).unwrap().split_whitespace().next().unwrap();
    kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap(), Signal::CONT).unwrap();
    until("the finding ends with its cause", || {
        (findings(&instance, "stop")[0]["phase"] == "Resolved").then_some(())
    });
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn hang_after_restarts_a_stuck_job_and_its_next_generation_is_observed_too() {
    let instance = start();
    let job = faulty("python", "loader").each_template(|template| {
        template["metadata"]["annotations"] = json!({"muster.dev/hang-after": "20s"});
    });
    instance.submit(job.with("/spec/runPolicy/backoffLimit", 1.into())).ok();
    let job = until_within(FINDING_TIMEOUT, "the job hangs twice", || {
        instance.job("loader").filter(|job| job["phase"] == "Failed")
    });
    assert_eq!(job["generation"], 2);
    let found = findings(&instance, "loader");
    assert_eq!(Vec::from_iter(found.iter().map(|it| &it["kind"])), ["Stalled"; 2], "{found:#?}");
}

#[test]
#[ignore = "long: findings about results and speed"]
fn wrong_results_of_short_runs_and_a_slow_rank_are_found() {
    let instance = start();
    for (fault, kind) in [
        ("diverged", "ReplicasDiverged"),
        ("same-data", "SameData"),
        ("no-group", "SmallerGroup"),
        ("own-group", "SmallerGroup"),
        ("no-gradient", "WeightsUnchanged"),
    ] {
        instance.submit(faulty("python", fault)).ok();
        instance.wait_for_phase(fault, "Succeeded");
        expect(&instance, fault, kind);
    }

    instance.submit(faulty("python", "slow")).ok();
    assert_eq!(expect(&instance, "slow", "SlowRank")["replica"], 1);
}

#[test]
#[ignore = "verify: healthy trainings, with and without Muster"]
fn healthy_trainings_get_no_finding_and_the_results_that_they_have_without_muster() {
    let instance = start();
    let script = script_path("healthy_trainings.py");
    let job = Job::new("healthy", 1, &["python", &script, "6"]).image(IMAGE);
    // This also lowers the time after which a pause would be reported.
    let job = job.each_template(|template| {
        template["metadata"]["annotations"] = json!({"muster.dev/hang-after": "15s"});
    });
    instance.submit(job.env("OMP_NUM_THREADS", "1")).ok();
    until_within(FINDING_TIMEOUT, "the job succeeds", || {
        instance.job("healthy").filter(|job| job["phase"] == "Succeeded")
    });
    let logs = instance.wait_for_logs("healthy", "torch runs in ", 2);
    assert_eq!(findings(&instance, "healthy"), [] as [Value; 0]);
    let description = instance.muster(&["describe", "healthy"]).ok().stdout;
    assert!(!description.contains("turned itself off"), "{description}");

    let bin = logs.split("torch runs in ").nth(1).unwrap().lines().next().unwrap();
    let port = free_port().to_string();
    let ranks = ["0", "1"].map(|rank| {
        let mut python = Command::new(format!("{bin}/python"));
        python.args([&script, "0"]).stdout(Stdio::piped());
        python.envs([("RANK", rank), ("WORLD_SIZE", "2"), ("OMP_NUM_THREADS", "1")]);
        python.envs([("MASTER_ADDR", "127.0.0.1"), ("MASTER_PORT", &port)]).spawn().unwrap()
    });
    let plain = ranks.map(|rank| rank.wait_with_output().unwrap().stdout).concat();
    let results = |text: &str| -> BTreeSet<String> {
        text.lines().filter_map(|line| Some(line.split_once("result of ")?.1.to_owned())).collect()
    };
    assert!(results(&logs).len() > 20, "{logs}");
    assert_eq!(results(&logs), results(&String::from_utf8_lossy(&plain)));
}
