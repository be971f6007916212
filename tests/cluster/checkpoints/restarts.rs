//! Processes that outlive a restart, nodes that are replaced, and gangs that change their size.

use std::fs;

use muster_tests::{Job, Place, Role, ddp_script, until};
use rustix::process::Signal;
use serde_json::json;

use super::{JOB, Training, contains, send};
use crate::kubernetes::Clients;

/// What a rank of `surviving.py` says when it begins a generation.
#[derive(Debug)]
struct Began {
    pid: String,
    node: String,
    step: u64,
}

/// Waits until a generation trains with so many ranks.
fn ranks(place: &Place, generation: usize, world: usize) -> Vec<Began> {
    until("it steps", || {
        Training(place).shown()["generations"][generation - 1]["lastStep"].as_u64()
    });
    let logs = place.wait_for_logs(JOB, &format!("g{generation}: "), world);
    let began = |rank| {
        let rest = logs.split_once(&format!("g{generation}: {rank} {world} "))?.1;
        let mut words = rest.split_whitespace().map(str::to_owned);
        Some(Began { pid: words.next()?, node: words.next()?, step: words.next()?.parse().ok()? })
    };
    (0..world).map(began).collect::<Option<_>>().unwrap_or_else(|| panic!("{logs}"))
}

fn survivors(before: &[Began], after: &[Began]) -> Vec<usize> {
    (0..before.len()).filter(|rank| before[*rank].pid == after[*rank].pid).collect()
}

fn surviving() -> Job {
    Job::new(JOB, 2, &["python3", &ddp_script("surviving.py")])
}

fn run(place: &Place, nodes: &str) {
    let (script, folder) = (ddp_script("surviving.py"), place.data().to_string_lossy());
    let options = ["run", "-d", "--name", JOB, "--nodes", nodes, "--workdir", &folder];
    place.muster(&[&options[..], &["--image", "busybox", "--", "python3", &script]].concat()).ok();
}

fn add_node(place: &Place, name: &str) -> Place {
    let mut node = Place::new();
    node.flags = ["--node-name", name].map(String::from).to_vec();
    node.servers = Some(place.server());
    node.token = Some(place.data().join("token"));
    node.start(Role::Agent);
    until("it has joined", || (place.muster(&["get", "node", name]).code == 0).then_some(()));
    node
}

/// Kills the agent of the node `doomed` and its rank, and takes the node out.
fn lose(place: &Place, mut node: Place, ranks: &[Began]) {
    node.kill(Role::Agent);
    ranks.iter().filter(|one| one.node == "doomed").for_each(|one| send(&one.pid, Signal::KILL));
    until("its lease ends", || {
        (place.muster(&["nodes", "remove", "doomed"]).code == 0).then_some(())
    });
}

#[test]
fn survivors_go_on_while_ranks_agent_and_coordinator_are_killed() {
    let mut place = Place::apart();
    Training::submit(&place, surviving());
    let first = ranks(&place, 1, 3);
    let step = Training(&place).save();
    send(&first[1].pid, Signal::KILL);
    let second = ranks(&place, 2, 3);
    assert_eq!(survivors(&first, &second), [0, 2]);
    assert!(second.iter().all(|one| one.step == step), "{second:?}");

    // Rank 0 takes the store along, and rank 2 cannot pause.
    send(&second[2].pid, Signal::STOP);
    send(&second[0].pid, Signal::KILL);
    for role in [Role::Agent, Role::Coordinator] {
        place.kill(role);
        place.start(role);
    }
    place.wait_until_ready();
    assert_eq!(survivors(&second, &ranks(&place, 3, 3)), [1]);
    assert!(Training(&place).save() > step);

    place.muster(&["suspend", JOB]).ok();
    until("it has stopped", || {
        Training(&place).shown()["generations"][2]["end"].as_str().map(drop)
    });
    assert_eq!(place.muster(&["logs", JOB]).ok().stdout.matches("g3: ").count(), 3);
}

#[test]
fn an_exception_costs_its_process_and_ends_the_job_when_it_repeats() {
    let place = Place::up();
    Training(&place).tell("raise-1");
    let training = Training::submit(&place, surviving());
    place.wait_for_phase(JOB, "Failed");
    training.describes("failed after step 0 with ValueError: the batch is empty");
    let logs = place.wait_for_logs(JOB, "g2: 1 ", 1);
    assert!(!logs.contains("g1: 1 ") && !logs.contains("g3: "), "{logs}");
    contains(&logs, "Traceback");
}

