//! Random clusters and jobs. The world checks capacity, quotas, gang sizes, racks and the minimum
//! run time at every action.

use muster_model::queues::PreemptionPolicy;
use muster_model::{JobId, Millis, NodeId, Timestamp};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};

use super::world::{HOUR, JobSpec, MINUTE, Outage, QueueSpec, World, WorldSpec};
use crate::nodes::FOREVER;

const QUEUES: [&str; 3] = ["a", "b", "c"];

fn rarely() -> impl Strategy<Value = bool> {
    prop::bool::weighted(0.2)
}

prop_compose! {
    fn job()(
        (user, minute, minutes) in (0..3, 0..300u64, select(vec![1, 7, 45, 130, 400])),
        (replicas, optional, gpus) in (1..4u32, select(vec![0, 0, 0, 2]), select(vec![0, 1, 1, 2, 4, 8])),
        (is_array, has_limit, priority) in (rarely(), any::<bool>(), select(vec![0, 0, 0, 1, 2])),
        (never_preempts, is_preemptible, saves, needs_rack) in (rarely(), rarely(), any::<bool>(), rarely()),
        queue in prop::option::weighted(0.9, select(QUEUES.to_vec())),
    ) -> JobSpec {
        JobSpec {
            user: format!("user-{user}"),
            submitted: Timestamp(minute * MINUTE),
            replicas: if is_array { 1 } else { replicas },
            optional: if is_array { 0 } else { optional },
            gpus,
            indexes: is_array.then_some(3 * replicas),
            duration: Millis(minutes * MINUTE),
            time_limit: has_limit.then_some(Millis(2 * minutes * MINUTE)),
            priority,
            never_preempts,
            is_preemptible,
            saves,
            service: None,
            needs_rack: needs_rack && !is_array,
            queue: queue.map(str::to_owned),
            was_suspended: false,
        }
    }
}

prop_compose! {
    fn queue()(
        (gpus, shares, borrowing_limit) in (0..20u64, prop::bool::weighted(0.8), prop::option::of(0..12u64)),
        (weight, is_strict_fifo) in (prop::option::weighted(0.2, 1..4u64), rarely()),
        within_queue in select(vec![PreemptionPolicy::Never, PreemptionPolicy::LowerPriority, PreemptionPolicy::LowerOrNewerEqualPriority]),
        reclaim in select(vec![PreemptionPolicy::Never, PreemptionPolicy::LowerPriority, PreemptionPolicy::Any]),
    ) -> QueueSpec {
        let name = String::new();
        QueueSpec {
            name, gpus, shares, borrowing_limit, weight, is_strict_fifo, within_queue, reclaim,
            gpus_per_user: None,
        }
    }
}

prop_compose! {
    fn world()(
        nodes in prop::collection::vec(select(vec![4, 8, 8]), 1..6),
        queues in prop::option::of(prop::collection::vec(queue(), QUEUES.len())),
        gpus_per_user in prop::option::weighted(0.15, 4..20u32),
        jobs in prop::collection::vec(job(), 1..20),
        outage in prop::option::weighted(0.3, (0..5u32, 0..400u64, 1..100u64)),
    ) -> WorldSpec {
        let named = |(name, queue): (&str, QueueSpec)| QueueSpec { name: name.into(), ..queue };
        let queues = QUEUES.into_iter().zip(queues.unwrap_or_default()).map(named).collect();
        let outage = outage.map(|(node, from, minutes)| Outage {
            node: NodeId(node),
            from: Timestamp(from * MINUTE),
            until: Timestamp((from + minutes) * MINUTE),
        });
        let outages = outage.into_iter().collect();
        WorldSpec { nodes, queues, gpus_per_user, jobs, outages, ..WorldSpec::default() }
    }
}

#[test]
fn a_job_with_room_starts_behind_a_thousand_classes_without() {
    let common = JobSpec {
        replicas: 1,
        gpus: 8,
        duration: Millis(HOUR),
        never_preempts: true,
        ..JobSpec::default()
    };
    let mut jobs: Vec<_> =
        (1..=1100).map(|priority| JobSpec { priority, ..common.clone() }).collect();
    jobs.push(JobSpec { gpus: 1, ..common });
    let mut world = World::new(WorldSpec { nodes: vec![8, 1], jobs, ..WorldSpec::default() });
    world.run_until(Timestamp(HOUR));
    assert_eq!(world.runs.into_keys().collect::<Vec<_>>(), [JobId(1099), JobId(1100)]);
}

/// Whether a job starts if it is alone.
fn is_possible(spec: &WorldSpec, job: JobId) -> bool {
    let jobs = vec![spec.jobs[job.0 as usize].clone()];
    let mut world = World::new(WorldSpec { jobs, outages: Vec::new(), ..spec.clone() });
    world.run_until(FOREVER);
    world.unfinished().is_empty()
}

