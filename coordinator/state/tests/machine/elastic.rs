//! Gangs that keep their good nodes: replacements, hot spares, shrinking and growing.

use muster_model::{Demand, ExitStatus, GangPhase, JobId, Millis, NodeId, Rank, ReplicaId};

use crate::world::{Shape, World};

fn world(cores: &[u64]) -> World {
    World::with_scheduler(cores)
}

fn start(world: &mut World, name: &str, shape: &Shape) -> JobId {
    let job = world.submit(name, shape);
    world.settle();
    job
}

fn elastic() -> Shape {
    Shape { masters: 0, min_workers: Some(2), ..Shape::ddp(4) }
}

/// The node of each rank, after the gang has looked for room.
fn nodes(world: &mut World, job: JobId) -> Vec<u32> {
    world.settle();
    world.advance(Millis::from_secs(10));
    world.settle();
    world.state.replicas_of(job).map(|(_, replica)| replica.node.0).collect()
}

fn destroy(world: &mut World, node: u32) {
    world.lose(NodeId(node));
    world.remove_node(NodeId(node));
}

#[test]
fn a_lost_node_is_replaced_by_a_spare_first_and_the_other_ranks_stay() {
    let mut world = world(&[1; 5]);
    world.taint(NodeId(4), &["muster.dev/spare:NoSchedule"]).expect("it is there");
    let job = start(&mut world, "ddp", &Shape::ddp(2));
    let waiting = start(&mut world, "waits", &Shape::ddp(1));
    destroy(&mut world, 0);
    assert_eq!(nodes(&mut world, job), [4, 1, 2]);
    destroy(&mut world, 1);
    assert_eq!(nodes(&mut world, job), [4, 3, 2]);
    assert_eq!(world.gang_phase(waiting), GangPhase::Waiting);
}

#[test]
fn a_rank_that_had_ended_on_a_lost_node_is_not_lost_again_on_its_new_one() {
    let mut world = World::with_nodes(&[1, 2, 2]);
    let job = start(&mut world, "ddp", &Shape::ddp(2));
    world.end(ReplicaId { job, rank: Rank(2) }, ExitStatus::Signal(9));
    world.obey(NodeId(0), |_| None);
    destroy(&mut world, 1);
    assert!(world.state.gang(job).expect("it is there").is_under_repair());
    assert_eq!(nodes(&mut world, job), [0, 2, 2]);
    assert_eq!(world.state.status(job).expect("it is there").restarts, 1);
}

#[test]
fn a_gang_under_repair_keeps_its_good_nodes_and_restarts_by_itself_if_the_bad_one_recovers() {
    let mut world = world(&[1, 1]);
    let job = start(&mut world, "ddp", &Shape::ddp(1));
    world.cordon(NodeId(1), true).expect("it is there");
    world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Signal(9));
    world.obey(NodeId(0), |_| None);
    world.advance(Millis::from_secs(10));
    let view = world.state.job_view(job).expect("it holds a node");
    assert_eq!(view.demand, Demand::Repair { min_size: 2, max_size: 2, replaceable: 2 });
    assert!(view.placed.iter().map(|replica| replica.slot.node).eq([NodeId(0)]));
    world.cordon(NodeId(1), false).expect("it is there");
    world.advance(Millis::from_secs(10));
    assert_eq!(world.gang_phase(job), GangPhase::Preparing);
}

#[test]
fn two_gangs_of_one_lost_node_do_not_get_the_same_spare() {
    let mut world = world(&[2, 1]);
    world.taint(NodeId(1), &["muster.dev/spare:NoSchedule"]).expect("it is there");
    let jobs = ["a", "b"].map(|name| start(&mut world, name, &Shape::ddp(0)));
    destroy(&mut world, 0);
    assert_eq!(jobs.map(|job| nodes(&mut world, job)), [vec![1], vec![]]);
}

#[test]
fn an_elastic_gang_grows_shrinks_and_waits_below_its_minimum() {
    let mut world = world(&[1; 3]);
    let job = start(&mut world, "ddp", &elastic());
    assert_eq!(nodes(&mut world, job), [0, 1, 2]);
    assert_eq!(world.state.status(job).expect("it is there").restarts, 0);
    destroy(&mut world, 0);
    assert_eq!(nodes(&mut world, job), [1, 2]);
    world.register("large", 8);
    assert_eq!(nodes(&mut world, job), [1, 2, 3, 3]);
    world.scale("ddp", 3).expect("it may");
    assert_eq!(nodes(&mut world, job), [1, 2, 3]);
    destroy(&mut world, 2);
    destroy(&mut world, 3);
    assert_eq!(nodes(&mut world, job), [0; 0]);
}

#[test]
fn it_takes_neither_spares_nor_room_that_an_older_job_waits_for() {
    let mut world = world(&[1; 4]);
    world.taint(NodeId(3), &["muster.dev/spare:NoSchedule"]).expect("it is there");
    start(&mut world, "never", &Shape::ddp(9));
    start(&mut world, "short", &Shape::ddp(0));
    start(&mut world, "older", &Shape { masters: 0, ..Shape::ddp(3) });
    let job = start(&mut world, "ddp", &elastic());
    world.delete("short").expect("it is there");
    assert_eq!(nodes(&mut world, job), [1, 2]);
    world.delete("older").expect("it is there");
    assert_eq!(nodes(&mut world, job), [1, 2, 0]);
}
