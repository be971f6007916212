//! A large job gets its turn although small jobs keep coming and never leave it room.

use muster_model::queues::{LongJobs, PreemptionPolicy};
use muster_model::{JobId, Millis, Timestamp};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};

use super::world::{HOUR, JobSpec, MINUTE, QueueSpec, World, WorldSpec};

const LARGE: JobId = JobId(0);

/// The stream outlasts the test. The large job is overdue after 5 hours, and then needs a small job
/// to overtake it, the small jobs to end, and an hour for itself.
const END: Timestamp = Timestamp(14 * HOUR);
const INTERVAL: u64 = 15 * MINUTE;

/// What keeps the large job from starting beside the small ones.
#[derive(Debug, Clone, Copy)]
enum Obstacle {
    UserLimit,
    /// The limit of the cluster, while the small jobs run in another queue.
    UserLimitAcrossQueues,
    LongJobLimit,
    /// The large job needs all idle quota, of which the small jobs of another queue borrow some.
    OtherBorrowers,
    /// It must borrow, whereas the small jobs of its queue need not.
    OwnQueue,
    /// There is quota for all, but the small jobs borrow less and take the nodes.
    Nodes,
}

#[derive(Debug, Clone)]
struct Case {
    obstacle: Obstacle,
    /// The minutes that the small jobs take in turn, and whether they have a time limit.
    stream: Vec<(u64, bool)>,
    has_arrays: bool,
    is_large_an_array: bool,
    was_suspended: bool,
    /// What all queues have in common.
    queue: QueueSpec,
}

prop_compose! {
    fn case()(
        obstacle in select(vec![
            Obstacle::UserLimit,
            Obstacle::UserLimitAcrossQueues,
            Obstacle::LongJobLimit,
            Obstacle::OtherBorrowers,
            Obstacle::OwnQueue,
            Obstacle::Nodes,
        ]),
        stream in prop::collection::vec((35..70u64, any::<bool>()), 1..4),
        (has_arrays, is_large_an_array, was_suspended) in any::<(bool, bool, bool)>(),
        (is_fair, is_strict_fifo) in (any::<bool>(), prop::bool::weighted(0.2)),
        reclaim in select(vec![PreemptionPolicy::Never, PreemptionPolicy::Any]),
    ) -> Case {
        let weight = is_fair.then_some(1);
        let queue =
            QueueSpec { shares: true, weight, is_strict_fifo, reclaim, ..Default::default() };
        Case { obstacle, stream, has_arrays, is_large_an_array, was_suspended, queue }
    }
}

impl Case {
    fn world(&self) -> WorldSpec {
        let queues = |quotas: &[(&str, u64)]| -> Vec<QueueSpec> {
            let queue = |&(name, gpus): &(&str, u64)| QueueSpec {
                name: name.into(),
                gpus,
                ..self.queue.clone()
            };
            quotas.iter().map(queue).collect()
        };
        let mut spec = WorldSpec { nodes: vec![8, 8], ..WorldSpec::default() };
        spec.queues = match self.obstacle {
            Obstacle::UserLimit | Obstacle::LongJobLimit => queues(&[("own", 16)]),
            Obstacle::UserLimitAcrossQueues => queues(&[("own", 8), ("other", 8)]),
            Obstacle::OtherBorrowers => queues(&[("own", 2), ("other", 1), ("idle", 6)]),
            Obstacle::OwnQueue => queues(&[("own", 6), ("idle", 2)]),
            Obstacle::Nodes => queues(&[("own", 0), ("other", 0), ("idle", 32)]),
        };
        match self.obstacle {
            Obstacle::UserLimit | Obstacle::UserLimitAcrossQueues => spec.gpus_per_user = Some(8),
            Obstacle::LongJobLimit => {
                spec.long_jobs = Some(LongJobs { longer_than: Millis(HOUR), max_gpus: 8 });
            }
            Obstacle::Nodes => spec.nodes = vec![8],
            Obstacle::OtherBorrowers | Obstacle::OwnQueue => {}
        }

        let large = JobSpec {
            user: "owner".into(),
            submitted: Timestamp(HOUR),
            replicas: 1,
            gpus: 8,
            indexes: self.is_large_an_array.then_some(1),
            duration: Millis(HOUR),
            queue: Some("own".into()),
            was_suspended: self.was_suspended && !self.is_large_an_array,
            ..JobSpec::default()
        };
        // It gives the owner more usage than the users of the stream have.
        let earlier =
            JobSpec { submitted: Timestamp(0), duration: Millis(MINUTE), ..large.clone() };
        let small = (0..END.0 / INTERVAL).map(|index| self.small_job(index, &spec));
        spec.jobs = [large, earlier].into_iter().chain(small).collect();
        spec
    }

    fn small_job(&self, index: u64, spec: &WorldSpec) -> JobSpec {
        let (minutes, has_limit) = self.stream[index as usize % self.stream.len()];
        let has_other_queue = spec.queues.iter().any(|queue| queue.name == "other");
        let is_owners = spec.gpus_per_user.is_some();
        JobSpec {
            user: if is_owners { "owner".into() } else { format!("user-{index}") },
            submitted: Timestamp(MINUTE + index * INTERVAL),
            replicas: 1,
            gpus: 1,
            indexes: self.has_arrays.then_some(1 + index as u32 % 2),
            duration: Millis(minutes * MINUTE),
            time_limit: has_limit.then_some(Millis(2 * HOUR)),
            queue: Some(if has_other_queue { "other" } else { "own" }.into()),
            ..JobSpec::default()
        }
    }
}