proptest! {
    #![proptest_config(Config { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn every_possible_job_finishes_and_no_rule_is_broken(spec in world()) {
        let mut world = World::new(spec.clone());
        world.run_until(Timestamp(2000 * HOUR));
        for job in world.unfinished() {
            prop_assert!(!is_possible(&spec, job), "job {job} never finishes");
        }
        let gpus: u64 = spec.nodes.iter().sum();
        prop_assert_eq!(world.cluster.nodes.total_free_gpu_millis(), gpus * 1000);
        prop_assert_eq!(world.cluster.records.holdings.len(), 0);
    }

    #[test]
    fn equal_inputs_give_equal_schedules_with_or_without_outlooks(spec in world()) {
        let mut first = World::new(spec.clone());
        let mut second = World::new(spec);
        second.explains = true;
        first.run_until(Timestamp(8 * HOUR));
        second.run_until(Timestamp(8 * HOUR));
        prop_assert_eq!(first.runs, second.runs);
        prop_assert_eq!(first.preemptions, second.preemptions);
    }

    #[test]
    fn each_plan_equals_that_of_a_scheduler_without_history(spec in world()) {
        // The nodes that a gang has lost are a part of its history that plans depend on.
        let mut world = World::new(WorldSpec { outages: Vec::new(), ..spec });
        world.replans = true;
        world.run_until(Timestamp(8 * HOUR));
    }

    #[test]
    fn preemptions_end_among_jobs_that_never_do(mut spec in world()) {
        for job in &mut spec.jobs {
            // Preemptible jobs that save take turns on purpose.
            (job.duration, job.time_limit) = (Millis(u64::MAX), None);
            job.saves &= !job.is_preemptible;
        }
        let mut world = World::new(spec);
        world.run_until(Timestamp(24 * HOUR));
        let late: Vec<_> = world.preemptions.iter().filter(|(time, _)| time.0 > 12 * HOUR).collect();
        prop_assert!(late.is_empty(), "{late:?}");
    }

    #[test]
    fn turns_among_preemptible_jobs_grow_longer(mut spec in world()) {
        spec.queues.clear();
        for job in &mut spec.jobs {
            (job.duration, job.time_limit, job.indexes) = (Millis(u64::MAX), None, None);
            (job.is_preemptible, job.saves) = (true, true);
        }
        let jobs = spec.jobs.len();
        let mut world = World::new(spec);
        world.run_until(Timestamp(1000 * HOUR));
        let late = world.preemptions.iter().filter(|(time, _)| time.0 > 500 * HOUR).count();
        prop_assert!(late <= 4 * jobs, "{late} preemptions of {jobs} jobs");
    }
}

proptest! {
    #![proptest_config(Config { cases: 16, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    /// The gang belongs to the heaviest user, and each job of the stream to a new one.
    #[test]
    fn a_gang_starts_against_an_endless_stream(
        (nodes, replicas) in (1..4u32).prop_flat_map(|nodes| (Just(nodes), 1..=nodes)),
        stream in prop::collection::vec((select(vec![1, 2, 4]), 20..120u64, any::<bool>(), rarely()), 1..5),
        has_queue in any::<bool>(),
    ) {
        let common = JobSpec { replicas: 1, queue: has_queue.then(|| "a".into()), ..JobSpec::default() };
        let heavy = JobSpec { user: "heavy".into(), replicas, gpus: 8, duration: Millis(HOUR), ..common.clone() };
        let gang = JobSpec { submitted: Timestamp(2 * HOUR), ..heavy.clone() };
        let mut jobs = vec![gang, heavy];
        for (index, &(gpus, minutes, has_limit, is_preemptible)) in (0..16 * 6).zip(stream.iter().cycle()) {
            jobs.push(JobSpec {
                user: format!("user-{index}"),
                submitted: Timestamp(index * 10 * MINUTE),
                gpus,
                duration: Millis(minutes * MINUTE),
                time_limit: has_limit.then_some(Millis(2 * HOUR)),
                is_preemptible,
                ..common.clone()
            });
        }
        let queue = QueueSpec { name: "a".into(), gpus: 8 * u64::from(replicas), ..QueueSpec::default() };
        let queues = has_queue.then_some(queue).into_iter().collect();
        let mut world = World::new(WorldSpec { nodes: vec![8; nodes as usize], queues, jobs, ..WorldSpec::default() });
        world.run_until(Timestamp(16 * HOUR));
        prop_assert!(world.runs.contains_key(&JobId(0)));
    }
}
