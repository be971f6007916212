//! Ranks that hang or raise.

use muster_tests::{Job, Place, ddp_script, until};
use rustix::process::Signal;
use serde_json::json;

use super::{JOB, Training, saving};

#[test]
fn equal_stacks_are_grouped_and_the_odd_rank_comes_first() {
    let place = Place::up_with(&["--node-name", "only"]);
    let training = Training::start(&place, &json!({}));
    training.tell("hold-step-0");
    training.tell("hold-step-2");
    training.signal(1, Signal::STOP);
    let stacks = until("two are at the same line", || {
        let stacks = place.muster(&["stacks", JOB]).ok().stdout;
        stacks
            .contains(
                "2 of 3 ranks: 0 (master-0 on only), 2 (worker-1 on only)\n    hold (saving.py:",
            )
            .then_some(stacks)
    });
    assert!(stacks.starts_with("1 of 3 ranks: 1 (worker-0 on only)\n    no answer"), "{stacks}");
    training.signal(1, Signal::CONT);
}

#[test]
fn a_stopped_rank_is_blamed_for_the_hang_and_the_gang_resumes() {
    let place = Place::up_with(&["--node-name", "only"]);
    let training = Training::start(&place, &json!({"hang_after": 10}));
    let step = training.save();
    training.signal(0, Signal::STOP);
    training.resumes(2, step);
    training.describes("no answer from rank 0 (master-0 on only)");
    training.describes("master-0 was killed: no step for 10s");
}

#[test]
fn the_same_exception_at_the_same_step_ends_the_job_and_is_its_message() {
    let place = Place::up_with(&["--node-name", "only"]);
    Training(&place).tell("raise-2");
    let job = saving(&json!({})).with("/spec/runPolicy/backoffLimit", 100.into());
    let training = Training::submit(&place, job);
    assert_eq!(place.wait_for_phase(JOB, "Failed")["generation"], 2);
    training.describes("worker-1 on only failed after step 3 with ValueError: the batch is empty at <module> (saving.py:");
    training.describes("another one would not help");
}

#[test]
fn a_process_that_dies_behind_a_launcher_is_blamed_and_not_the_one_that_misses_it() {
    let place = Place::up_with(&["--node-name", "only"]);
    // As torchrun does, it hides the signal. The launcher of rank 0 is slow to end.
    let script = ddp_script("saving.py");
    let launcher = format!("python3 '{script}' {{}}; [ $RANK = 0 ] && sleep 1000; exit 1");
    let training = Training::submit(&place, Job::shell(JOB, 2, &launcher).restart_policy("Never"));
    training.resumes(1, 0);
    training.tell("miss-0");
    place.wait_for_logs(JOB, "RuntimeError: Connection", 1);
    training.signal(1, Signal::KILL);
    place.wait_for_phase(JOB, "Failed");
    training.describes("worker-0 on only failed after step");
}
