//! Jobs whose Master succeeds while Workers are still at work.

use muster_model::{
    CleanPodPolicy, ExitStatus, GangPhase, JobId, JobPhase, Millis, Rank, ReplicaId, RunPolicy,
    Severity,
};
use muster_state::Body;

use crate::world::{Shape, World, previous_version};

fn rank(job: JobId, rank: u32) -> ReplicaId {
    ReplicaId { job, rank: Rank(rank) }
}

/// Runs a job until its Master has succeeded.
fn without_master(world: &mut World, shape: &Shape) -> JobId {
    let job = world.submit("ddp", shape);
    world.settle();
    world.end(rank(job, 0), ExitStatus::Code(0));
    job
}

fn events(world: &World, reason: &str) -> Vec<(Severity, String)> {
    let all = world.state.tables().events.iter().map(|(_, event)| event);
    let wanted = all.filter(|event| event.reason == reason.into());
    wanted.map(|event| (event.severity, event.message.clone())).collect()
}

#[test]
fn the_job_runs_until_its_last_worker_has_ended() {
    let mut world = World::with_scheduler(&[4]);
    let job = without_master(&mut world, &Shape::ddp(3));
    world.advance(Millis::from_secs(86_400));
    world.end(rank(job, 1), ExitStatus::Code(0));
    world.end(rank(job, 2), ExitStatus::Code(1));
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    assert_eq!(world.gang_phase(job), GangPhase::Finishing, "a failure stops no other Worker");
    assert!(!world.state.replica(rank(job, 0)).unwrap().holds_resources);

    world.end(rank(job, 3), ExitStatus::Code(0));
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert_eq!(world.gang_phase(job), GangPhase::Released);
    assert!(events(&world, "ReplicaFailed")[0].1.starts_with("worker-1 ended with a failure"));
    assert_eq!(events(&world, "ReplicaStopped"), []);
}

#[test]
fn idle_workers_are_stopped_and_named() {
    let mut world = World::with_scheduler(&[4]);
    let job = without_master(&mut world, &Shape::ddp(3));
    world.end(rank(job, 1), ExitStatus::Code(0));
    let [(id, fence, awaited)] = &world.state.finishing_gangs()[..] else { panic!("no gang") };
    assert_eq!((*id, awaited.len()), (job, 2));

    world.command(Body::StopIdle(job, *fence)).into_result().unwrap();
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert_eq!(world.gang_phase(job), GangPhase::Released);
    let [(Severity::Warning, message)] = &events(&world, "ReplicaStopped")[..] else { panic!() };
    assert!(message.starts_with("Stopped worker-1, worker-2 after 10 minutes"), "{message}");
}

#[test]
fn the_clean_pod_policy_stops_the_workers_at_once() {
    let run_policy = RunPolicy { clean_pod_policy: CleanPodPolicy::All, ..RunPolicy::default() };
    let mut world = World::with_scheduler(&[4]);
    let job = without_master(&mut world, &Shape { run_policy, ..Shape::ddp(1) });
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert!(matches!(events(&world, "ReplicaStopped")[..], [(Severity::Normal, _)]));
}

#[test]
fn a_replica_that_only_serves_is_not_awaited() {
    let mut world = World::with_scheduler(&[4]);
    let mut create = world.new_job("ddp", &Shape::ddp(1));
    create.gang.roles[1].serves = true;
    let job = world.submit_job(create).unwrap();
    world.settle();
    world.end(rank(job, 0), ExitStatus::Code(0));
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert_eq!(events(&world, "ReplicaStopped"), []);
}

#[test]
fn the_time_limit_fails_a_job_whose_workers_have_not_finished() {
    let run_policy = RunPolicy { active_deadline: Some(Millis(60_000)), ..RunPolicy::default() };
    let mut world = World::with_scheduler(&[4]);
    let job = without_master(&mut world, &Shape { run_policy, ..Shape::ddp(1) });
    world.advance(Millis(60_000));
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
}

#[test]
fn beside_an_older_member_workers_get_their_grace_period_and_are_named() {
    let mut world = World::of_version(&[4], &previous_version());
    let job = without_master(&mut world, &Shape::ddp(1));
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    let until = world.now.plus(Millis::from_secs(30));
    assert_eq!(world.gang_phase(job), GangPhase::Draining { until });

    world.advance(Millis::from_secs(30));
    world.settle();
    assert_eq!(world.gang_phase(job), GangPhase::Released);
    assert!(matches!(events(&world, "ReplicaStopped")[..], [(Severity::Warning, _)]));
}
