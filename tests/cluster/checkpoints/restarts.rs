//! Processes that outlive a restart, nodes that are replaced, and gangs that change their size.

use std::fs;

use muster_tests::{Instance, Job, Role, script_path, until};
use rustix::process::Signal;
use serde_json::json;

use super::{JOB, Training, contains, send_signal};
use crate::kubernetes::Clients;

/// The values that a rank of `surviving.py` prints when it begins a generation.
#[derive(Debug)]
struct RankStart {
    pid: String,
    node: String,
    step: u64,
}

/// Waits until `generation` is training with `world` ranks, and returns what each printed.
fn ranks(instance: &Instance, generation: usize, world: usize) -> Vec<RankStart> {
    until("it steps", || {
        Training(instance).listing()["generations"][generation - 1]["lastStep"].as_u64()
    });
    let logs = instance.wait_for_logs(JOB, &format!("g{generation}: "), world);
    let began = |rank| {
        let rest = logs.split_once(&format!("g{generation}: {rank} {world} "))?.1;
        let mut words = rest.split_whitespace().map(str::to_owned);
        Some(RankStart {
            pid: words.next()?,
            node: words.next()?,
            step: words.next()?.parse().ok()?,
        })
    };
    (0..world).map(began).collect::<Option<_>>().unwrap_or_else(|| panic!("{logs}"))
}

fn survivors(before: &[RankStart], after: &[RankStart]) -> Vec<usize> {
    (0..before.len()).filter(|rank| before[*rank].pid == after[*rank].pid).collect()
}

fn surviving() -> Job {
    Job::new(JOB, 2, &["python3", &script_path("surviving.py")])
}

fn run(instance: &Instance, nodes: &str) {
    let script = script_path("surviving.py");
    let folder = instance.data().to_string_lossy();
    let options = ["run", "-d", "--name", JOB, "--nodes", nodes, "--workdir", &folder];
    instance
        .muster(&[&options[..], &["--image", "busybox", "--", "python3", &script]].concat())
        .ok();
}

fn add_node(instance: &Instance, name: &str) -> Instance {
    let mut node = Instance::new();
    node.flags = ["--node-name", name].map(String::from).to_vec();
    node.servers = Some(instance.server());
    node.token = Some(instance.data().join("token"));
    node.start(Role::Agent);
    until("it has joined", || (instance.muster(&["get", "node", name]).code == 0).then_some(()));
    node
}

/// Kills the agent and the rank on the node `doomed`, and removes the node.
fn lose_node(instance: &Instance, mut node: Instance, ranks: &[RankStart]) {
    node.kill(Role::Agent);
    ranks
        .iter()
        .filter(|rank| rank.node == "doomed")
        .for_each(|rank| send_signal(&rank.pid, Signal::KILL));
    until("its lease ends", || {
        (instance.muster(&["nodes", "remove", "doomed"]).code == 0).then_some(())
    });
}

#[test]
#[ignore = "long: survivors under repeated kills"]
fn survivors_go_on_while_ranks_agent_and_coordinator_are_killed() {
    let mut instance = Instance::up_separately();
    Training::submit(&instance, surviving());
    let first = ranks(&instance, 1, 3);
    let step = Training(&instance).save();
    send_signal(&first[1].pid, Signal::KILL);
    let second = ranks(&instance, 2, 3);
    assert_eq!(survivors(&first, &second), [0, 2]);
    assert!(second.iter().all(|rank| rank.step == step), "{second:?}");

    // Killing rank 0 also kills the store, and the stopped rank 2 cannot pause.
    send_signal(&second[2].pid, Signal::STOP);
    send_signal(&second[0].pid, Signal::KILL);
    for role in [Role::Agent, Role::Coordinator] {
        instance.kill(role);
        instance.start(role);
    }
    instance.wait_until_ready();
    assert_eq!(survivors(&second, &ranks(&instance, 3, 3)), [1]);
    assert!(Training(&instance).save() > step);

    instance.muster(&["suspend", JOB]).ok();
    until("it has stopped", || {
        Training(&instance).listing()["generations"][2]["end"].as_str().map(drop)
    });
    assert_eq!(instance.muster(&["logs", JOB]).ok().stdout.matches("g3: ").count(), 3);
}