#[test]
fn a_survivor_that_hangs_on_its_way_back_is_named_and_started_anew() {
    let place = Place::up();
    let training = Training::submit(&place, surviving().env("TIMEOUT", "8"));
    let first = ranks(&place, 1, 3);
    training.tell("hang-2-g2");
    send(&first[1].pid, Signal::KILL);
    assert_eq!(survivors(&first, &ranks(&place, 3, 3)), [0]);
    training.describes("hangs at its start: worker-1 on");
}

#[test]
fn a_gang_gives_up_no_disk_before_a_new_checkpoint_is_uploaded() {
    let place = Place::up();
    let (storage, away) = (place.data().join("storage"), place.data().join("away"));
    fs::create_dir(&storage).expect("room");
    let job = surviving().with("/spec/elasticPolicy", json!({"minReplicas": 2, "maxReplicas": 3}));
    let training =
        Training::submit(&place, job.env("MUSTER_CHECKPOINT_UPLOAD", &storage.to_string_lossy()));
    ranks(&place, 1, 3);
    fs::rename(&storage, &away).expect("it is there");
    place.muster(&["scale", JOB, "--replicas=1"]).ok();
    until("the upload fails", || {
        training.shown()["checkpoints"][0]["uploadError"].as_str().map(drop)
    });
    training.describes("size is 3 instead of 2: a new checkpoint has to be uploaded first");
    fs::rename(&away, &storage).expect("it is there");
    assert!(ranks(&place, 2, 2)[1].step > 0);
}

#[test]
fn a_spare_replaces_a_lost_node_beside_the_survivor() {
    let place = Place::up();
    let (doomed, _spare) = (add_node(&place, "doomed"), add_node(&place, "spare"));
    place.muster(&["nodes", "taint", "spare", "muster.dev/spare:NoSchedule"]).ok();
    run(&place, "2");
    let first = ranks(&place, 1, 2);
    let step = Training(&place).save();
    lose(&place, doomed, &first);
    let second = ranks(&place, 2, 2);
    assert_eq!(survivors(&first, &second), [0]);
    assert_eq!((&*second[1].node, second[1].step), ("spare", step));
}

#[test]
fn an_elastic_training_grows_is_scaled_and_shrinks_at_checkpoints() {
    let Some(clients) = Clients::of(Place::up()) else { return };
    let (place, job) = (&clients.place, format!("pytorchjob/{JOB}"));
    run(place, "1:3");
    ranks(place, 1, 1);
    let doomed = add_node(place, "doomed");
    let grown = ranks(place, 2, 2);
    assert_eq!(Training(place).kept(), [grown[1].step]);

    clients.refused(&["scale", &job, "--replicas=4"], "allows 1 to 3 Workers");
    place.muster(&["scale", JOB, "--replicas=1"]).ok();
    assert!(ranks(place, 3, 1)[0].step > grown[0].step);
    assert_eq!(clients.run(&["get", "pods", "-o", "name"]).ok().stdout, "pod/saving-worker-0\n");
    clients.run(&["scale", &job, "--current-replicas=1", "--replicas=2"]).ok();
    let scaled = ranks(place, 4, 2);
    assert_eq!(place.job(JOB).expect("it is there")["restarts"], 0);

    lose(place, doomed, &scaled);
    assert_eq!(ranks(place, 5, 1)[0].step, scaled[0].step);
}

#[test]
fn the_survivors_of_ddp_repeat_the_loss_curve_from_the_committed_step() {
    let place = Place::up();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/checkpoints/restartable.py");
    // In a ring of four, one rank is no neighbour of the one that dies.
    let job = Job::new(JOB, 3, &["python", script]).image("pytorch/pytorch:latest");
    let training = Training::submit(&place, job.env("SAVE_EVERY", "9999"));
    until("it steps", || training.shown()["generations"][0]["lastStep"].as_u64());
    let step = training.save();
    let later = format!("step {}: loss ", step / 100 * 100 + 100);
    let logs = place.wait_for_logs(JOB, &later, 1);
    let pid = logs.split("rank 1 (pid ").nth(1).and_then(|rest| rest.split(')').next());
    send(pid.expect("it has printed its pid"), Signal::KILL);
    let logs = place.wait_for_logs(JOB, &later, 2);
    let losses: Vec<_> = logs.lines().filter(|line| line.contains(&later)).collect();
    assert_eq!(losses[0], losses[1]);
    assert_eq!(logs.matches("goes on in generation 2").count(), 3, "{logs}");
    training.describes("worker-0 ended with");
}
