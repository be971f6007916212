//! Gangs of real sidecars and processes with the real Python module, without Kubernetes. Dropping a
//! pod kills it with SIGKILL.

mod pod;

use std::fs;

use muster_tests::{has_programs, until};
use tempfile::TempDir;

use pod::{JOB_FOLDER, KEY, Place, Pod, all, gang};

fn volume() -> Option<TempDir> {
    has_programs(&["python3"]).then(|| TempDir::new().unwrap())
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text:?} does not contain {part:?}");
}

#[test]
fn a_gang_resumes_from_the_newest_intact_checkpoint_that_all_ranks_have_finished() {
    let Some(volume) = volume() else { return };
    let folder = volume.path().join(JOB_FOLDER);
    let mut pods = gang(volume.path(), 1);
    assert_eq!(all(&mut pods, "init()"), "None");
    assert_eq!(all(&mut pods, "save(1), muster.pin(1)"), "(True, None)");
    for step in 2..=5 {
        assert_eq!(all(&mut pods, &format!("save({step})")), "True");
    }
    pods[0].send("save(6)");
    let manifest = folder.join(".staging-step-00000006-g1/.muster/0.json");
    until("the master has written its shard", || manifest.exists().then_some(()));
    drop(pods);

    let mut pods = gang(volume.path(), 2);
    assert_eq!(all(&mut pods, "init()"), "step 5");
    pods[0].send("save(6)");
    pods[1].kill_process();
    pods[1].terminate_sidecar();
    assert_eq!(pods[0].result(), "False");
    assert_contains(&pods[0].wait_for_log("CheckpointAborted"), "worker-0");
    drop(pods);

    fs::write(folder.join("step-00000005-g1/rank-1"), "step 9").unwrap();
    let mut pods = gang(volume.path(), 3);
    assert_eq!(all(&mut pods, "init()"), "step 4");
    assert_eq!(all(&mut pods, "save(7)"), "True");
    let is_kept = |step| folder.join(format!("step-0000000{step}-g1")).exists();
    assert_eq!([1, 2, 3, 4, 5].map(is_kept), [true, false, true, true, false]);
    assert_eq!(fs::read_dir(folder.join(".commits")).unwrap().count(), 1);

    // A launcher restarts its processes within the generation.
    pods.iter_mut().for_each(Pod::kill_process);
    assert_eq!(all(&mut pods, "init()"), "step 7");
    assert_eq!(all(&mut pods, "save(8)"), "True");
}

#[test]
fn a_generation_that_was_replaced_commits_nothing() {
    let Some(volume) = volume() else { return };
    let mut old = gang(volume.path(), 1);
    assert_eq!(all(&mut old, "init(), save(1)"), "(None, True)");
    let mut new = gang(volume.path(), 2);
    assert_eq!(all(&mut new, "init()"), "step 1");

    for pod in old.iter_mut() {
        pod.send("save(2)");
    }
    old[0].wait_for_sidecar_to_fail();
    old[0].wait_for_log("generation 2 of the job has taken over");
    assert_contains(&old[0].result(), "error: ");
    drop((old, new));

    assert_contains(&gang(volume.path(), 1)[0].evaluate("init()"), "has taken over");
    assert_eq!(all(&mut gang(volume.path(), 3), "init()"), "step 1");
}

#[test]
fn only_the_sidecars_of_the_generation_are_heard() {
    let Some(volume) = volume() else { return };
    let mut pods = gang(volume.path(), 2);
    assert_eq!(all(&mut pods, "init()"), "None");
    let worker = Place { volume: volume.path(), generation: 2, key: KEY, leader: Some(&pods[0]) };
    for place in [Place { generation: 1, ..worker }, Place { key: &"x".repeat(32), ..worker }] {
        let mut stranger = Pod::start(place);
        stranger.send("init()");
        stranger.wait_for_log("it belongs to another job or generation");
    }
    assert_eq!(pods[0].call(&[b'x'; 100_000]), "");
    assert_eq!(pods[0].call(b"MUSTER 0\nAAAA 1\n").lines().count(), 1);
    assert_eq!(all(&mut pods, "save(1)"), "True");
}

#[test]
fn pods_that_are_deleted_save_a_last_checkpoint() {
    let Some(volume) = volume() else { return };
    let mut pods = gang(volume.path(), 1);
    assert_eq!(all(&mut pods, "init(), muster.step(0), save(0)"), "(None, None, True)");
    pods.iter().for_each(Pod::announce_stop);
    let step = all(&mut pods, "train_until_stopped()");
    pods.iter_mut().for_each(Pod::kill_process);
    assert_contains(&pods[1].call(b"GET /saved HTTP/1.1\r\nHost: pod\r\n\r\n"), "200 OK");
    drop(pods);

    // A pod that is not being deleted saves, but is not told to stop.
    let mut pods = gang(volume.path(), 2);
    assert_eq!(all(&mut pods, "init()"), format!("step {step}"));
    assert_eq!(all(&mut pods, "muster.step(0), save(0)"), "(None, True)");
    pods[1].announce_stop();
    pods[1].send("train_until_stopped()");
    let steps = "range(first_step, 10**9)";
    let saved = format!("next(save(n) for n in {steps} if muster.step(n) or muster.should_save())");
    assert_eq!(pods[0].evaluate(&format!("{saved}, muster.should_stop()")), "(True, False)");
}

#[test]
fn a_hang_ends_the_sidecar_and_a_restarted_one_serves_nobody() {
    let Some(volume) = volume() else { return };
    let mut pods = gang(volume.path(), 1);
    assert_eq!(all(&mut pods, "init(hang_after=0.2)"), "None");
    pods[1].send("muster.step(1)");
    pods[0].wait_for_sidecar_to_fail();
    assert_contains(&pods[0].wait_for_log("The gang hangs, with no step for 200ms"), "<module>");
    pods[0].kill_process();
    pods[0].restart_sidecar();
    assert_contains(&pods[0].evaluate("init()"), "error: cannot connect to MUSTER_SOCKET");
}

#[test]
fn checkpoints_that_could_not_be_resumed_from_are_refused_at_the_start() {
    let Some(volume) = volume() else { return };
    let folder = volume.path().join(JOB_FOLDER).join(".commits/g1");
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("record.json"), "{").unwrap();
    let mut pod =
        Pod::start(Place { volume: volume.path(), generation: 2, key: KEY, leader: None });
    assert_contains(&pod.evaluate("init()"), "cannot read the commit record");
    assert_contains(&pod.evaluate("muster.init(upload='s3://a')"), "not available on Kubernetes");
    pod.evaluate("__import__('os').environ.pop('MUSTER_ALLOW_EPHEMERAL_CHECKPOINTS')");
    assert_contains(&pod.evaluate("init('/not-a-volume')"), "is deleted with this pod");
}