#[test]
#[ignore = "verify: starts daemons"]
fn an_exception_costs_its_process_and_ends_the_job_when_it_repeats() {
    let instance = Instance::up();
    Training(&instance).set_marker("raise-1");
    let training = Training::submit(&instance, surviving());
    instance.wait_for_phase(JOB, "Failed");
    training.assert_described("failed after step 0 with ValueError: the batch is empty");
    let logs = instance.wait_for_logs(JOB, "g2: 1 ", 1);
    assert!(!logs.contains("g1: 1 ") && !logs.contains("g3: "), "{logs}");
    contains(&logs, "Traceback");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_survivor_that_hangs_on_its_way_back_is_named_and_started_anew() {
    let instance = Instance::up();
    let training = Training::submit(&instance, surviving().env("TIMEOUT", "8"));
    let first = ranks(&instance, 1, 3);
    training.set_marker("hang-2-g2");
    send_signal(&first[1].pid, Signal::KILL);
    assert_eq!(survivors(&first, &ranks(&instance, 3, 3)), [0]);
    training.assert_described("hangs at its start: worker-1 on");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_gang_gives_up_no_disk_before_a_new_checkpoint_is_uploaded() {
    let instance = Instance::up();
    let storage = instance.data().join("storage");
    let away = instance.data().join("away");
    fs::create_dir(&storage).expect("the file system is writable");
    let job = surviving().with("/spec/elasticPolicy", json!({"minReplicas": 2, "maxReplicas": 3}));
    let training = Training::submit(
        &instance,
        job.env("MUSTER_CHECKPOINT_UPLOAD", &storage.to_string_lossy()),
    );
    ranks(&instance, 1, 3);
    fs::rename(&storage, &away).expect("it exists");
    instance.muster(&["scale", JOB, "--replicas=1"]).ok();
    until("the upload fails", || {
        training.listing()["checkpoints"][0]["uploadError"].as_str().map(drop)
    });
    training.assert_described("size is 3 instead of 2: a new checkpoint has to be uploaded first");
    fs::rename(&away, &storage).expect("it exists");
    assert!(ranks(&instance, 2, 2)[1].step > 0);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_spare_replaces_a_lost_node_beside_the_survivor() {
    let instance = Instance::up();
    let doomed = add_node(&instance, "doomed");
    let _spare = add_node(&instance, "spare");
    instance.muster(&["nodes", "taint", "spare", "muster.dev/spare:NoSchedule"]).ok();
    run(&instance, "2");
    let first = ranks(&instance, 1, 2);
    let step = Training(&instance).save();
    lose_node(&instance, doomed, &first);
    let second = ranks(&instance, 2, 2);
    assert_eq!(survivors(&first, &second), [0]);
    assert_eq!((&*second[1].node, second[1].step), ("spare", step));
}

#[test]
#[ignore = "long: an elastic training"]
fn an_elastic_training_grows_is_scaled_and_shrinks_at_checkpoints() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let instance = &clients.instance;
    let job = format!("pytorchjob/{JOB}");
    run(instance, "1:3");
    ranks(instance, 1, 1);
    let doomed = add_node(instance, "doomed");
    let grown = ranks(instance, 2, 2);
    assert_eq!(Training(instance).committed_steps(), [grown[1].step]);

    clients.assert_refused(&["scale", &job, "--replicas=4"], "allows 1 to 3 Workers");
    instance.muster(&["scale", JOB, "--replicas=1"]).ok();
    assert!(ranks(instance, 3, 1)[0].step > grown[0].step);
    assert_eq!(clients.run(&["get", "pods", "-o", "name"]).ok().stdout, "pod/saving-worker-0\n");
    clients.run(&["scale", &job, "--current-replicas=1", "--replicas=2"]).ok();
    let scaled = ranks(instance, 4, 2);
    assert_eq!(instance.job(JOB).expect("it exists")["restarts"], 0);

    lose_node(instance, doomed, &scaled);
    assert_eq!(ranks(instance, 5, 1)[0].step, scaled[0].step);
}

#[test]
#[ignore = "long: the loss curve of survivors"]
fn the_survivors_of_ddp_repeat_the_loss_curve_from_the_committed_step() {
    let instance = Instance::up();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/checkpoints/restartable.py");
    // In a ring of four, one rank is not a neighbour of the killed rank.
    let job = Job::new(JOB, 3, &["python", script]).image("pytorch/pytorch:latest");
    let training = Training::submit(&instance, job.env("SAVE_EVERY", "9999"));
    until("it steps", || training.listing()["generations"][0]["lastStep"].as_u64());
    let step = training.save();
    let later = format!("step {}: loss ", step / 100 * 100 + 100);
    let logs = instance.wait_for_logs(JOB, &later, 1);
    let pid = logs.split("rank 1 (pid ").nth(1).and_then(|rest| rest.split(')').next());
    send_signal(pid.expect("it has printed its pid"), Signal::KILL);
    let logs = instance.wait_for_logs(JOB, &later, 2);
    let losses: Vec<_> = logs.lines().filter(|line| line.contains(&later)).collect();
    assert_eq!(losses[0], losses[1]);
    assert_eq!(logs.matches("goes on in generation 2").count(), 3, "{logs}");
    training.assert_described("worker-0 ended with");
}
