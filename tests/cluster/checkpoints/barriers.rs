//! Which checkpoints are committed, and which one a gang resumes from.

use std::fs;

use muster_tests::{Instance, Members, Role, until};
use rustix::process::Signal;
use serde_json::json;

use super::{JOB, Training, contains, outcome};

#[test]
fn a_checkpoint_that_a_killed_rank_has_not_acknowledged_never_counts() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({"keep": 2}));
    let steps = [training.save(), training.save(), training.save()];
    let pending = training.save_halfway();
    training.signal(1, Signal::KILL);
    contains(&outcome(pending).stderr, "no checkpoint was committed: worker-0");
    training.wait_for_resume(2, steps[2]);
    assert_eq!(training.committed_steps(), steps[1..]);
    let name = |step: u64| format!("step-{step:08}-g1");
    let entries = training.entries();
    assert!(entries[0].starts_with(".staging-"), "the aborted checkpoint stays: {entries:?}");
    assert_eq!(entries[1..], ["latest".into(), name(steps[1]), name(steps[2])]);
    let latest = fs::read_link(training.folder().join("latest")).expect("a link");
    assert_eq!(latest.to_string_lossy(), name(steps[2]));
    let goodput = training.listing()["goodput"].as_f64().expect("a share");
    assert!(goodput > 0.0 && goodput < 1.0, "{goodput}");
    training.assert_described("Goodput:");
}

#[test]
#[ignore = "verify: starts daemons"]
fn damaged_checkpoints_are_passed_over_and_without_a_whole_one_nothing_starts() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({"keep": 4}));
    let steps = [(); 4].map(|()| training.save());
    let file =
        |index: usize, name| training.folder().join(format!("step-{:08}-g1/{name}", steps[index]));
    instance.muster(&["checkpoints", "verify", JOB]).ok();
    fs::write(file(3, "2.txt"), "1").expect("the file system is writable");
    fs::write(file(2, "0.txt"), "12345678").expect("the file system is writable");
    fs::write(file(1, ".muster/1.json"), "[]").expect("the file system is writable");
    let verified = instance.muster(&["checkpoints", "verify", JOB]);
    assert_eq!(verified.code, 1, "{verified:?}");
    training.signal(0, Signal::KILL);
    training.wait_for_resume(2, steps[0]);
    for damage in ["2.txt has 1 bytes instead of 8", "0.txt has changed", "manifests are not those"]
    {
        contains(&verified.stdout, damage);
        training.assert_described(damage);
    }
    fs::remove_file(file(0, "1.txt")).expect("it exists");
    training.signal(0, Signal::KILL);
    let end = until("it fails", || {
        training.listing()["generations"][2]["end"].as_str().map(String::from)
    });
    contains(&end, "no checkpoint of this job is whole");
    assert!(file(0, "0.txt").exists(), "what is left of them stays");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_barrier_outlives_the_leader_and_the_agent() {
    let mut members = Members::start(3);
    let pending = Training::start(&members.agent, &json!({})).save_halfway();
    let leader = members.leader();
    members.instances[leader].kill(Role::Coordinator);
    members.agent.kill(Role::Agent);
    Training(&members.agent).clear_marker("hold-save-1");
    members.agent.start(Role::Agent);
    outcome(pending).ok();
    let training = Training(&members.agent);
    let [step] = training.committed_steps()[..] else { panic!("{}", training.listing()) };
    training.signal(2, Signal::KILL);
    training.wait_for_resume(2, step);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_gang_saves_before_it_is_suspended_or_drained() {
    let instance = Instance::up_with(&["--node-name", "only"]);
    let training = Training::start(&instance, &json!({}));
    let stopped = |generation: usize| {
        let listing = until("it has stopped", || {
            Some(training.listing()["generations"][generation - 1].clone())
                .filter(|entry| !entry["end"].is_null())
        });
        listing["savedStep"].as_u64().expect("it has saved")
    };
    instance.muster(&["suspend", JOB]).ok();
    let first = stopped(1);
    assert_eq!(training.listing()["generations"][0]["lastStep"], first, "no step is lost");
    contains(
        &instance.muster(&["checkpoints", "save", JOB]).stderr,
        "not all of its ranks are running",
    );
    instance.muster(&["resume", JOB]).ok();
    training.wait_for_resume(2, first);
    contains(&instance.muster(&["checkpoints", "rm", JOB, "--all"]).stderr, "suspend the job");

    let pending = training.save_halfway();
    let mut drain = instance.command(&["nodes", "drain", "only"]).spawn().expect("it runs");
    instance.wait_for_phase(JOB, "Restarting");
    training.clear_marker("hold-save-1");
    let path = outcome(pending).ok().stdout;
    assert!(drain.wait().expect("it ends").success());
    instance.muster(&["checkpoints", "rm", JOB, &stopped(2).to_string()]).ok();
    assert!(!fs::exists(path.trim()).expect("it can be looked for"));
    instance.muster(&["nodes", "uncordon", "only"]).ok();
    training.wait_for_resume(3, first);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_rank_that_cannot_or_does_not_save_is_named_and_the_training_goes_on() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({}));
    for (fault, reason) in
        [("full-2", "No space left on device"), ("ignore-2", "went on without saving")]
    {
        training.set_marker(fault);
        let refused = instance.muster(&["checkpoints", "save", JOB]).stderr;
        contains(&refused, "worker-1 on");
        contains(&refused, reason);
        training.clear_marker(fault);
    }
    assert_eq!([training.save()], training.committed_steps()[..]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_rank_that_never_acknowledges_is_named_after_the_timeout() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({"timeout": 3}));
    training.set_marker("hold-save-1");
    contains(&instance.muster(&["checkpoints", "save", JOB]).stderr, "within 3s");
    let logs = instance.wait_for_logs(JOB, "did not acknowledge it within 3s", 2);
    contains(&logs, "worker-0 on");
    assert!(training.committed_steps().is_empty());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_schedule_asks_for_checkpoints() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({"every": 1, "keep": 100}));
    let first = until("there are two", || {
        Some(training.committed_steps()).filter(|committed_steps| committed_steps.len() >= 2)
    })[0];
    contains(
        &instance.muster(&["checkpoints", "verify", JOB, &first.to_string()]).ok().stdout,
        "is whole",
    );
}

#[test]
#[ignore = "verify: starts daemons"]
fn no_rank_is_told_to_save_a_step_that_another_does_not_reach() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({}));
    training.set_marker("hold-step-1");
    instance.wait_for_logs(JOB, "is held", 1);
    let refused = instance.muster(&["checkpoints", "save", JOB]).stderr;
    contains(&refused, "worker-0 on");
    contains(&refused, "has stopped making steps");
    assert_eq!(training.entries(), [""; 0]);
}
