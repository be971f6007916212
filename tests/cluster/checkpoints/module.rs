//! The Python module itself.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Job, Outcome, image_archive, script_path, skip, until};
use serde_json::json;

use super::endings::{python, run};
use super::{JOB, Training, contains, saving_job};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test]
fn outside_muster_a_checkpoint_is_a_plain_folder() {
    let folder = tempfile::tempdir().expect("the file system is writable");
    let script = "import muster\nassert muster.init() is None\nmuster.step(1, loss=2)\n\
                  assert not muster.should_save() and not muster.should_stop()\n\
                  with muster.checkpoint(1) as ckpt: ckpt.path('model').write_text('x')";
    let mut python = Command::new("python3");
    python
        .args(["-Bc", script])
        .env("PYTHONPATH", Path::new(ROOT).join("python"))
        .current_dir(&folder);
    assert_eq!(Outcome::of(python.output().expect("it runs")).ok().stderr, "");
    assert!(folder.path().join("checkpoints/step-00000001/model").exists());
}

#[test]
#[ignore = "verify: starts daemons"]
fn wrong_calls_are_refused_and_harm_no_checkpoint() {
    let instance = Instance::up();
    let job =
        Job::new(JOB, 0, &["python3", &script_path("wrong_calls.py")]).restart_policy("Never");
    instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    assert_eq!(Training(&instance).committed_steps(), [3, 5, 5]);
    instance.muster(&["checkpoints", "verify", JOB]).ok();
    contains(&instance.muster(&["checkpoints", "rm", JOB, "4"]).stderr, "has no checkpoint 4");
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_first_step_that_goes_backwards_is_warned_about() {
    let instance = Instance::up();
    let script = "import muster\nmuster.init()\nfor step in [1, 2, 2, 1, 2, 1]: muster.step(step)";
    let log = run(&instance, python(0, script)).ok().stdout;
    assert_eq!(log.matches("follows step").count(), 1, "{log}");
    contains(&log, "step 1 follows step 2");
}

#[test]
#[ignore = "verify: needs root"]
fn a_folder_that_is_deleted_with_the_replica_is_warned_about() {
    let instance = Instance::up();
    let log = |folder: &str| {
        let job = python(0, &format!("import muster\nmuster.init({folder})"));
        let log = run(&instance, job).ok().stdout;
        instance.muster(&["delete", JOB]).ok();
        log
    };
    assert!(!log("").contains("is deleted with this replica"));
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /tmp");
    }
    // The replica keeps the host's version of a path that its manifest mentions.
    contains(&log("'/t' + 'mp/private'"), "/tmp/private is deleted with this replica");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_restartable_function_turns_off_the_error_handling_of_nccl() {
    let script = "import os, muster\n\
                  muster.restartable(lambda: print('handling', \
                  os.environ['TORCH_NCCL_ASYNC_ERROR_HANDLING']))()";
    contains(&run(&Instance::up(), python(0, script)).ok().stdout, "handling 0");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_file_that_two_ranks_write_is_never_committed() {
    let instance = Instance::up();
    let script = "import muster\nmuster.init()\nwith muster.checkpoint(1) as ckpt: \
        ckpt.path('model').write_text('x')";
    let job = Job::new(JOB, 1, &["python3", "-c", script]).restart_policy("Never");
    instance.submit(job).ok();
    until("the checkpoint is aborted", || {
        instance
            .muster(&["describe", JOB])
            .ok()
            .stdout
            .contains("another rank has written model")
            .then_some(())
    });
    assert!(Training(&instance).committed_steps().is_empty());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_folder_that_cannot_be_made_fails_the_job_before_its_first_step() {
    let instance = Instance::up();
    fs::write(instance.data().join("file"), "").expect("the file system is writable");
    let training =
        Training::submit(&instance, saving_job(&json!({"folder": "file"})).restart_policy("Never"));
    let end = until("it fails", || {
        training.listing()["generations"][0]["end"].as_str().map(String::from)
    });
    contains(&end, "give muster.init() a folder that the job can write to");
}

#[test]
#[ignore = "verify: needs root"]
fn the_user_of_an_image_reaches_module_socket_and_copier() {
    let folder = tempfile::tempdir().expect("the file system is writable");
    let config = json!({"Env": ["PATH=/bin", "PYTHONPATH=/app"], "User": "1234"});
    let (true, Ok(image)) =
        (rustix::process::geteuid().is_root(), image_archive(folder.path(), config))
    else {
        return skip!(Machine, "images take root and busybox-static");
    };
    let instance = Instance::up_with(&["--runtime", "auto", "--engine", "/none"]);
    let script = "$MUSTER_BINARY --version && test -w $MUSTER_SOCKET && cat \
        ${PYTHONPATH#/app:}/muster/__init__.py";
    let job = Job::shell(JOB, 0, script).image(&image.to_string_lossy()).restart_policy("Never");
    let job = job.env("MUSTER_CHECKPOINT_UPLOAD", "/storage");
    contains(
        &instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok().stdout,
        "def should_save",
    );
}