fn check(case: &Case) -> Result<(), TestCaseError> {
    let mut world = World::new(case.world());
    world.run_until(END);
    let runs = world.runs.get(&LARGE);
    prop_assert!(!world.unfinished().contains(&LARGE), "the large job has only run {runs:?}");
    Ok(())
}

#[test]
fn a_job_gets_its_turn_behind_an_older_array_whose_indexes_end_together() {
    let job = JobSpec {
        user: "owner".into(),
        submitted: Timestamp(MINUTE),
        replicas: 1,
        gpus: 8,
        duration: Millis(HOUR),
        ..JobSpec::default()
    };
    let array = JobSpec { submitted: Timestamp(0), gpus: 4, indexes: Some(100), ..job.clone() };
    let jobs = vec![job, array];

    let mut world = World::new(WorldSpec { nodes: vec![8], jobs, ..WorldSpec::default() });
    world.run_until(END);
    assert_eq!(world.unfinished(), [JobId(1)]);
}

/// Two services leave no node to a job that needs the whole quota of its queue. Returns the world
/// after a stream of small jobs in that queue.
fn stream_beside_services(serving_quota: u64, change: impl FnOnce(&mut WorldSpec)) -> World {
    let queue = |name: &str, gpus| QueueSpec {
        name: name.into(),
        gpus,
        shares: true,
        reclaim: PreemptionPolicy::Any,
        ..QueueSpec::default()
    };
    let job = |submitted, gpus, duration| JobSpec {
        user: "owner".into(),
        submitted: Timestamp(submitted),
        replicas: 1,
        gpus,
        duration: Millis(duration),
        time_limit: Some(Millis(HOUR)),
        queue: Some("own".into()),
        ..JobSpec::default()
    };
    let service = |name: &str| JobSpec {
        service: Some(name.into()),
        queue: Some("serving".into()),
        time_limit: None,
        ..job(0, 5, 100 * HOUR)
    };

    let mut own = queue("own", 8);
    own.borrowing_limit = Some(0);
    let queues = vec![own, queue("serving", serving_quota), queue("idle", 10 - serving_quota)];
    let mut jobs = vec![job(HOUR, 8, 50 * MINUTE), service("first"), service("second")];
    jobs.extend((0..END.0 / INTERVAL).map(|index| job(MINUTE + index * INTERVAL, 1, 50 * MINUTE)));
    let mut spec = WorldSpec { nodes: vec![8, 8], queues, jobs, ..WorldSpec::default() };
    change(&mut spec);
    let mut world = World::new(spec);
    world.run_until(Timestamp(END.0 + HOUR));
    world
}

fn assert_that_small_jobs_start_at_once(world: &World) {
    assert!(world.unfinished().contains(&LARGE));
    for index in 0..END.0 / INTERVAL {
        let start = world.runs.get(&JobId(3 + index)).map(|runs| runs[0].from);
        assert_eq!(start, Some(Timestamp(MINUTE + index * INTERVAL)), "small job {index}");
    }
}

#[test]
fn a_job_that_services_keep_off_the_nodes_does_not_drain_its_queue() {
    assert_that_small_jobs_start_at_once(&stream_beside_services(10, |_| {}));
}

#[test]
fn a_job_that_never_preempts_does_not_drain_its_queue_for_preemptible_services() {
    let world = stream_beside_services(10, |spec| {
        spec.jobs[0].never_preempts = true;
        spec.jobs[1].is_preemptible = true;
        spec.jobs[2].is_preemptible = true;
    });
    assert_that_small_jobs_start_at_once(&world);
}

#[test]
fn a_job_does_not_drain_its_queue_for_services_that_borrow_in_another_cohort() {
    let world = stream_beside_services(0, |spec| {
        spec.queues[0].shares = false;
        spec.queues[0].borrowing_limit = None;
    });
    assert_that_small_jobs_start_at_once(&world);
}

#[test]
fn a_job_that_services_keep_off_the_nodes_lets_the_next_one_hold_the_quota() {
    let mut next = JobId(0);
    let world = stream_beside_services(10, |spec| {
        next = JobId(spec.jobs.len() as u64);
        let submitted = Timestamp(2 * HOUR);
        spec.jobs.push(JobSpec { submitted, replicas: 8, gpus: 1, ..spec.jobs[0].clone() });
        spec.nodes = vec![8, 8, 4];
    });

    let start = world.runs.get(&next).map(|runs| runs[0].from);
    assert!(start.is_some_and(|start| start < Timestamp(8 * HOUR)), "{start:?}");
}

#[test]
fn a_job_that_can_preempt_the_services_in_its_way_still_gets_its_quota() {
    let world = stream_beside_services(0, |_| {});

    assert!(world.runs[&LARGE][0].from < Timestamp(3 * HOUR), "{:?}", world.runs[&LARGE]);
}

fn config(cases: u32) -> Config {
    Config { cases, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() }
}

proptest! {
    #![proptest_config(config(48))]

    #[test]
    fn a_large_job_finishes_against_an_endless_stream_behind_any_obstacle(case in case()) {
        check(&case)?;
    }
}

proptest! {
    #![proptest_config(config(2000))]

    #[test]
    #[ignore = "long: 2,000 cases"]
    fn a_large_job_finishes_against_many_endless_streams(case in case()) {
        check(&case)?;
    }
}
