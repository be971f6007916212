//! Muster starts, stops and deletes work while a job takes every free byte of its disk.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use muster_tests::{Instance, Outcome, Role, skip, until};
use serde_json::json;

const FILL_FOR_EVER: &str = "while :; do cat /dev/zero >>/scratch/x 2>/dev/null; sleep 0.02; done";

/// A small file system that covers a directory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(path: PathBuf) -> Option<Self> {
        let options = ["-t", "tmpfs", "-o", "size=96m,mode=700", "small"];
        let mounted = Command::new("mount").args(options).arg(&path).output();
        mounted.is_ok_and(|output| output.status.success()).then(|| Self(path))
    }

    fn free_bytes(&self) -> u64 {
        let stat = rustix::fs::statvfs(&self.0).expect("it is mounted");
        stat.f_bavail * stat.f_frsize
    }

    fn wait_until_full(&self) {
        until("the disk is full", || (self.free_bytes() == 0).then_some(()));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
        let _ = fs::remove_dir(&self.0);
    }
}

/// Submits a job with a volume at `/scratch`.
fn submit(instance: &Instance, name: &str, script: &str) -> Outcome {
    let pod = json!({
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "scratch", "emptyDir": {}}],
        "containers": [{
            "name": "c",
            "image": "busybox",
            "command": ["sh", "-c", script],
            "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}],
        }],
    });
    let spec = json!({"template": {"spec": pod}});
    let job =
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec});

    let file = tempfile::NamedTempFile::new().expect("a file on another disk");
    fs::write(&file, job.to_string()).expect("it is writable");
    instance.muster(&["apply", "-f", &file.path().to_string_lossy()])
}

fn replica_directories(instance: &Instance) -> usize {
    fs::read_dir(instance.data().join("agent/replicas")).expect("the agent has made it").count()
}

fn work_on_a_full_disk(roles: &[Role]) {
    // Declared first, so that it is unmounted after the daemons have stopped.
    let disk;
    let mut instance = Instance::new();
    match SmallDisk::mount(instance.data().to_owned()) {
        Some(mounted) => disk = mounted,
        None => return skip!(Machine, "a small file system cannot be mounted (root is needed)"),
    }
    let start = |instance: &mut Instance| {
        for role in roles {
            instance.start(*role);
            instance.wait_until_ready();
        }
        instance.wait_for_node();
    };
    start(&mut instance);

    submit(&instance, "kept", "echo alive; exec sleep 1000").ok();
    submit(&instance, "victim", "head -c 4M /dev/zero >/scratch/x; echo written; exec sleep 1000")
        .ok();
    instance.wait_for_logs("kept", "alive", 1);
    instance.wait_for_logs("victim", "written", 1);
    submit(&instance, "hog", FILL_FOR_EVER).ok();
    disk.wait_until_full();

    instance.muster(&["delete", "victim"]).ok();
    until("the victim's files are gone", || (replica_directories(&instance) == 2).then_some(()));

    for halt in [Instance::stop, Instance::kill] {
        for role in roles {
            halt(&mut instance, *role);
        }
        disk.wait_until_full();
        start(&mut instance);
    }

    // A start may free some space, until the job has taken that too.
    disk.wait_until_full();
    let refused = submit(&instance, "new", "true");
    assert!(refused.stderr.contains("M4001"), "{refused:#?}");
    assert!(instance.job("victim").is_none());
    assert_eq!(instance.wait_for_phase("kept", "Running")["restarts"], 0);
    instance.muster(&["suspend", "kept"]).ok();
    instance.wait_for_phase("kept", "Suspended");

    instance.muster(&["delete", "hog"]).ok();
    until("the disk has room", || (disk.free_bytes() > 20 << 20).then_some(()));
    submit(&instance, "new", "true").ok();
    instance.wait_for_phase("new", "Succeeded");

    // The applied records are complete again after a start with room.
    for role in roles {
        instance.stop(*role);
    }
    start(&mut instance);
    instance.wait_for_phase("kept", "Suspended");
    instance.wait_for_phase("new", "Succeeded");
    assert!(instance.job("hog").is_none());
}

#[test]
#[ignore = "verify: needs root"]
fn muster_up_restarts_and_deletes_jobs_on_a_full_disk() {
    work_on_a_full_disk(&[Role::Up]);
}

#[test]
#[ignore = "long: needs root"]
fn a_coordinator_and_an_agent_restart_and_delete_jobs_on_a_full_disk() {
    work_on_a_full_disk(&[Role::Coordinator, Role::Agent]);
}
