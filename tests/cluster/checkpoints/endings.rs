//! Saves that cannot be committed in the usual way, typically at the end of a script. No finished
//! file is lost.

use std::fs;

use muster_tests::{Instance, Job, Outcome};
use serde_json::json;

use super::{JOB, Training, contains};

pub(super) fn run(instance: &Instance, job: Job) -> Outcome {
    instance.muster(&["run", &job.restart_policy("Never").write(instance.data()).to_string_lossy()])
}

pub(super) fn python(workers: u32, script: &str) -> Job {
    Job::new(JOB, workers, &["python3", "-c", script])
}

/// Runs two processes in one replica, as `--nproc-per-node 2` does.
pub(super) fn in_one_replica(job: Job) -> Job {
    job.with("/spec/nprocPerNode", "2".into())
        .with("/metadata/annotations", json!({"muster.dev/launcher": "agent"}))
}

pub(super) fn read(instance: &Instance, path: &str) -> String {
    fs::read_to_string(Training(instance).folder().join(path)).expect("the file was kept")
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_second_block_at_a_committed_step_is_a_newer_checkpoint_with_the_files_of_both() {
    let script = "
import os, muster
def save(name, text):
    with muster.checkpoint(10) as ckpt:
        ckpt.path(name + os.environ['RANK']).write_text(text)
    return ckpt.committed
muster.init()
assert save('state', 'to go on from')
assert save('final/merged', 'the model to ship')
assert save('state', 'another state')
";
    let instance = Instance::up();
    run(&instance, python(1, script)).ok();
    for rank in 0..2 {
        assert_eq!(read(&instance, &format!("latest/final/merged{rank}")), "the model to ship");
        assert_eq!(read(&instance, &format!("latest/state{rank}")), "another state");
        assert_eq!(read(&instance, &format!("step-00000010-g1-r1/state{rank}")), "to go on from");
    }
    assert_eq!(Training(&instance).committed_steps(), [10, 10, 10]);
    instance.muster(&["checkpoints", "verify", JOB]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_save_by_rank_0_alone_is_aborted_at_once_and_keeps_its_files() {
    // The timeout is longer than any test runs.
    let script = "
import os, muster
muster.init(timeout=86400)
muster.step(5)
if os.environ['RANK'] == '0':
    with muster.checkpoint(5) as ckpt:
        ckpt.path('model').write_text('three days of training')
    assert not ckpt.committed
";
    for job in [in_one_replica(python(0, script)), python(1, script)] {
        let instance = Instance::up();
        let outcome = run(&instance, job).ok();
        assert_eq!(read(&instance, ".staging-step-00000005-g1/model"), "three days of training");
        contains(&outcome.stdout, ".staging-step-00000005-g1 until a later checkpoint");
        let last_line = outcome.stderr.lines().last().expect("a result");
        contains(last_line, "its last checkpoint (step 5) was aborted");
        contains(last_line, "has ended");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_newest_aborted_checkpoints_stay_until_a_later_one_is_committed() {
    let script = "
import contextlib, glob, muster
muster.init()
for step in range(1, 6):
    with contextlib.suppress(KeyError), muster.checkpoint(step) as ckpt:
        ckpt.path('model').write_text('whole')
        raise KeyError
kept = sorted(path[-10:] for path in glob.glob('checkpoints/*/.staging-*/model'))
assert kept == ['3-g1/model', '4-g1/model', '5-g1/model'], kept
with muster.checkpoint(6) as ckpt:
    ckpt.path('model').write_text('whole')
";
    let instance = Instance::up();
    let outcome = run(&instance, python(0, script)).ok();
    assert_eq!(Training(&instance).entries(), ["latest", "step-00000006-g1"]);
    assert!(!outcome.stderr.contains("its last checkpoint"), "{outcome:#?}");
}

#[test]
#[ignore = "long: a further job with torch"]
fn an_asynchronous_save_that_outlives_its_block_is_never_committed() {
    let script = "
import threading, torch, torch.distributed.checkpoint as dcp, muster
block_ended, data_written = threading.Event(), threading.Event()
class SlowData(dcp.FileSystemWriter):
    def write_data(self, *args):
        block_ended.wait()
        return super().write_data(*args)
class SlowMetadata(dcp.FileSystemWriter):
    def finish(self, *args, **kwargs):
        data_written.set()
        block_ended.wait()
        return super().finish(*args, **kwargs)
torch.distributed.init_process_group('gloo')
state = {'w': torch.zeros(1000)}
muster.init()
for step, writer in [(1, SlowData), (2, SlowMetadata)]:
    block_ended.clear()
    try:
        with muster.checkpoint(step) as ckpt:
            writing = dcp.async_save(state, storage_writer=writer(ckpt.shared('state')))
            if writer is SlowMetadata:
                data_written.wait()
    except muster.Error as error:
        print(error)
    block_ended.set()
    writing.result()
with muster.checkpoint(3) as ckpt:
    dcp.async_save(state, checkpoint_id=ckpt.shared('state')).result()
torch.distributed.destroy_process_group()
";

    let instance = Instance::up();
    let job = Job::new(JOB, 0, &["python", "-c", script]).image("pytorch/pytorch:latest");
    let outcome = run(&instance, job).ok();
    let advice = "pass the future of an asynchronous save to ckpt.wait_for()";
    assert_eq!(outcome.stdout.matches(advice).count(), 2, "{outcome:#?}");
    assert_eq!(Training(&instance).committed_steps(), [3]);
    instance.muster(&["checkpoints", "verify", JOB]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_error_at_the_end_of_a_block_is_located_in_the_script_and_named_as_the_cause() {
    let script = "
import os, muster
muster.init()
for step in [1, 2]:
    with muster.checkpoint(step) as ckpt:
        ckpt.shared('state')
";
    let instance = Instance::up();
    let outcome = run(&instance, python(1, script));
    let end = Training(&instance).listing()["generations"][0]["end"].to_string();
    contains(&end, "ckpt.wait_for() at <module> (<string>:");
    contains(&Training(&instance).listing()["lastAborted"].to_string(), "state was not written");
    assert_eq!(outcome.code, 1, "{outcome:#?}");
}
