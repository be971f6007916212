//! Arrays, whose indexes start, stop and fail one by one.

use muster_model::{
    Action, Admission, ArrayPolicy, CleanPodPolicy, ConditionType, ExitStatus, JobId, JobPhase,
    Millis, Naming, NodeId, Nomination, PreemptionCause, Rank, ReplicaId, ResourceName, RunPolicy,
    Victim,
};
use muster_state::Effect;

use crate::world::{Shape, World};

fn start(cores: &[u64], shape: &Shape) -> (World, JobId) {
    let mut world = World::with_nodes(cores);
    let job = world.submit("sweep", shape);
    world.settle();
    (world, job)
}

fn with_limits(indexes: u32, parallelism: u32, limits: ArrayPolicy) -> Shape {
    Shape { array: Some(limits), ..Shape::array(indexes, parallelism) }
}

/// The live indexes, each with the number of its run.
fn running(world: &World, job: JobId) -> Vec<(u32, u32)> {
    let live = world.state.live_replicas_of(job);
    live.map(|(id, replica)| (id.rank.0, replica.fence.generation.0)).collect()
}

pub(crate) fn end(world: &mut World, job: JobId, rank: u32, code: u8) {
    world.end(ReplicaId { job, rank: Rank(rank) }, ExitStatus::Code(code));
    world.settle();
}

fn advance(world: &mut World, seconds: u64) {
    world.advance(Millis::from_secs(seconds));
    world.settle();
}

#[test]
fn parallelism_is_a_ceiling_and_indexes_start_as_they_fit() {
    let (mut world, job) = start(&[2], &Shape::array(5, 3));
    assert_eq!(running(&world, job), [(0, 1), (1, 1)]);
    world.register("n1", 8);
    world.settle();
    assert_eq!(running(&world, job), [(0, 1), (1, 1), (2, 1)]);
    world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Code(0));
    let orders = world.effects.iter().filter(|effect| matches!(effect, Effect::Order(..)));
    assert_eq!(orders.count(), 1, "the other indexes are not touched");
    world.settle();
    for rank in [0, 2, 3, 4] {
        end(&mut world, job, rank, 0);
    }
    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
}

#[test]
fn a_failed_index_runs_again_alone_until_the_job_reaches_its_backoff_limit() {
    let run_policy = RunPolicy { backoff_limit: Some(2), ..RunPolicy::default() };
    let (mut world, job) = start(&[2], &Shape { run_policy, ..Shape::array(4, 2) });
    end(&mut world, job, 1, 3);
    assert_eq!(running(&world, job), [(0, 1), (1, 2)]);
    end(&mut world, job, 1, 3);
    assert_eq!(running(&world, job), [(0, 1)], "the second retry has a delay");
    advance(&mut world, 1);
    assert_eq!(running(&world, job), [(0, 1), (1, 3)]);
    end(&mut world, job, 0, 3);
    assert_eq!((world.phase(job), running(&world, job)), (Some(JobPhase::Failed), vec![]));
    assert!(world.message(job, ConditionType::Failed).contains("backoffLimit (2)"));
}

#[test]
fn a_failed_array_keeps_the_records_of_its_stopped_indexes() {
    let backoff_limit = Some(0);
    let clean_pod_policy = CleanPodPolicy::Running;
    let run_policy = RunPolicy { backoff_limit, clean_pod_policy, ..RunPolicy::default() };
    let (mut world, job) = start(&[2], &Shape { run_policy, ..Shape::array(4, 2) });
    end(&mut world, job, 1, 3);
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
    assert_eq!(world.state.replicas_of(job).count(), 2);
}

