//! A node joins again after a power cut has torn the files that its agent does not sync.

use std::fs;
use std::path::{Path, PathBuf};

use muster_tests::{Instance, Job, Role, replica_processes, until};
use rustix::process::{Pid, Signal, kill_process};

/// Returns the only entry of a folder.
fn only_entry(folder: &Path) -> PathBuf {
    let entries: Vec<_> = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap()).collect();
    assert_eq!(entries.len(), 1, "{entries:?}");
    entries[0].path()
}

/// Kills the shim of a replica, and then the processes of all replicas.
fn kill_replica(instance: &Instance, replica: &Path) {
    let shim = fs::read(replica.join("shim.json")).unwrap();
    let shim: serde_json::Value = serde_json::from_slice(&shim).unwrap();
    let kill = |pid: i32| {
        // It may have exited already.
        let _ = kill_process(Pid::from_raw(pid).unwrap(), Signal::KILL);
    };
    kill(i32::try_from(shim["pid"].as_i64().unwrap()).unwrap());
    until("no process is left", || {
        let processes = replica_processes(instance.data());
        for pid in &processes {
            kill(*pid);
        }
        processes.is_empty().then_some(())
    });
}

fn start_sleeper() -> (Instance, PathBuf) {
    let instance = Instance::up_separately();
    let file = Job::shell("sleeper", 0, "echo started; exec sleep 600").write(instance.data());
    instance.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    instance.wait_for_logs("sleeper", "started", 1);
    let replica = only_entry(&instance.data().join("agent/replicas"));
    (instance, replica)
}

fn wait_for_restart(instance: &Instance) {
    until("the job runs again", || {
        let job = instance.job("sleeper")?;
        (job["phase"] == "Running" && job["restarts"] == 1).then_some(())
    });
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_torn_launch_record_blocks_the_agent_only_while_the_replica_runs() {
    let (mut instance, replica) = start_sleeper();
    instance.kill(Role::Agent);
    fs::write(replica.join("launch.json"), "").unwrap();
    instance.start(Role::Agent);
    until("the agent refuses", || instance.logs().contains("may still run").then_some(()));
    instance.stop(Role::Agent);
    assert!(!replica_processes(instance.data()).is_empty());

    kill_replica(&instance, &replica);
    instance.start(Role::Agent);
    wait_for_restart(&instance);
    let orphan = only_entry(&instance.data().join("agent/orphaned"));
    assert!(orphan.join("replica/launch.json").exists());
    assert!(instance.muster(&["disk"]).ok().stdout.contains("orphaned"));
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_replica_with_torn_shim_and_exit_records_is_lost_and_restarts() {
    let (mut instance, replica) = start_sleeper();
    instance.kill(Role::Agent);
    kill_replica(&instance, &replica);
    fs::write(replica.join("shim.json"), "{\"pid\": 1").unwrap();
    fs::write(replica.join("exit.json"), [0; 64]).unwrap();

    instance.start(Role::Agent);
    wait_for_restart(&instance);
}
