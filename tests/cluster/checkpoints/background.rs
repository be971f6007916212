//! Checkpoints that are finished while the training continues.

use muster_tests::{Instance, Job, until};

use super::endings::{in_one_replica, python, read, run};
use super::{JOB, Training, contains};

#[test]
#[ignore = "verify: starts daemons"]
fn all_ranks_train_on_while_one_waits_for_its_future() {
    // The future completes only after both ranks have made another step.
    let script = "
import concurrent.futures, os, pathlib, time, muster
rank = os.environ['RANK']
def write(path):
    while not all(os.path.exists(f'stepped-{other}') for other in '01'):
        time.sleep(0.01)
    path.write_text('late')
muster.init()
muster.step(1)
with muster.checkpoint(1) as ckpt:
    if rank == '0':
        ckpt.wait_for(concurrent.futures.ThreadPoolExecutor().submit(write, ckpt.path('model')))
muster.step(2)
assert not muster.should_stop()
pathlib.Path(f'stepped-{rank}').touch()
assert ckpt.committed
";
    for job in [in_one_replica(python(0, script)), python(1, script)] {
        let instance = Instance::up();
        run(&instance, job).ok();
        assert_eq!(read(&instance, "latest/model"), "late");
        instance.muster(&["checkpoints", "verify", JOB]).ok();
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_future_that_fails_or_never_completes_aborts_its_checkpoint_and_deletes_nothing() {
    let script = "
import concurrent.futures, muster
muster.init(timeout=2, keep=1)
for step in [1, 2, 3]:
    future = concurrent.futures.Future()
    if step == 1:
        future.set_result(None)
    if step == 2:
        future.set_exception(OSError('the bucket is gone'))
    with muster.checkpoint(step) as ckpt:
        ckpt.path('model').write_text(f'step {step}')
        ckpt.wait_for(future)
";
    let instance = Instance::up();
    let outcome = run(&instance, python(0, script)).ok();
    contains(&outcome.stdout, "step 2 is aborted: OSError: the bucket is gone");
    contains(&outcome.stdout, "step 3 is aborted: Error: a future has not completed within 2 s");
    assert_eq!(Training(&instance).committed_steps(), [1]);
    for step in 1..=3 {
        let path = format!(".staging-step-0000000{step}-g1/model");
        assert_eq!(read(&instance, &path), format!("step {step}"));
    }
    let listed = instance.muster(&["checkpoints", "ls", JOB]).ok().stderr;
    contains(&listed, ".staging-step-00000003-g1");
    assert_eq!(Training(&instance).listing()["uncommitted"].as_array().map(Vec::len), Some(2));
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_large_checkpoint_is_committed_however_the_script_ends() {
    let instance = Instance::up();
    for ending in ["pass", "os._exit(0)", "raise KeyError"] {
        let script = format!(
            "
import os, muster
muster.init()
with muster.checkpoint(1) as ckpt:
    ckpt.path('model').write_bytes(bytes(40 << 20))
{ending}
"
        );
        run(&instance, python(0, &script));
        assert_eq!(Training(&instance).committed_steps(), [1], "{ending}");
        instance.muster(&["delete", JOB]).ok();
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_process_that_is_killed_after_its_block_leaves_the_previous_checkpoint_and_its_files() {
    let script = "
import concurrent.futures, os, muster
muster.init(keep=1)
for step in [1, 2]:
    with muster.checkpoint(step) as ckpt:
        ckpt.path('model').write_text('written')
        if step == 2:
            ckpt.wait_for(concurrent.futures.Future())
os.kill(os.getpid(), 9)
";
    let instance = Instance::up();
    run(&instance, python(0, script));
    assert_eq!(Training(&instance).committed_steps(), [1]);
    assert_eq!(read(&instance, ".staging-step-00000002-g1/model"), "written");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_suspension_waits_for_the_future_and_loses_no_step() {
    let script = "
import concurrent.futures, itertools, time, muster
def write(path):
    time.sleep(0.5)
    path.write_text('late')
muster.init()
for step in itertools.count(1):
    time.sleep(0.02)
    muster.step(step)
    if muster.should_save():
        with muster.checkpoint(step) as ckpt:
            ckpt.wait_for(concurrent.futures.ThreadPoolExecutor().submit(write, ckpt.path('model')))
    if muster.should_stop():
        print(f'stopped at {step}.')
        break
";
    let instance = Instance::up();
    let job = python(0, script)
        .each_template(|template| template["spec"]["terminationGracePeriodSeconds"] = 200.into());
    let training = Training::submit(&instance, job);
    until("it steps", || training.listing()["generations"][0]["lastStep"].as_u64());
    instance.muster(&["suspend", JOB]).ok();
    let ended = until("it has stopped", || {
        Some(training.listing()["generations"][0].clone()).filter(|entry| !entry["end"].is_null())
    });
    assert!(ended["savedStep"].is_u64() && ended["savedStep"] == ended["lastStep"], "{ended}");
    assert_eq!(read(&instance, "latest/model"), "late");
}

#[test]
#[ignore = "long: two ranks import torch"]
fn the_futures_of_torch_commit_their_checkpoints() {
    let script = "
import torch, torch.distributed as dist, torch.distributed.checkpoint as dcp, muster
dist.init_process_group('gloo')
group = dist.new_group()
state = {'w': torch.zeros(1000)}
muster.init()
for step in [1, 2]:
    state['w'] += 1
    with muster.checkpoint(step) as ckpt:
        path = ckpt.shared('state')
        ckpt.wait_for(dcp.async_save(state, checkpoint_id=path, process_group=group))
future = torch.futures.Future()
with muster.checkpoint(3) as ckpt:
    ckpt.wait_for(future)
future.set_result(None)
assert ckpt.committed
state['w'].zero_()
dcp.load(state, checkpoint_id=path)
assert state['w'][0] == 2
import os; os._exit(0)
";

    let instance = Instance::up();
    run(&instance, Job::new(JOB, 1, &["python", "-c", script]).image("pytorch/pytorch:latest"))
        .ok();
    assert_eq!(Training(&instance).committed_steps(), [1, 2, 3]);
    instance.muster(&["checkpoints", "verify", JOB]).ok();
}
