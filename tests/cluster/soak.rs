//! Half an hour of everything at once, with a fault every 20 s, on a cluster that has just been
//! upgraded. The users and their checks are in `scripts/soak.py`.

mod faults;
mod footprint;

use std::fs;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use muster_tests::{
    Job, Machines, has_programs, muster_binary, released_binary, script_path, until, until_within,
};

use self::faults::Faults;
use self::footprint::Footprint;

const FULL_DURATION: Duration = Duration::from_secs(30 * 60);
const FAULT_INTERVAL: Duration = Duration::from_secs(20);
/// How long the users may take to finish their work after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// The first member and the first node are never killed, so that a leak in them adds up.
const SURVIVORS: [usize; 2] = [0, 3];

fn pause_until(deadline: Instant) {
    until("the moment has come", || (Instant::now() >= deadline).then_some(()));
}

/// The process of `soak.py`, which is killed on drop.
struct Users(Child);

impl Users {
    fn start(machines: &Machines) -> Self {
        let client = machines.client(machines.workstation());
        let mut python = Command::new("python3");
        python.arg(script_path("soak.py")).arg(machines.shared()).env("MUSTER", muster_binary());
        python.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
        let mut users =
            Self(machines.net.on(machines.workstation(), &python).spawn().expect("Python starts"));
        until("the users have started", || {
            users.assert_working();
            machines.shared().join("started").exists().then_some(())
        });
        users
    }

    fn assert_working(&mut self) {
        assert_eq!(self.0.try_wait().expect("the child can be awaited"), None, "see above");
    }

    fn finish(mut self, machines: &Machines) {
        fs::write(machines.shared().join("stop"), "").expect("the file system is writable");
        let status = until_within(DRAIN_TIMEOUT, "the users have finished", || {
            self.0.try_wait().expect("the child can be awaited")
        });
        assert!(status.success(), "see above");
    }
}

impl Drop for Users {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Replaces one daemon after the other with the current version, while a job runs and others
/// arrive.
fn upgrade(machines: &mut Machines) {
    let submit = |machines: &Machines, job: Job| {
        machines.muster(&["apply", "-f", &job.write(machines.shared()).to_string_lossy()]).ok();
    };
    let gate = machines.shared().join("upgraded");
    let script = format!("until [ -e {} ]; do sleep 0.2; done", gate.display());
    submit(machines, Job::shell("lasting", 2, &script));
    machines.wait_for_phase("lasting", "Running");
    machines.binary = muster_binary().clone();
    let daemons = 0..machines.workstation();
    for machine in daemons.clone() {
        machines.kill(machine);
        submit(machines, Job::shell(&format!("upgrade-{machine}"), 0, "true"));
        machines.launch(machine);
        machines.wait_for_agreement();
        machines.wait_for_ready_nodes();
    }
    fs::write(gate, "").expect("the file system is writable");
    assert_eq!(machines.wait_for_phase("lasting", "Succeeded")["restarts"], 0);
    for machine in daemons {
        machines.wait_for_phase(&format!("upgrade-{machine}"), "Succeeded");
    }
}

#[test]
#[ignore = "long: takes half an hour, and runs alone because its faults are timed"]
fn work_is_done_once_and_the_footprint_levels_off_through_an_upgrade_and_faults() {
    let duration = match std::env::var("MUSTER_SOAK_SECONDS") {
        Ok(text) => Duration::from_secs(text.parse().expect("MUSTER_SOAK_SECONDS is a number")),
        Err(_) => FULL_DURATION,
    };
    let Some(earlier) = released_binary() else { return };
    if !has_programs(&["flock"]) {
        return;
    }
    let artifacts = tempfile::tempdir().expect("a temporary directory");
    let flags = ["--lease", "4", "--pipeline-root", &artifacts.path().to_string_lossy()];
    let agent_flags = ["--cut-off-after", "10s", "--capacity", "cpu=16,nvidia.com/gpu=4"];
    let Some(mut machines) = Machines::start_with_binary(&earlier, 3, &flags, 3, &agent_flags)
    else {
        return;
    };
    upgrade(&mut machines);

    let mut users = Users::start(&machines);
    let mut faults = Faults::new();
    let mut footprints = Vec::new();
    let start = Instant::now();
    while start.elapsed() < duration {
        let begun = Instant::now();
        let fault = faults.inject_next(&mut machines);
        pause_until(begun + FAULT_INTERVAL);
        users.assert_working();
        for machine in 0..machines.workstation() {
            assert!(!machines.has_exited(machine), "the daemon of machine {machine} has exited");
        }
        let footprint = Footprint::measure(&machines, artifacts.path());
        println!("{:4} s  {fault:24} {footprint}", (begun - start).as_secs());
        footprints.push(footprint);
    }
    users.finish(&machines);
    machines.wait_for_agreement();
    until("no process is left", || {
        machines.agents().all(|node| machines.replica_processes(node).is_empty()).then_some(())
    });
    // A shorter run ends before the log has been compacted often enough.
    if duration >= FULL_DURATION {
        footprint::assert_levels_off(&footprints);
    }
}