#[test]
fn with_a_limit_per_index_the_others_finish_before_the_job_fails() {
    let limits = ArrayPolicy { backoff_limit: Some(0), ..ArrayPolicy::default() };
    let (mut world, job) = start(&[2], &with_limits(3, 2, limits));
    end(&mut world, job, 0, 3);
    assert_eq!(running(&world, job), [(1, 1), (2, 1)]);
    end(&mut world, job, 1, 0);
    end(&mut world, job, 2, 0);
    assert!(
        world.message(job, ConditionType::Failed).starts_with("1 of 3 indexes failed. Index 0")
    );

    let (mut world, job) =
        start(&[2], &with_limits(9, 2, ArrayPolicy { max_failed: Some(1), ..limits }));
    end(&mut world, job, 0, 3);
    end(&mut world, job, 1, 3);
    assert!(world.message(job, ConditionType::Failed).contains("maxFailedIndexes (1)"));
}

#[test]
fn eviction_preemption_and_loss_affect_only_their_indexes_and_are_no_failures() {
    let run_policy = RunPolicy { backoff_limit: Some(0), ..RunPolicy::default() };
    let (mut world, job) = start(&[1, 1, 1], &Shape { run_policy, ..Shape::array(3, 3) });
    world.cordon(NodeId(0), true).unwrap();
    world.evict(job, NodeId(0), None).unwrap();
    world.settle();
    assert_eq!(running(&world, job), [(1, 1), (2, 1)]);

    advance(&mut world, 1);
    let urgent = world.submit("urgent", &Shape::ddp(0));
    let attempt = |job| world.state.gang(job).unwrap().attempt;
    let victims = vec![Victim {
        job,
        attempt: attempt(job),
        ranks: vec![Rank(1)],
        cause: PreemptionCause::Priority,
    }];
    let nomination = Nomination {
        slots: vec![NodeId(1).into()],
        admission: Admission::default(),
        since: world.now,
    };
    world
        .schedule(Action::Preempt { job: urgent, attempt: attempt(urgent), victims, nomination })
        .unwrap();
    world.obey(NodeId(1), |_| None);
    assert_eq!(running(&world, job), [(2, 1)]);
    assert!(world.state.job_view(job).unwrap().was_preempted);

    world.lose(NodeId(2));
    world.remove_node(NodeId(2));
    world.register("n3", 4);
    advance(&mut world, 1);
    assert_eq!(running(&world, job), [(0, 2), (1, 2), (2, 2)]);
    assert!(!world.state.job_view(job).unwrap().was_preempted);
    assert_eq!(world.state.status(job).unwrap().restarts, 0);
}

#[test]
fn each_index_has_its_own_time_limit_which_a_suspension_does_not_reset() {
    let limits = ArrayPolicy {
        time_limit: Some(Millis::from_secs(10)),
        backoff_limit: Some(5),
        max_failed: None,
    };
    let (mut world, job) = start(&[1], &with_limits(2, 2, limits));
    advance(&mut world, 6);
    world.suspend("sweep", true).unwrap();
    world.settle();
    advance(&mut world, 100);
    world.suspend("sweep", false).unwrap();
    world.settle();
    advance(&mut world, 3);
    assert_eq!(running(&world, job), [(0, 2)]);
    advance(&mut world, 1);
    assert_eq!(running(&world, job), [(1, 1)]);
    advance(&mut world, 9);
    end(&mut world, job, 1, 0);
    assert!(
        world.message(job, ConditionType::Failed).contains("Index 0 reached its time limit (10s)")
    );
}

#[test]
fn a_finished_pod_of_a_gang_job_frees_its_slot() {
    let mut world = World::with_nodes(&[2]);
    let mut create = world.new_job("sweep", &Shape { masters: 2, ..Shape::ddp(0) });
    create.gang.roles[0].naming = Naming::Index;
    world.submit_job(create).unwrap();
    world.settle();
    let job = JobId(0);
    end(&mut world, job, 0, 0);
    assert_eq!(world.state.reserved(NodeId(0)).get(&ResourceName::cpu()), 1000);
    end(&mut world, job, 1, 3);
    assert_eq!(running(&world, job), [(0, 2), (1, 2)], "the gang restarts as a whole");
}
