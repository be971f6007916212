//! Jobs that stay when a later run takes their name.

use muster_model::{DependencyState, JobId, JobKey, JobName, JobPhase, Reason};
use muster_state::{Accepted, Apply, Body, Owned};

use crate::archive::finish;
use crate::world::{Shape, World, key};

pub(crate) fn keep(world: &mut World, name: &str) -> Result<Accepted, Reason> {
    let job = find(world, name).ok_or_else(|| Reason::JobNotFound { job: key(name) })?;
    world.command(Body::KeepRun(job)).into_result()
}

fn find(world: &World, name: &str) -> Option<JobId> {
    world.state.job_id(&JobKey { name: JobName::for_lookup(name).unwrap(), ..key("a") })
}

#[test]
fn numbers_stay_through_the_archive_and_the_deletion_of_other_runs() {
    let mut world = World::with_scheduler(&[4]);
    let mut runs = Vec::new();
    for number in 1..=11 {
        let job = finish(&mut world, "train", &Shape::ddp(0));
        runs.push(job);
        assert_eq!(find(&world, &format!("train@{number}")), Some(job));
        world.command(Body::ArchiveJobs(runs.clone()));
        keep(&mut world, "train").unwrap();
        assert_eq!(find(&world, &format!("train@{number}")), Some(job));
    }
    let usage = world.state.usage(&key("train").namespace).unwrap();
    assert!(usage.jobs.is_empty() && usage.earlier_runs == 11, "{usage:?}");

    let current = world.submit("train", &Shape::ddp(0));
    world.command(Body::DeleteAll(runs.into_iter().map(Owned::Job).collect()));
    assert_eq!(find(&world, "train@1"), None);
    assert_eq!(find(&world, "train@12"), Some(current));
    assert_eq!(world.state.earlier_run_count(), 0);
}

#[test]
fn an_interrupted_run_ends_without_starting_the_jobs_that_wait_for_it() {
    let mut world = World::with_scheduler(&[4]);
    let job = world.submit("train", &Shape::ddp(0));
    let next = world.submit("next", &Shape { after: vec!["train".into()], ..Shape::ddp(0) });
    world.settle();
    assert!(keep(&mut world, "train").is_err(), "it is running");

    world.suspend("train", true).unwrap();
    world.settle();
    keep(&mut world, "train").unwrap();
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
    assert_eq!(world.state.status(next).unwrap().dependencies, [DependencyState::Deleted]);

    finish(&mut world, "train", &Shape::ddp(0));
    assert_eq!(world.phase(next), Some(JobPhase::Running));
}

#[test]
fn a_new_job_takes_the_name_of_a_deleted_one_and_starts_after_its_ranks_have_stopped() {
    let mut world = World::with_scheduler(&[8]);
    let old = world.submit("train", &Shape::ddp(1));
    world.settle();
    world.delete("train").unwrap();
    assert_eq!(find(&world, "train"), Some(old), "clients wait until the name is gone");

    // A successor that is deleted while it waits leaves the wait to the next one.
    world.submit("train", &Shape::ddp(0));
    world.delete("train").unwrap();
    let new = world.submit("train", &Shape::ddp(0));
    assert_eq!([find(&world, "train@1"), find(&world, "train")], [Some(old), Some(new)]);
    assert_eq!(world.state.usage(&key("train").namespace).unwrap().replicas, 1);
    world.plan();
    assert_eq!(world.phase(new), Some(JobPhase::Queued));

    world.settle();
    assert_eq!([world.phase(old), world.phase(new)], [None, Some(JobPhase::Running)]);
    assert_eq!(world.state.earlier_run_count(), 0);
}

#[test]
fn the_number_of_a_deleted_run_is_not_given_again() {
    let mut world = World::with_scheduler(&[4]);
    for number in 1..=3 {
        let job = finish(&mut world, "train", &Shape::ddp(0));
        assert_eq!(find(&world, &format!("train@{number}")), Some(job));
        world.command(Body::ArchiveJobs(vec![job]));
        world.delete("train").unwrap();
    }
    assert_eq!(world.state.tables().deleted_runs.len(), 1);
}

#[test]
fn one_command_replaces_a_run_or_changes_nothing() {
    let mut world = World::with_scheduler(&[4]);
    let first = finish(&mut world, "train", &Shape::ddp(0));
    let replace = |world: &mut World| {
        let Body::Apply(mut commands) = world.create("train", &Shape::ddp(0)) else { panic!() };
        commands.insert(0, Apply::KeepRun(first));
        world.command(Body::Apply(commands)).into_result()
    };
    let Ok(Accepted::Applied(second)) = replace(&mut world) else { panic!() };
    assert_eq!([find(&world, "train@1"), find(&world, "train@2")], [Some(first), Some(second[0])]);
    assert_eq!(replace(&mut world), Err(Reason::AlreadyExists { job: key("train") }));
}
