//! What is committed, and what a gang resumes from.

use std::fs;

use muster_tests::{Members, Place, Role, until};
use rustix::process::Signal;
use serde_json::json;

use super::{JOB, Training, contains, outcome};

#[test]
fn a_checkpoint_that_a_killed_rank_has_not_acknowledged_never_counts() {
    let place = Place::up();
    let training = Training::start(&place, &json!({"keep": 2}));
    let steps = [training.save(), training.save(), training.save()];
    let asking = training.save_halfway();
    training.signal(1, Signal::KILL);
    contains(&outcome(asking).stderr, "no checkpoint was committed: worker-0");
    training.resumes(2, steps[2]);
    assert_eq!(training.kept(), steps[1..]);
    let name = |step: u64| format!("step-{step:08}-g1");
    let entries = training.entries();
    assert!(entries[0].starts_with(".staging-"), "the aborted checkpoint stays: {entries:?}");
    assert_eq!(entries[1..], ["latest".into(), name(steps[1]), name(steps[2])]);
    let latest = fs::read_link(training.folder().join("latest")).expect("a link");
    assert_eq!(latest.to_string_lossy(), name(steps[2]));
    let goodput = training.shown()["goodput"].as_f64().expect("a share");
    assert!(goodput > 0.0 && goodput < 1.0, "{goodput}");
    training.describes("Goodput:");
}

#[test]
fn damaged_checkpoints_are_passed_over_and_without_a_whole_one_nothing_starts() {
    let place = Place::up();
    let training = Training::start(&place, &json!({"keep": 4}));
    let steps = [(); 4].map(|()| training.save());
    let file =
        |index: usize, name| training.folder().join(format!("step-{:08}-g1/{name}", steps[index]));
    place.muster(&["checkpoints", "verify", JOB]).ok();
    fs::write(file(3, "2.txt"), "1").expect("room");
    fs::write(file(2, "0.txt"), "12345678").expect("room");
    fs::write(file(1, ".muster/1.json"), "[]").expect("room");
    let verified = place.muster(&["checkpoints", "verify", JOB]);
    assert_eq!(verified.code, 1, "{verified:?}");
    training.signal(0, Signal::KILL);
    training.resumes(2, steps[0]);
    for damage in ["2.txt has 1 bytes instead of 8", "0.txt has changed", "manifests are not those"]
    {
        contains(&verified.stdout, damage);
        training.describes(damage);
    }
    fs::remove_file(file(0, "1.txt")).expect("it is there");
    training.signal(0, Signal::KILL);
    let end =
        until("it fails", || training.shown()["generations"][2]["end"].as_str().map(String::from));
    contains(&end, "no checkpoint of this job is whole");
    assert!(file(0, "0.txt").exists(), "what is left of them stays");
}

#[test]
fn a_barrier_outlives_the_leader_and_the_agent() {
    let mut members = Members::start(3);
    let asking = Training::start(&members.agent, &json!({})).save_halfway();
    let leader = members.leader();
    members.places[leader].kill(Role::Coordinator);
    members.agent.kill(Role::Agent);
    Training(&members.agent).take_back("hold-save-1");
    members.agent.start(Role::Agent);
    outcome(asking).ok();
    let training = Training(&members.agent);
    let [step] = training.kept()[..] else { panic!("{}", training.shown()) };
    training.signal(2, Signal::KILL);
    training.resumes(2, step);
}

#[test]
fn a_gang_saves_before_it_is_suspended_or_drained() {
    let place = Place::up_with(&["--node-name", "only"]);
    let training = Training::start(&place, &json!({}));
    let stopped = |generation: usize| {
        let shown = until("it has stopped", || {
            Some(training.shown()["generations"][generation - 1].clone())
                .filter(|one| !one["end"].is_null())
        });
        shown["savedStep"].as_u64().expect("it has saved")
    };
    place.muster(&["suspend", JOB]).ok();
    let first = stopped(1);
    assert_eq!(training.shown()["generations"][0]["lastStep"], first, "no step is lost");
    contains(&place.muster(&["checkpoint", JOB]).stderr, "not all of its ranks are running");
    place.muster(&["resume", JOB]).ok();
    training.resumes(2, first);
    contains(&place.muster(&["checkpoints", "rm", JOB, "--all"]).stderr, "suspend the job first");

    let asking = training.save_halfway();
    let mut drain = place.command(&["nodes", "drain", "only"]).spawn().expect("it runs");
    place.wait_for_phase(JOB, "Restarting");
    training.take_back("hold-save-1");
    let path = outcome(asking).ok().stdout;
    assert!(drain.wait().expect("it ends").success());
    place.muster(&["checkpoints", "rm", JOB, &stopped(2).to_string()]).ok();
    assert!(!fs::exists(path.trim()).expect("it can be looked for"));
    place.muster(&["nodes", "uncordon", "only"]).ok();
    training.resumes(3, first);
}

#[test]
fn a_rank_that_cannot_or_does_not_save_is_named_and_the_training_goes_on() {
    let place = Place::up();
    let training = Training::start(&place, &json!({}));
    for (trouble, why) in
        [("full-2", "No space left on device"), ("ignore-2", "went on without saving")]
    {
        training.tell(trouble);
        let refused = place.muster(&["checkpoint", JOB]).stderr;
        contains(&refused, "worker-1 on");
        contains(&refused, why);
        training.take_back(trouble);
    }
    assert_eq!([training.save()], training.kept()[..]);
}

#[test]
fn a_rank_that_never_acknowledges_is_named_after_the_timeout() {
    let place = Place::up();
    let training = Training::start(&place, &json!({"timeout": 3}));
    training.tell("hold-save-1");
    contains(&place.muster(&["checkpoint", JOB]).stderr, "within 3s");
    let logs = place.wait_for_logs(JOB, "did not acknowledge it within 3s", 2);
    contains(&logs, "worker-0 on");
    assert!(training.kept().is_empty());
}

#[test]
fn a_schedule_asks_for_checkpoints() {
    let place = Place::up();
    let training = Training::start(&place, &json!({"every": 1, "keep": 100}));
    let first = until("there are two", || Some(training.kept()).filter(|kept| kept.len() >= 2))[0];
    contains(
        &place.muster(&["checkpoints", "verify", JOB, &first.to_string()]).ok().stdout,
        "is whole",
    );
}
