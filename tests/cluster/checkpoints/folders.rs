//! Folders that are late, full, read-only or shared.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use muster_tests::{Job, Place, skip, until};
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

use super::{JOB, Training, contains, names};

/// A file system of 1 MB.
pub(super) struct Disk(TempDir);

impl Disk {
    pub(super) fn new() -> Option<Self> {
        let disk = Self(tempfile::tempdir().expect("room"));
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

    /// It is full until the file is dropped.
    pub(super) fn fill(&self) -> File {
        let mut ballast = tempfile::tempfile_in(self.path()).expect("room");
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
fn a_full_or_read_only_disk_is_named_and_harms_no_checkpoint() {
    let Some(disk) = Disk::new() else { return };
    let place = Place::up();
    let training = Training::start(&place, &json!({"folder": disk.path(), "keep": 1}));
    let step = training.save();
    let ballast = disk.fill();
    contains(&place.muster(&["checkpoint", JOB]).stderr, "No space left on device");
    training.signal(1, Signal::KILL);
    training.resumes(2, step);
    drop(ballast);
    until("no file is open", || disk.run("mount", &["-o", "remount,ro"]).then_some(()));
    contains(&place.muster(&["checkpoint", JOB]).stderr, "Read-only file system");
    training.signal(1, Signal::KILL);
    training.has_ended(3);
    training.describes("is read-only; give muster.init() a folder");
    place.muster(&["checkpoints", "verify", JOB]).ok();
}

#[test]
fn a_replica_is_told_of_its_checkpoint_and_waits_for_a_folder_that_is_late() {
    let place = Place::up();
    let training = Training::start(&place, &json!({}));
    place.wait_for_logs(JOB, "is told of None in None", 3);
    let (step, folder, away) = (training.save(), training.folder(), place.data().join("away"));
    // They have left the checkpoint's block.
    (0..3).for_each(|rank| training.tell(&format!("hold-step-{rank}")));
    place.wait_for_logs(JOB, "is held", 3);
    fs::rename(&folder, &away).expect("it is there");
    training.signal(1, Signal::KILL);
    let logs = place.wait_for_logs(JOB, "is missing or empty; waiting", 3);
    contains(&logs, &format!("is told of {step} in {}/step-{step:08}-g1", folder.display()));
    fs::rename(&away, &folder).expect("it is there");
    training.resumes(2, step);
}

#[test]
fn jobs_with_one_folder_neither_resume_from_nor_delete_each_others_checkpoints() {
    let place = Place::up();
    let training = Training::start(&place, &json!({}));
    training.save();
    let script = "import muster\nassert muster.init(keep=1) is None\n\
                  with muster.checkpoint(10**7) as ckpt: ckpt.path('0.txt').write_text('x')";
    let job = Job::new("other", 0, &["python3", "-c", script]).restart_policy("Never");
    place.muster(&["run", &job.write(place.data()).to_string_lossy()]).ok();
    assert_eq!(names(&place.data().join("checkpoints")).len(), 2);
    place.muster(&["checkpoints", "verify", JOB]).ok();
}
