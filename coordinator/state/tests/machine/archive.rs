//! Archived jobs read and behave like other jobs that have ended.

use muster_model::{ExitStatus, JobId, JobPhase, Millis, Rank, ReplicaId, RunPolicy};
use muster_state::{Body, Effect, Expire, IndexGroup, Owned, State};

use crate::world::{Shape, World, key};

pub(crate) fn finish(world: &mut World, name: &str, shape: &Shape) -> JobId {
    let job = world.submit(name, shape);
    world.settle();
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(0));
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    job
}

fn archive(world: &mut World, jobs: &[JobId]) {
    world.command(Body::ArchiveJobs(jobs.to_vec())).into_result().unwrap();
    assert!(!has_job_gone(world));
}

fn has_job_gone(world: &World) -> bool {
    world.effects.iter().any(|effect| matches!(effect, Effect::JobGone(..)))
}

/// Everything that a reader can learn about a job.
fn describe(state: &State, id: JobId) -> String {
    let job = state.job(id).unwrap();
    let replicas: Vec<_> = state.replicas_of(id).collect();
    let events: Vec<_> = state.events_of(id).collect();
    let failed: Vec<_> = state.indexes_in(id, IndexGroup::Failed).collect();
    let ids = [state.job_id(&job.key), state.job_by_uid(&job.uid)];
    let status = state.status(id);
    let gang = state.gang(id);
    let version = state.job_version(id);
    let usage = state.usage(&job.key.namespace);
    format!(
        "{job:?} {status:?} {gang:?} {replicas:?} {events:?} {failed:?} {ids:?} {version} {usage:?}"
    )
}

#[test]
fn archived_jobs_read_as_before_and_running_jobs_are_not_archived() {
    let mut world = World::with_scheduler(&[4]);
    let mut jobs: Vec<JobId> = (0..20)
        .map(|number| finish(&mut world, &format!("job-{number}"), &Shape::ddp(0)))
        .collect();
    let running = world.submit("running", &Shape::ddp(0));
    world.settle();
    jobs.push(running);
    let read = |state: &State| jobs.iter().map(|id| describe(state, *id)).collect::<Vec<_>>();
    let before = read(&world.state);
    archive(&mut world, &jobs);
    assert_eq!((world.state.tables().jobs.len(), world.state.tables().archive.len()), (1, 20));
    assert_eq!(read(&world.state), before);
    assert!(world.try_submit("job-0", &Shape::ddp(0)).is_err(), "the name is still taken");

    let after = world.submit("after", &Shape { after: vec!["job-3".into()], ..Shape::ddp(0) });
    world.settle();
    assert_eq!(world.phase(after), Some(JobPhase::Running));
}

#[test]
fn a_change_takes_a_job_out_of_the_archive_and_a_deletion_leaves_nothing() {
    let mut world = World::with_scheduler(&[4]);
    let run_policy = RunPolicy { ttl_after_finished: Some(Millis(5_000)), ..RunPolicy::default() };
    let expiring = finish(&mut world, "expiring", &Shape { run_policy, ..Shape::ddp(0) });
    let job = finish(&mut world, "job", &Shape::ddp(0));
    let events = world.state.events_of(job).count();
    archive(&mut world, &[expiring, job]);

    world.change("job", |_| {}).unwrap();
    assert!(!world.state.is_archived(job) && !has_job_gone(&world));
    assert_eq!(world.state.events_of(job).count(), events);

    archive(&mut world, &[job]);
    world.delete("job").unwrap();
    assert!(has_job_gone(&world));
    world.advance(Millis(5_000));
    assert!(!world.state.is_archived(expiring) && world.state.expired_at(expiring).is_some());
    let unchanged_since = world.state.applied();
    world.command(Body::Expire(Expire { targets: vec![Owned::Job(expiring)], unchanged_since }));
    let tables = world.state.tables();
    assert_eq!((world.state.job_count(), tables.events.len(), tables.replicas.len()), (0, 0, 0));
    assert_eq!(world.state.job_id(&key("job")), None);
}

#[test]
fn a_job_that_has_changed_since_it_was_found_expired_is_kept() {
    let mut world = World::with_scheduler(&[4]);
    let jobs = ["old", "changed"].map(|name| finish(&mut world, name, &Shape::ddp(0)));
    let unchanged_since = world.state.applied();
    archive(&mut world, &jobs);
    world.change("changed", |_| {}).unwrap();
    world.command(Body::Expire(Expire { targets: jobs.map(Owned::Job).into(), unchanged_since }));
    assert_eq!(jobs.map(|job| world.state.job(job).is_some()), [false, true]);
}
