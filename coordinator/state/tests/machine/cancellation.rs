//! Cancels and throttles the indexes of a running array.

use std::ops::Range;

use muster_model::{ConditionType, ExitStatus, JobId, JobPhase, Rank, RankSet, Reason, ReplicaId};
use muster_state::{Accepted, Apply, Body, CancelIndexes, UpdateJob};

use crate::world::{Shape, World, key};

pub(crate) fn cancel(world: &mut World, name: &str, ranks: Range<u32>) -> Result<Accepted, Reason> {
    let job = world.state.job_id(&key(name)).ok_or(Reason::JobNotFound { job: key(name) })?;
    let cancel = CancelIndexes { job, ranks: ranks.into(), grace: None };
    world.command(Body::CancelIndexes(cancel)).into_result()
}

pub(crate) fn throttle(world: &mut World, name: &str, limit: u32) -> Result<Accepted, Reason> {
    world.change(name, |gang| {
        if gang.scheduling.array.is_some() {
            gang.parallelism = Some(limit);
        }
    })
}

fn start(indexes: u32, parallelism: u32) -> (World, JobId) {
    let mut world = World::with_scheduler(&[8]);
    let job = world.submit("sweep", &Shape::array(indexes, parallelism));
    world.settle();
    (world, job)
}

fn running(world: &World, job: JobId) -> Vec<u32> {
    world.state.live_replicas_of(job).map(|(id, _)| id.rank.0).collect()
}

/// Lets all indexes succeed, and returns them in the order of their ends.
fn finish(world: &mut World, job: JobId) -> Vec<u32> {
    let mut ended = Vec::new();
    while let Some(&rank) = running(world, job).first() {
        world.end(ReplicaId { job, rank: Rank(rank) }, ExitStatus::Code(0));
        world.settle();
        ended.push(rank);
    }
    ended
}

fn reopen(world: &mut World, job: JobId) {
    let update = UpdateJob {
        reopens: true,
        ..UpdateJob::new(
            key("sweep"),
            world.state.tables_of(job).jobs.version(&job).unwrap(),
            "{}".into(),
            world.state.job(job).unwrap().gang.clone(),
        )
    };
    world.command(Body::Apply(vec![Apply::Update(Box::new(update))])).into_result().unwrap();
    world.settle();
}

#[test]
fn cancelled_indexes_are_skipped_and_run_when_the_array_is_resumed() {
    let (mut world, job) = start(8, 2);
    for ranks in [0..1, 2..4, 7..8] {
        cancel(&mut world, "sweep", ranks).unwrap();
    }
    world.settle();
    assert_eq!(finish(&mut world, job), [1, 4, 5, 6]);
    assert_eq!(world.message(job, ConditionType::Failed), "4 of 8 indexes were cancelled.");
    assert_eq!(world.state.succeeded_indexes(job), RankSet::of_ranges([1..2, 4..7]));

    reopen(&mut world, job);
    assert_eq!(world.state.succeeded_indexes(job), RankSet::of_ranges([1..2, 4..7]));
    assert_eq!(finish(&mut world, job), [0, 2, 3, 7]);
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
}

#[test]
fn an_array_whose_first_index_is_cancelled_while_it_waits_starts_with_the_second() {
    let mut world = World::with_scheduler(&[8]);
    let job = world.submit("sweep", &Shape::array(3, 1));
    cancel(&mut world, "sweep", 0..1).unwrap();
    world.settle();
    assert_eq!(finish(&mut world, job), [1, 2]);
    assert_eq!(world.message(job, ConditionType::Failed), "1 of 3 indexes was cancelled.");
}

#[test]
fn the_scheduler_knows_the_last_start_of_an_array_without_running_indexes() {
    let (mut world, job) = start(3, 1);
    let started = world.state.job_view(job).unwrap().placed[0].since;
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(0));

    let view = world.state.job_view(job).unwrap();
    assert_eq!((view.placed.len(), view.indexes.last_start), (0, Some(started)));
}

#[test]
fn an_index_that_has_succeeded_is_not_cancelled() {
    let (mut world, job) = start(2, 1);
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(0));
    cancel(&mut world, "sweep", 0..1).unwrap();
    assert!(cancel(&mut world, "sweep", 1..3).is_err());
    world.settle();
    finish(&mut world, job);
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
}

#[test]
fn indexes_can_be_throttled() {
    let (mut world, job) = start(9, 3);

    throttle(&mut world, "sweep", 1).unwrap();
    world.settle();
    assert_eq!(running(&world, job), [0, 1, 2], "those that run go on");
    for rank in 0..3 {
        world.end(ReplicaId { job, rank: Rank(rank) }, ExitStatus::Code(0));
        world.settle();
    }
    assert_eq!(running(&world, job), [3]);

    throttle(&mut world, "sweep", 4).unwrap();
    world.settle();
    assert_eq!(running(&world, job), [3, 4, 5, 6]);
}
