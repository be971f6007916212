//! Jobs that wait for other jobs, or for their scheduling gates.

use muster_model::{
    Demand, ExitStatus, JobId, JobPhase, Millis, Rank, ReplicaId, RestartPolicy, RunPolicy,
};

use crate::world::{Shape, World};

fn world() -> World {
    World::with_scheduler(&[8])
}

fn after(dependencies: &[&str]) -> Shape {
    let after = dependencies.iter().map(ToString::to_string).collect();
    Shape { after, restart: RestartPolicy::Never, ..Shape::ddp(0) }
}

fn start(world: &mut World, name: &str, shape: &Shape) -> JobId {
    let job = world.submit(name, shape);
    world.settle();
    job
}

fn end(world: &mut World, job: JobId, code: u8) {
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(code));
    world.settle();
}

fn wait(world: &World, job: JobId) -> String {
    match world.state.job_view(job).map(|view| view.demand) {
        Some(Demand::Blocked(wait)) => wait.to_string(),
        other => panic!("the job is not blocked: {other:?}"),
    }
}

#[test]
fn each_outcome_starts_the_jobs_that_wait_for_it() {
    for (code, expected) in [
        (Some(0), [true, false, true]),
        (Some(1), [false, true, true]),
        (None, [false, false, true]),
    ] {
        let mut world = world();
        let first = start(&mut world, "first", &after(&[]));
        let jobs = [("a", "first"), ("b", "failure:first"), ("c", "any:pytorchjob/first")]
            .map(|(name, dependency)| start(&mut world, name, &after(&[dependency])));
        assert_eq!(wait(&world, jobs[0]), "waiting for job first to succeed");
        match code {
            Some(code) => end(&mut world, first, code),
            None => {
                world.delete("first").unwrap();
                world.settle();
                assert!(wait(&world, jobs[0]).contains("it was deleted"));
            }
        }
        assert_eq!(jobs.map(|job| world.phase(job) == Some(JobPhase::Running)), expected);
    }
}

#[test]
fn a_missing_job_may_come_later_and_a_met_dependency_outlives_it() {
    let mut world = world();
    let last = start(&mut world, "last", &after(&["short", "long"]));
    assert!(wait(&world, last).contains("short to succeed, but it does not exist"));
    let run_policy = RunPolicy { ttl_after_finished: Some(Millis(0)), ..RunPolicy::default() };
    let short = start(&mut world, "short", &Shape { run_policy, ..after(&[]) });
    let long = start(&mut world, "long", &after(&[]));
    end(&mut world, short, 0);
    world.advance(Millis(1));
    assert!(world.state.is_earlier_run(short));
    assert_eq!(world.phase(last), Some(JobPhase::Queued));
    end(&mut world, long, 0);
    assert_eq!(world.phase(last), Some(JobPhase::Running));
}

#[test]
fn a_job_has_ended_only_when_its_ranks_have_stopped() {
    let mut world = world();
    let first = start(&mut world, "first", &Shape { workers: 1, ..after(&[]) });
    let next = start(&mut world, "next", &after(&["any:first"]));
    world.end(ReplicaId { job: first, rank: Rank(0) }, ExitStatus::Code(1));
    assert_eq!(world.phase(first), Some(JobPhase::Failed));
    assert_eq!(wait(&world, next), "waiting for job first to end");
    world.settle();
    assert_eq!(world.phase(next), Some(JobPhase::Running));
}

#[test]
fn a_job_that_completes_a_cycle_is_refused() {
    let mut world = world();
    start(&mut world, "a", &after(&["c"]));
    start(&mut world, "b", &after(&["a"]));
    let refusal = world.try_submit("c", &after(&["b"])).unwrap_err().to_string();
    assert!(refusal.contains("c after b after a after c"), "{refusal}");
    assert!(world.try_submit("d", &after(&["d"])).is_err());
}

#[test]
fn an_update_adds_and_removes_gates_and_dependencies() {
    let mut world = world();
    let job = start(&mut world, "job", &after(&["missing"]));
    world.change("job", |gang| gang.scheduling.gates = vec!["approval".into()]).unwrap();
    world.change("job", |gang| gang.scheduling.dependencies.clear()).unwrap();
    world.settle();
    assert!(wait(&world, job).ends_with("approval"));
    world.change("job", |gang| gang.scheduling.gates.clear()).unwrap();
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Running));
}
