//! A warm-started Python behaves like a fresh one, both for its program and for Muster.

use std::fs;
use std::path::Path;

use muster_tests::{Instance, Job, Outcome, Role, script_path, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

/// Modules that a fresh Python does not import. `zoneinfo` reads `PYTHONTZPATH` on import.
const PRELOADED_MODULES: &str = "wave, zoneinfo";

/// Returns a job with one rank, in which `$PROGRAM` is `warm.py`.
fn job(name: &str, warm: &str, script: &str) -> Job {
    let job = Job::shell(name, 0, script).image("python").restart_policy("Never");
    job.env("PROGRAM", &script_path("warm.py")).each_template(|template| {
        template["metadata"]["annotations"] = json!({"muster.dev/warm": warm});
        template["spec"]["terminationGracePeriodSeconds"] = 100.into();
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"memory": "300Mi"}});
    })
}

fn run(instance: &Instance, job: Job) -> Outcome {
    instance.muster(&["run", &job.write(instance.data()).to_string_lossy()])
}

/// Starts the program and returns the PIDs that it prints.
fn start(instance: &Instance, name: &str) -> Vec<i32> {
    instance.submit(job(name, PRELOADED_MODULES, "exec python $PROGRAM stay")).ok();
    let log = instance.wait_for_logs(name, "pids ", 1);
    assert!(log.contains("warm=True"), "{log}");
    let pids = log.split_once("pids ").expect("it was waited for").1.split_whitespace();
    pids.map_while(|pid| pid.parse().ok()).collect()
}

fn wait_until_gone(pids: &[i32]) {
    let is_gone = |pid: &i32| !Path::new(&format!("/proc/{pid}/exe")).exists();
    until("its processes are gone", || pids.iter().all(is_gone).then_some(()));
}

#[test]
#[ignore = "verify: starts daemons"]
fn what_a_program_sees_and_how_it_ends_is_the_same() {
    let instance = Instance::up();
    let script =
        "umask 027; ulimit -n 500; cd /tmp; touch own; cp $PROGRAM mod.py; export SHELL_PID=$$$$
        echo input | python $PROGRAM look 'a b'; PYTHONTZPATH=/zones nohup python3 -u -m mod look
        for how in exit raise segv; do python $PROGRAM $how; echo $how: $?; done
        cat unclosed; exec python -c 'import os; os.kill(os.getpid(), 15)'";
    let [cold, warm] = ["false", PRELOADED_MODULES].map(|warm| {
        let ended = run(&instance, job("same", warm, &format!("exec 2>&1; {script}")));
        assert!(ended.code == 1 && ended.stderr.contains("SIGTERM"), "{ended:#?}");
        ended.stdout.replace(" (core dumped)", "")
    });
    assert_eq!(warm.matches("warm=True").count(), 5, "{warm}");
    assert_eq!(warm.replace("warm=True", "warm=False"), cold);
    for expected in
        ["exit: 7", "raise: 1", "segv: 139", "/zones", "'isolated': True", "was flushed"]
    {
        assert!(warm.contains(expected), "{expected}: {warm}");
    }
    let [cold, warm] = ["false", PRELOADED_MODULES]
        .map(|warm| run(&instance, job("large", warm, "exec python $PROGRAM memory")));
    let how = |ended: &Outcome| (ended.code, ended.stderr.contains("out of memory"));
    assert_eq!(how(&warm), how(&cold), "{warm:#?}");

    fs::write(instance.data().join("wave.py"), "print('my own')")
        .expect("the file system is writable");
    let shadowed =
        run(&instance, job("own", PRELOADED_MODULES, "python -c 'import wave'")).ok().stdout;
    assert!(shadowed.contains("no warm start") && shadowed.contains("my own"), "{shadowed}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn stops_and_kills_reach_all_of_its_processes() {
    let mut instance = Instance::up();
    let pids = start(&instance, "stopped");
    // The running program needs neither the agent nor the fork server.
    instance.kill(Role::Up);
    instance.start(Role::Up);
    instance.wait_until_ready();
    instance.muster(&["suspend", "stopped"]).ok();
    instance.wait_for_logs("stopped", "saved after its parent ended", 1);
    wait_until_gone(&pids);

    // Kill the client process that stands in for the program, and then its watcher.
    for (name, which) in [("client", 0), ("watcher", 1)] {
        let pids = start(&instance, name);
        kill_process(Pid::from_raw(pids[which]).expect("a pid"), Signal::KILL).expect("it runs");
        instance.wait_for_phase(name, "Failed");
        wait_until_gone(&pids);
    }
}

#[test]
#[ignore = "long: torch from a fork server"]
fn ranks_of_torch_meet_and_draw_numbers_of_their_own() {
    let instance = Instance::up();
    let job = Job::new("ranks", 1, &["python", &script_path("warm.py"), "torch"])
        .image("pytorch/pytorch:latest");
    let warm = |template: &mut Value| {
        template["metadata"]["annotations"] = json!({"muster.dev/warm": "true"})
    };
    let stdout = run(&instance, job.each_template(warm)).ok().stdout;
    assert!(stdout.contains("imported before: True, different numbers: 6"), "{stdout}");
}
