//! Diagnosis of ranks that hang or raise an exception.

use muster_tests::{Instance, Job, script_path, until};
use rustix::process::Signal;
use serde_json::json;

use super::{JOB, Training, saving_job};

#[test]
#[ignore = "verify: starts daemons"]
fn equal_stacks_are_grouped_and_the_odd_rank_comes_first() {
    let instance = Instance::up_with(&["--node-name", "only"]);
    let training = Training::start(&instance, &json!({}));
    training.set_marker("hold-step-0");
    training.set_marker("hold-step-2");
    training.signal(1, Signal::STOP);
    let stacks = until("two are at the same line", || {
        let stacks = instance.muster(&["stacks", JOB]).ok().stdout;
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
#[ignore = "verify: starts daemons"]
fn a_stopped_rank_is_blamed_for_the_hang_and_the_gang_resumes() {
    let instance = Instance::up_with(&["--node-name", "only"]);
    let training = Training::start(&instance, &json!({"hang_after": 10}));
    let step = training.save();
    training.signal(0, Signal::STOP);
    training.wait_for_resume(2, step);
    training.assert_described("no answer from rank 0 (master-0 on only)");
    training.assert_described("master-0 was killed: no step for 10s");
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_same_exception_at_the_same_step_ends_the_job_and_is_its_message() {
    let instance = Instance::up_with(&["--node-name", "only"]);
    Training(&instance).set_marker("raise-2");
    let job = saving_job(&json!({})).with("/spec/runPolicy/backoffLimit", 100.into());
    let training = Training::submit(&instance, job);
    assert_eq!(instance.wait_for_phase(JOB, "Failed")["generation"], 2);
    training.assert_described(
        "worker-1 on only failed after step 3 with ValueError: the batch is \
        empty at <module> (saving.py:",
    );
    training.assert_described("another one would not help");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_process_that_dies_behind_a_launcher_is_blamed_and_not_the_one_that_misses_it() {
    let instance = Instance::up_with(&["--node-name", "only"]);
    // Like torchrun, this launcher hides the signal. The launcher of rank 0 is slow to exit.
    let script = script_path("saving.py");
    let launcher = format!("python3 '{script}' {{}}; [ $RANK = 0 ] && sleep 1000; exit 1");
    let training =
        Training::submit(&instance, Job::shell(JOB, 2, &launcher).restart_policy("Never"));
    training.wait_for_resume(1, 0);
    training.set_marker("miss-0");
    instance.wait_for_logs(JOB, "RuntimeError: Connection", 1);
    training.signal(1, Signal::KILL);
    instance.wait_for_phase(JOB, "Failed");
    training.assert_described("worker-0 on only failed after step");
}
