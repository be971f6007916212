//! Jobs that are preempted, save their work, and resume.

use std::fs;

use muster_tests::{Instance, Job, Members, Role, until};
use serde_json::json;

use super::frameworks::example;
use super::{JOB, Training, contains, saving_job};
use crate::slots::{allow_preemption, holder, offer_slots, release, submit, urgent, with_slots};

fn members_with_slots(slots: u32) -> Members {
    let mut members = Members::start(3);
    offer_slots(&mut members.agent, slots);
    allow_preemption(&members.agent);
    members
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_victim_saves_and_resumes_although_the_leader_is_killed_during_the_preemption() {
    let mut members = members_with_slots(3);
    let agent = &members.agent;
    let job = with_slots(saving_job(&json!({})), 1).restart_policy("Never");
    let training = Training::submit(agent, job);
    training.wait_for_resume(1, 0);
    submit(agent, holder(agent, "patient", 3));

    training.set_marker("hold-save-1");
    submit(agent, urgent(holder(agent, "urgent", 1)));
    agent.wait_for_logs(JOB, "rank 1 is held", 1);
    let leader = members.leader();
    members.instances[leader].kill(Role::Coordinator);
    training.clear_marker("hold-save-1");

    agent.wait_for_phase("urgent", "Running");
    agent.wait_for_phase(JOB, "Queued");
    training.assert_described("default/urgent has a higher priority");
    let step = training.committed_steps().pop().expect("it has saved before it stopped");
    assert_eq!(training.listing()["generations"][0]["lastStep"], step);

    release(agent, "urgent");
    training.wait_for_resume(2, step);
    assert_eq!(agent.job(JOB).expect("it exists")["restarts"], 0);
    assert_eq!(agent.job("patient").expect("it exists")["phase"], "Queued");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_victim_without_the_module_gets_its_signal_and_then_sigterm() {
    let instance = Instance::up_with(&["--capacity", "example.com/slot=1"]);
    allow_preemption(&instance);
    let file = instance.data().join("signals");
    let script = format!(
        "trap 'echo USR1 >> {0}' USR1; trap 'echo TERM >> {0}; exit 1' TERM; echo start >> {0}; \
         while :; do sleep 0.1; done",
        file.display()
    );
    let job = with_slots(Job::shell("victim", 0, &script), 1)
        .each_template(|template| {
            template["metadata"]["annotations"] = json!({"muster.dev/signal": "USR1@2"})
        })
        .with("/spec/runPolicy/backoffLimit", 0.into());
    let lines = |count: usize| {
        let text = fs::read_to_string(&file).ok()?;
        (text.lines().count() >= count).then_some(text)
    };
    submit(&instance, job);
    until("it has set its traps", || lines(1));
    submit(&instance, urgent(with_slots(Job::shell("urgent", 0, "true"), 1)));
    instance.wait_for_phase("urgent", "Succeeded");
    assert_eq!(until("it starts again", || lines(4)), "start\nUSR1\nTERM\nstart\n");
    assert_eq!(instance.job("victim").expect("it exists")["restarts"], 0);
}

/// Runs a script at twenty steps per second for as long as the file `SLOW_WHILE` exists.
const THROTTLE: &str = "\
import os, runpy, sys, time, muster
step = muster.step
def slow_step(*args, **values):
    time.sleep(0.05 if os.path.exists(os.environ['SLOW_WHILE']) else 0)
    step(*args, **values)
muster.step = slow_step
runpy.run_path(sys.argv.pop(1), run_name='__main__')
";

#[test]
#[ignore = "long: two DDP trainings, one of which is preempted twice"]
fn a_preempted_ddp_training_reaches_the_loss_of_an_undisturbed_one() {
    const STEPS: u32 = 1000;
    let mut members = members_with_slots(2);
    let agent = &members.agent;
    let slow = agent.data().join("slow");
    let ddp = |name: &str| {
        let steps = format!("--steps={STEPS}");
        let command =
            ["python", "-c", THROTTLE, &example("train.py"), &steps, "--save-every=9999999"];
        let job = Job::new(name, 1, &command).image("pytorch/pytorch:latest");
        let job = job.env("OMP_NUM_THREADS", "1").env("SLOW_WHILE", &slow.to_string_lossy());
        with_slots(job, 1).restart_policy("Never")
    };
    let final_loss = |name: &str| {
        agent.wait_for_phase(name, "Succeeded");
        let prefix = format!("step {STEPS}: loss ");
        let logs = agent.wait_for_logs(name, &prefix, 1);
        let loss = logs.lines().find_map(|line| Some(line.split_once(&prefix)?.1.to_owned()));
        loss.expect("it was printed")
    };
    submit(agent, ddp("undisturbed"));
    let expected = final_loss("undisturbed");

    fs::write(&slow, "").expect("the file system is writable");
    let training = Training::submit(agent, ddp(JOB));
    for (generation, kills_leader) in [false, true].into_iter().enumerate() {
        until("it steps", || training.listing()["generations"][generation]["lastStep"].as_u64());
        let name = format!("urgent-{generation}");
        let leader = members.leader();
        submit(agent, urgent(holder(agent, &name, 1)));
        if kills_leader {
            until("it is preempted", || agent.job(JOB).filter(|job| job["phase"] != "Running"));
            members.instances[leader].kill(Role::Coordinator);
        }
        agent.wait_for_phase(&name, "Running");
        assert_eq!(training.committed_steps().len(), generation + 1);
        release(agent, &name);
    }
    fs::remove_file(&slow).expect("it was written");
    let last_saved = training.committed_steps()[1];
    assert_eq!(final_loss(JOB), expected);
    let logs = agent.muster(&["logs", JOB]).ok().stdout;
    contains(&logs, &format!("starts at step {}\n", last_saved + 1));
}
