//! Pinned checkpoints, and the paths that a block hands out.

use std::fs;

use muster_tests::{Instance, Job, script_path};
use serde_json::json;

use super::endings::{python, run};
use super::{JOB, Training, contains};

#[test]
#[ignore = "verify: starts daemons"]
fn random_calls_never_lose_a_file_or_report_a_lost_one_as_committed() {
    let instance = Instance::up();
    run(&instance, Job::new(JOB, 0, &["python3", &script_path("random_saves.py"), "1"])).ok();
    instance.muster(&["checkpoints", "verify", JOB]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_stored_path_of_a_pinned_checkpoint_is_valid_after_the_local_disk_is_lost() {
    let script = "
import os, pathlib, shutil, time, muster
resume = muster.init('local', upload='storage', keep=1, max_bytes=1)
if resume:
    print('the best is', pathlib.Path(resume.path('best').read_text()).read_text())
    raise SystemExit
for step in range(1, 6):
    with muster.checkpoint(step) as ckpt:
        model = ckpt.path('model')
        model.write_text(f'step {step}')
        if step <= 2:
            best = model
            ckpt.pin('best')
        ckpt.path('best').write_text(str(best))
job = best.parents[1].name
uploaded = [f'storage/{job}/step-0000000{step}-g1/.muster/0.json' for step in [2, 5]]
while not all(map(os.path.exists, uploaded)):
    time.sleep(0.01)
shutil.rmtree('local')
os.kill(os.getpid(), 9)
";
    let instance = Instance::up();
    fs::create_dir(instance.data().join("storage")).expect("the file system is writable");
    let job = python(0, script).restart_policy("OnFailure").write(instance.data());
    contains(&instance.muster(&["run", &job.to_string_lossy()]).ok().stdout, "the best is step 2");
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_command_line_shows_moves_and_removes_pins() {
    let instance = Instance::up();
    let training = Training::start(&instance, &json!({"keep": 1}));
    let first = training.save();
    let pin = |step: u64, name: &str| {
        instance.muster(&["checkpoints", "pin", JOB, &step.to_string(), "--name", name])
    };
    pin(first, "best").ok();
    let second = training.save();
    assert_eq!(training.committed_steps(), [first, second]);
    contains(&instance.muster(&["checkpoints", "ls", JOB]).ok().stdout, "best");
    contains(&pin(0, "best").stderr, "has no checkpoint 0");
    contains(&pin(second, "a b").stderr, "the name of a pin");
    pin(second, "best").ok();
    let third = training.save();
    assert_eq!(training.committed_steps(), [second, third]);
    assert_eq!(training.listing()["checkpoints"][0]["pins"], json!(["best"]));
    contains(&instance.muster(&["checkpoints", "unpin", JOB]).stderr, "has no pin");
    instance.muster(&["checkpoints", "unpin", JOB, "--name", "best"]).ok();
    assert_eq!([training.save()], training.committed_steps()[..]);
}
