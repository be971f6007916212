//! Checkpoint folders that are mounted late, full, read-only or shared.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Job, skip, until};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::{JOB, Training, contains, names};

/// A file system of 1 MB.
pub(super) struct Disk(TempDir);

impl Disk {
    pub(super) fn new() -> Option<Self> {
        let disk = Self(tempfile::tempdir().expect("the file system is writable"));
        let is_mounted = disk.run("mount", &["-t", "tmpfs", "-o", "size=1m", "tmpfs"]);
        if !is_mounted {
            skip!(Machine, "a small file system cannot be mounted here");
        }
        is_mounted.then_some(disk)
    }

    pub(super) fn path(&self) -> &Path {
        self.0.path()
    }

    fn run(&self, program: &str, arguments: &[&str]) -> bool {
        let ended = Command::new(program).args(arguments).arg(self.path()).output();
        ended.is_ok_and(|ended| ended.status.success())
    }

    /// Fills the disk until the returned file is dropped.
    pub(super) fn fill(&self) -> File {
        let mut ballast = tempfile::tempfile_in(self.path()).expect("the file system is writable");
        io::copy(&mut io::repeat(0), &mut ballast).expect_err("the room ends");
        ballast
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.run("umount", &["--lazy"]);
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_full_or_read_only_disk_is_named_and_harms_no_checkpoint() {
    let Some(disk) = Disk::new() else { return };
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({"folder": disk.path(), "keep": 1}));
    let step = training.save();
    let ballast = disk.fill();
    contains(&instance.muster(&["checkpoints", "save", JOB]).stderr, "No space left on device");
    training.signal(1, Signal::KILL);
    training.wait_for_resume(2, step);
    drop(ballast);
    until("no file is open", || disk.run("mount", &["-o", "remount,ro"]).then_some(()));
    contains(&instance.muster(&["checkpoints", "save", JOB]).stderr, "Read-only file system");
    training.signal(1, Signal::KILL);
    training.wait_for_end(3);
    training.assert_described("is read-only; give muster.init() a folder");
    instance.muster(&["checkpoints", "verify", JOB]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_replica_is_told_of_its_checkpoint_and_waits_for_a_folder_that_is_late() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({}));
    instance.wait_for_logs(JOB, "is told of None in None", 3);
    let step = training.save();
    let folder = training.folder();
    let away = instance.data().join("away");
    // Once all ranks are held at a step, they have left the checkpoint block.
    (0..3).for_each(|rank| training.set_marker(&format!("hold-step-{rank}")));
    instance.wait_for_logs(JOB, "is held", 3);
    fs::rename(&folder, &away).expect("it exists");
    training.signal(1, Signal::KILL);
    let logs = instance.wait_for_logs(JOB, "is missing or empty; waiting", 3);
    contains(&logs, &format!("is told of {step} in {}/step-{step:08}-g1", folder.display()));
    fs::rename(&away, &folder).expect("it exists");
    training.wait_for_resume(2, step);
}

#[test]
#[ignore = "verify: needs root"]
fn jobs_with_one_folder_neither_resume_from_nor_delete_each_others_checkpoints() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({}));
    training.save();
    let script = "import muster\nassert muster.init(keep=1) is None\n\
                  with muster.checkpoint(10**7) as ckpt: ckpt.path('0.txt').write_text('x')";
    let job = Job::new("other", 0, &["python3", "-c", script]).restart_policy("Never");
    instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    assert_eq!(names(&instance.data().join("checkpoints")).len(), 2);
    instance.muster(&["checkpoints", "verify", JOB]).ok();
}
