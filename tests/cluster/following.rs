//! Following logs while they are written, as `muster run` does.

use std::io::{BufRead as _, BufReader, Read as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use muster_tests::{Instance, Job, Role, until, until_message};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

/// A running `muster run` or `muster logs -f` command.
struct Follower {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Follower {
    fn start(instance: &Instance, job: Job) -> Self {
        let file = job.write(instance.data());
        Self::spawn(&mut instance.command(&["run", &file.to_string_lossy()]))
    }

    fn spawn(command: &mut Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().expect("the binary is built");
        let output = BufReader::new(child.stdout.take().expect("it is a pipe"));
        Self { child, output }
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a pipe can be read");
        line.trim_end().to_owned()
    }

    /// Waits for the job to succeed, and returns the remaining output.
    fn finish(mut self) -> String {
        let mut rest = String::new();
        self.output.read_to_string(&mut rest).expect("a pipe can be read");
        assert!(self.child.wait().expect("the child can be awaited").success(), "{rest}");
        rest
    }
}

/// Returns a script that prints `before`, waits for the file `gate`, and prints `after`.
fn gated(gate: &std::path::Path) -> String {
    format!("echo before; until [ -e '{}' ]; do sleep 0.05; done; echo after", gate.display())
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_init_container_is_heard_while_it_runs() {
    let instance = Instance::up();
    let gate = instance.data().join("gate");
    let script = gated(&gate);
    let job = Job::shell("inits", 0, "echo main").each_template(|template| {
        template["spec"]["initContainers"] = json!([
            {"name": "fetch", "image": "busybox", "command": ["sh", "-c", script]}
        ]);
    });
    let mut follower = Follower::start(&instance, job);
    // The container waits for a file that is only created after this line was seen.
    assert_eq!(follower.line(), "[master-0 fetch] before");
    std::fs::write(&gate, "").expect("the file system is writable");
    assert_eq!(follower.finish(), "[master-0 fetch] after\n[master-0] main\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn waiting_commands_survive_a_broken_watch_and_notice_a_deletion_that_they_missed() {
    let mut instance = Instance::up_separately();
    let gate = instance.data().join("gate");
    let job = Job::shell("slow", 0, &format!("trap '' TERM; {}", gated(&gate)));
    instance.submit(job).ok();
    instance.wait_for_logs("slow", "before", 1);
    let mut logs =
        Follower::spawn(instance.command(&["logs", "-f", "slow"]).stderr(Stdio::piped()));
    assert_eq!(logs.line(), "[master-0] before");

    let table = instance.data().join("table");
    let file = std::fs::File::create(&table).expect("the file system is writable");
    let mut get = instance.command(&["get", "--watch"]).stdout(file).spawn().expect("muster runs");
    let shows = |text: &str| std::fs::read_to_string(&table).expect("it exists").contains(text);
    until("the table has the job", || shows("slow").then_some(()));
    kill_process(Pid::from_child(&get), Signal::STOP).expect("it is watching");

    let mut commands = Vec::new();
    for arguments in [&["wait", "slow", "--for", "delete"][..], &["delete", "slow"]] {
        let mut command = instance.command(arguments);
        let mut child = command.stderr(Stdio::piped()).spawn().expect("muster runs");
        until_message(&mut child, "waiting for slow");
        kill_process(Pid::from_child(&child), Signal::STOP).expect("it is waiting");
        commands.push(child);
    }

    instance.kill(Role::Coordinator);
    until_message(&mut logs.child, "retrying");
    kill_process(Pid::from_child(&logs.child), Signal::INT).expect("it is retrying");
    until("Ctrl-C ends the retries", || logs.child.try_wait().expect("the child can be awaited"));
    assert_eq!(logs.finish(), "");

    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    std::fs::write(&gate, "").expect("the file system is writable");
    instance.muster(&["wait", "pytorchjob/slow", "--for", "delete"]).ok();

    kill_process(Pid::from_child(&get), Signal::CONT).expect("it is stopped");
    until("the table has the deletion", || shows("(deleted)").then_some(()));
    get.kill().expect("it is watching");
    get.wait().expect("the child can be awaited");

    for child in &commands {
        kill_process(Pid::from_child(child), Signal::CONT).expect("it is stopped");
    }
    for mut child in commands {
        until("the command ends", || child.try_wait().expect("the child can be awaited"));
        let output = child.wait_with_output().expect("a pipe can be read");
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn logs_are_followed_through_restarts_of_the_coordinator() {
    let mut instance = Instance::up_separately();
    let gate = instance.data().join("gate");
    let job = Job::shell("kept", 0, &gated(&gate));
    instance.submit(job).ok();
    instance.wait_for_phase("kept", "Running");
    let follow = instance
        .command(&["logs", "-f", "kept"])
        .stdout(std::process::Stdio::piped())
        .spawn()
        .expect("muster runs");
    for orderly in [true, false] {
        if orderly {
            instance.stop(Role::Coordinator)
        } else {
            instance.kill(Role::Coordinator)
        }
        instance.start(Role::Coordinator);
        instance.wait_until_ready();
    }
    std::fs::write(&gate, "").expect("the file system is writable");
    instance.wait_for_phase("kept", "Succeeded");
    let output = muster_tests::Outcome::of(follow.wait_with_output().expect("it ends")).ok();
    assert_eq!(output.stdout, "[master-0] before\n[master-0] after\n", "each line once");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_follower_misses_nothing_when_an_agent_is_killed_and_ends_with_the_job() {
    let mut instance = Instance::up_separately();
    let gate = instance.data().join("gate");
    let mut follower = Follower::start(&instance, Job::shell("agents", 0, &gated(&gate)));
    assert_eq!(follower.line(), "[master-0] before");
    instance.kill(Role::Agent);
    instance.start(Role::Agent);
    std::fs::write(&gate, "").expect("the file system is writable");
    assert_eq!(follower.finish(), "[master-0] after\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_worker_that_fails_after_the_success_is_named() {
    let instance = Instance::up();
    let gate = instance.data().join("gate");
    let script = format!("[ $MUSTER_ROLE = Master ] && exit 0; {}; exit 1", gated(&gate));
    let file = Job::shell("late", 1, &script).write(instance.data());
    let mut command = instance.command(&["run", &file.to_string_lossy()]);
    let run = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("muster runs");

    muster_tests::until("only the Worker is left", || {
        instance.job("late").filter(|job| job["gangPhase"] == "Draining")
    });
    std::fs::write(&gate, "").expect("the file system is writable");
    let output = muster_tests::Outcome::of(run.wait_with_output().expect("it ends")).ok();
    let warning = "may be incomplete. Failed: worker-0 (exit code 1)";
    assert_eq!(output.stderr.matches(warning).count(), 1, "{output:#?}");
    let described = instance.muster(&["describe", "late"]).ok();
    assert!(described.stdout.contains("worker-0 ended with a failure"), "{described:#?}");
}
