//! Maintenance windows.

use muster_model::maintenance::MaintenanceWindow;
use muster_model::{JobId, Millis, NodeId, Timestamp, Wait};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, RngSeed};

use super::world::{HOUR, JobSpec, MINUTE, Outage, World, WorldSpec};

const START: Timestamp = Timestamp(10 * HOUR);
const END: Timestamp = Timestamp(12 * HOUR);

/// Sets a window on these nodes, or on all if there are none.
fn plan_window(world: &mut World, nodes: &[&str]) {
    let mut config = world.cluster.quotas.config().clone();
    let nodes = nodes.iter().map(ToString::to_string).collect();
    let window = MaintenanceWindow { start: START, end: END, nodes, ..Default::default() };
    config.maintenance_windows.insert("friday".into(), window);
    world.cluster.set_config(config);
}

fn job(hours: u64, limit_hours: Option<u64>) -> JobSpec {
    let time_limit = limit_hours.map(|hours| Millis(hours * HOUR));
    JobSpec {
        replicas: 1,
        gpus: 8,
        duration: Millis(hours * HOUR),
        time_limit,
        ..Default::default()
    }
}

fn world(nodes: Vec<u64>, jobs: Vec<JobSpec>) -> World {
    World::new(WorldSpec { nodes, jobs, ..WorldSpec::default() })
}

fn start_hours(world: &World) -> Vec<u64> {
    world.runs.values().map(|runs| runs[0].from.0 / HOUR).collect()
}

#[test]
fn only_jobs_that_end_in_time_start_before_a_window() {
    // The last job would have ended in time if it had started at once.
    let jobs = vec![job(1, None), job(1, Some(11)), job(4, Some(5)), job(1, Some(7))];
    let mut world = world(vec![8], jobs);
    plan_window(&mut world, &[]);
    world.run_until(Timestamp(5 * HOUR));

    let outlook = world.cluster.outlook(Timestamp(5 * HOUR));
    for id in [0, 1, 3] {
        let Wait::Maintenance(wait) = &outlook[&JobId(id)].cause else { panic!("{outlook:#?}") };
        assert_eq!((wait.window.as_str(), wait.gap), ("friday", Some(Millis(5 * HOUR))));
    }

    world.run_until(Timestamp(100 * HOUR));
    assert_eq!(start_hours(&world), [12, 13, 0, 14]);
}

#[test]
fn a_long_job_takes_the_nodes_outside_a_window_and_preempts_nobody_inside() {
    let preemptible = JobSpec { is_preemptible: true, ..job(3, Some(4)) };
    let urgent = JobSpec { priority: 1, submitted: Timestamp(HOUR), ..job(20, None) };
    let mut world =
        world(vec![8, 8], vec![JobSpec { priority: 1, ..job(20, None) }, preemptible, urgent]);
    plan_window(&mut world, &["node-0"]);
    world.run_until(Timestamp(100 * HOUR));

    assert_eq!(start_hours(&world), [0, 0, 12]);
    assert_eq!(world.preemptions, []);
}

#[test]
fn a_service_starts_until_the_window_does() {
    let service = |hour| JobSpec {
        service: Some(format!("set-{hour}")),
        submitted: Timestamp(hour * HOUR),
        ..job(1, None)
    };
    let mut world = world(vec![8, 8], vec![service(9), service(11)]);
    plan_window(&mut world, &[]);
    world.run_until(Timestamp(100 * HOUR));
    assert_eq!(start_hours(&world), [9, 12]);
}

#[test]
fn a_service_is_not_repaired_on_a_node_under_maintenance() {
    let service = JobSpec { replicas: 2, service: Some("model".into()), ..job(20, None) };
    let outage =
        Outage { node: NodeId(1), from: Timestamp(11 * HOUR), until: Timestamp(100 * HOUR) };
    let mut world = World::new(WorldSpec {
        nodes: vec![8, 8, 8],
        jobs: vec![service],
        outages: vec![outage],
        ..WorldSpec::default()
    });
    plan_window(&mut world, &["node-2"]);
    world.run_until(Timestamp(100 * HOUR));

    let starts: Vec<Timestamp> = world.runs[&JobId(0)].iter().map(|run| run.from).collect();
    assert_eq!(starts, [Timestamp(0), END]);
}

#[test]
fn a_deleted_window_holds_nobody_back() {
    let mut world = world(vec![8], vec![job(1, None)]);
    let without_window = world.cluster.quotas.config().clone();
    plan_window(&mut world, &[]);
    world.run_until(Timestamp(HOUR));
    assert_eq!(world.cluster.plan(Timestamp(HOUR)).actions, []);

    world.cluster.set_config(without_window);
    assert_eq!(world.cluster.plan(Timestamp(HOUR)).actions.len(), 1);
}

prop_compose! {
    fn random_job()(
        (minute, minutes) in (0..800u64, select(vec![5, 45, 130, 400])),
        (replicas, gpus, priority) in (1..3u32, select(vec![1, 4, 8]), 0..2),
        (is_array, has_limit, is_preemptible) in any::<(bool, bool, bool)>(),
    ) -> JobSpec {
        JobSpec {
            submitted: Timestamp(minute * MINUTE),
            replicas: if is_array { 1 } else { replicas },
            gpus,
            indexes: is_array.then_some(4),
            duration: Millis(minutes * MINUTE),
            time_limit: has_limit.then_some(Millis((minutes + 1) * MINUTE)),
            priority,
            is_preemptible,
            saves: true,
            ..JobSpec::default()
        }
    }
}

proptest! {
    #![proptest_config(Config { cases: 64, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn no_job_runs_in_a_window_and_all_finish(jobs in prop::collection::vec(random_job(), 1..12)) {
        let mut world = world(vec![8, 8], jobs);
        plan_window(&mut world, &[]);
        world.run_until(Timestamp(2000 * HOUR));

        prop_assert_eq!(world.unfinished(), []);
        for run in world.runs.values().flatten() {
            prop_assert!(run.until <= START || run.from >= END, "{:?}", run);
        }
    }
}
