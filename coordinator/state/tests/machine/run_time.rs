//! Time limits count running time only.

use muster_model::{
    Action, Admission, ConditionType, JobId, JobPhase, Millis, NodeId, Placement, RunPolicy,
};

use crate::world::{Shape, World};

fn limited(seconds: u64) -> Shape {
    let active_deadline = Some(Millis::from_secs(seconds));
    Shape { run_policy: RunPolicy { active_deadline, ..RunPolicy::default() }, ..Shape::ddp(0) }
}

/// Checks that a running job fails after exactly this many seconds.
#[track_caller]
fn assert_time_left(world: &mut World, job: JobId, seconds: u64) {
    world.settle();
    world.advance(Millis(seconds * 1000 - 1));
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    world.advance(Millis(1));
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
}

#[test]
fn waiting_does_not_count_and_the_time_before_an_eviction_does() {
    let mut world = World::with_nodes(&[1]);
    let job = world.submit("job", &limited(10));
    world.advance(Millis::from_secs(100));
    world.settle();
    world.advance(Millis::from_secs(4));
    world.cordon(NodeId(0), true).unwrap();
    world.evict(job, NodeId(0), None).unwrap();
    world.settle();
    world.advance(Millis::from_secs(100));
    let view = world.state.job_view(job).unwrap();
    assert_eq!((view.time_limit, view.earlier_run_time), (Some(Millis(10_000)), Millis(4000)));
    world.cordon(NodeId(0), false).unwrap();
    assert_time_left(&mut world, job, 6);
}

#[test]
fn a_suspension_resets_the_deadline_but_not_the_execution_limit() {
    for (execution_limit, left, setting) in
        [(20, 10, "activeDeadlineSeconds"), (15, 7, "max-exec-time")]
    {
        let mut world = World::with_nodes(&[1]);
        let job = world.submit("job", &limited(10));
        let limit = Some(Millis::from_secs(execution_limit));
        world.change("job", |gang| gang.scheduling.execution_limit = limit).unwrap();
        world.settle();
        world.advance(Millis::from_secs(8));
        world.suspend("job", true).unwrap();
        world.settle();
        world.suspend("job", false).unwrap();
        assert_time_left(&mut world, job, left);
        assert!(world.message(job, ConditionType::Failed).contains(setting));
    }
}

#[test]
fn the_limit_of_the_queue_ends_a_job() {
    let mut world = World::with_nodes(&[1]);
    let job = world.submit("job", &Shape::ddp(0));
    let admission = Admission { time_limit: Some(Millis::from_secs(5)), ..Admission::default() };
    let attempt = world.state.gang(job).unwrap().attempt;
    let slots = vec![NodeId(0).into()];
    world.schedule(Action::Bind(Placement { job, attempt, slots, admission })).unwrap();
    assert_time_left(&mut world, job, 5);
    assert!(world.message(job, ConditionType::Failed).contains("the time limit of its queue (5s)"));
}
