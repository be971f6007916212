//! What a program gets when its `muster run` is interrupted with Ctrl-C.

use std::fs;
use std::process::Stdio;

use muster_tests::{Job, Outcome, has_programs, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::Project;

/// Notes how it was stopped in `stopped-NAME`, and succeeds. With `deaf`, it goes on until SIGTERM.
const TRAIN: &str = r#"
import os, signal, sys, time
name = sys.argv[1] + os.environ.get("LOCAL_RANK", "0")
def note(text):
    with open(f"stopped-{name}", "a") as file:
        file.write(text)
def handle_sigterm():
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(note("term")))
if "handler" in sys.argv:
    handle_sigterm()
while True:
    try:
        open(f"started-{name}", "w").close()
        time.sleep(600)
    except KeyboardInterrupt:
        time.sleep(0.3)
        print("saving", flush=True)
        note("interrupt")
        if "deaf" not in sys.argv:
            break
        handle_sigterm()
"#;

fn project() -> Option<Project> {
    let project = has_programs(&["python3", "bash"]).then(|| Project::new("train.py", TRAIN))?;
    project.write("launch.py", include_str!("../launchers/launch.py"));
    Some(project)
}

fn wait_for_start(project: &Project, program: &str) {
    let file = project.folder.join(format!("started-{program}"));
    until("the program runs", || fs::remove_file(&file).ok());
}

fn stopped_by(project: &Project, program: &str) -> String {
    fs::read_to_string(project.folder.join(format!("stopped-{program}"))).unwrap_or_default()
}

/// Interrupts `muster run` once its ranks run, and checks that the job is then suspended.
fn interrupt(project: &Project, name: &str, ranks: usize, words: &[&str]) {
    let mut command = project.instance.command(&[&["run"], words].concat());
    command.current_dir(&project.folder).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    for rank in 0..ranks {
        wait_for_start(project, &format!("{name}{rank}"));
    }
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let outcome = Outcome::of(child.wait_with_output().unwrap());
    assert_eq!(outcome.code, 130, "{outcome:#?}");
    project.instance.wait_for_phase(name, "Suspended");
}

fn interrupt_script(project: &Project, name: &str, ranks: usize, script: &str) {
    let words = ["--no-install", "--name", name, "--", "bash", "-c", script];
    interrupt(project, name, ranks, &words);
}

#[test]
fn a_program_saves_on_its_keyboard_interrupt_and_a_later_suspension_terminates_it() {
    let Some(project) = project() else { return };
    let words = ["--no-install", "--name", "a", "--", "python3", "train.py", "a"];
    interrupt(&project, "a", 1, &words);
    assert_eq!(stopped_by(&project, "a0"), "interrupt");

    project.instance.muster(&["resume", "a"]).ok();
    wait_for_start(&project, "a0");
    project.instance.muster(&["suspend", "a"]).ok();
    project.instance.muster(&["resume", "a"]).ok();
    wait_for_start(&project, "a0");
    assert_eq!(stopped_by(&project, "a0"), "interrupt");
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_interrupt_reaches_programs_behind_shells_and_launchers() {
    let Some(project) = project() else { return };
    interrupt_script(&project, "a", 1, "python3 train.py a | tee log; touch continued");
    assert_eq!(stopped_by(&project, "a0"), "interrupt");
    assert!(!project.folder.join("continued").exists());

    interrupt_script(&project, "b", 2, "python3 launch.py 2 python3 train.py b; true");
    assert_eq!([stopped_by(&project, "b0"), stopped_by(&project, "b1")], ["interrupt"; 2]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_program_that_handles_sigterm_gets_that_also_below_a_python_parent() {
    let Some(project) = project() else { return };
    interrupt_script(&project, "a", 1, "exec python3 train.py a handler");
    assert_eq!(stopped_by(&project, "a0"), "term");

    project.write("all.py", "import subprocess as s; s.run('python3 train.py b handler'.split())");
    interrupt_script(&project, "b", 1, "exec python3 all.py");
    assert_eq!(stopped_by(&project, "b0"), "term");
}

#[test]
#[ignore = "verify: starts daemons"]
fn sigterm_follows_an_interrupt_that_is_ignored() {
    let Some(project) = project() else { return };
    let job = Job::new("a", 0, &["python3", "train.py", "a", "deaf"])
        .each_template(|pod| pod["spec"]["terminationGracePeriodSeconds"] = json!(6));
    interrupt(&project, "a", 1, &[job.write(&project.folder).to_str().unwrap()]);
    assert_eq!(stopped_by(&project, "a0"), "interruptterm");
}
