//! The usage ledger. The random histories also check that it adds up.

use muster_model::{
    ExitStatus, GpuVendor, JobId, Millis, Rank, ReplicaId, Resources, Timestamp, UserName,
};
use muster_state::{
    Body, EndReason, Grouping, Period, RegisterNode, State, UsageLimits, UsageQuery, UsageRecord,
    UsageSummary,
};

use crate::world::{Shape, World, key};

const HOUR: Millis = Millis(3_600_000);
const DAY: Millis = Millis(24 * HOUR.0);

fn everything(now: Timestamp) -> UsageQuery<'static> {
    UsageQuery {
        since: Timestamp(0),
        until: Timestamp(u64::MAX),
        now,
        namespaces: &|_| true,
        user: "",
    }
}

/// The sum of the whole ledger, which is the same however it is divided.
pub(crate) fn total(state: &State, now: Timestamp) -> Option<UsageSummary> {
    let sum = |period| {
        let rows = state.usage_report(everything(now), Grouping { period, ..Grouping::default() });
        rows.into_values().reduce(|mut sum, row| {
            sum.add(&row);
            sum
        })
    };
    for period in [Period::Hour, Period::Week, Period::Month] {
        assert_eq!(sum(Some(period)), sum(None), "by {period:?}");
    }
    sum(None)
}

fn records(world: &World) -> Vec<UsageRecord> {
    world.state.usage_records(everything(world.now)).map(|record| record.into_owned()).collect()
}

/// A cluster with one node of two GPUs for each type.
fn cluster(gpu_types: &[&str]) -> World {
    cluster_of(GpuVendor::Nvidia, gpu_types)
}

fn cluster_of(vendor: GpuVendor, gpu_types: &[&str]) -> World {
    let mut world = World::new();
    for (index, gpu_type) in gpu_types.iter().enumerate() {
        let id = world.register(&format!("n{index}"), 2);
        let node = world.state.node(id).unwrap().clone();
        let register = RegisterNode {
            name: node.name,
            address: node.address,
            capacity: node.capacity.with(vendor.resource(), 2),
            labels: [(vendor.model_label().to_owned(), (*gpu_type).to_owned())].into(),
            version: node.version,
            agent: node.agent,
            cut_off: node.cut_off,
            peer_address: node.peer_address,
            watch_address: node.watch_address,
            members: node.members,
        };
        world.command(Body::RegisterNode(register)).into_result().unwrap();
    }
    world
}

/// Starts a job of alice, with one GPU for each replica.
fn start(world: &mut World, name: &str, shape: &Shape) -> JobId {
    start_on(GpuVendor::Nvidia, world, name, shape)
}

fn start_on(vendor: GpuVendor, world: &mut World, name: &str, shape: &Shape) -> JobId {
    let mut create = world.new_job(name, shape);
    create.uid.0 = name.into();
    create.owner = Some(UserName("alice".into()));
    for role in &mut create.gang.roles {
        role.pod.containers[0].requests =
            Resources::new().with("cpu", 1000).with(vendor.resource(), 1);
    }
    world.submit_job(create).unwrap();
    world.settle();
    world.state.job_id(&key(name)).unwrap()
}

fn succeed(world: &mut World, job: JobId, rank: u32) {
    world.end(ReplicaId { job, rank: Rank(rank) }, ExitStatus::Code(0));
}

#[test]
fn an_attempt_counts_while_it_runs_and_its_record_outlives_the_job() {
    let mut world = cluster(&["A100", "H100"]);
    start(&mut world, "first", &Shape::ddp(2));
    start(&mut world, "second", &Shape::ddp(3));
    world.advance(HOUR);
    let [running] = &records(&world)[..] else { panic!("only the first job fits") };
    assert_eq!((running.reason, running.gpu_millis()), (EndReason::Running, 3 * HOUR.0));
    assert_eq!(running.gpus.keys().collect::<Vec<_>>(), ["A100", "H100"]);

    world.delete("first").unwrap();
    world.settle();
    world.advance(HOUR);
    let [first, second] = &records(&world)[..] else { panic!("both jobs have started") };
    assert_eq!((first.reason, first.gpu_millis()), (EndReason::Deleted, 3 * HOUR.0));
    assert_eq!((&*first.user.0, first.replicas, first.wait()), ("alice", 3, Some(Millis(0))));
    assert_eq!((second.wait(), second.gpu_millis()), (Some(HOUR), 4 * HOUR.0));
    let recent = world.state.recent_usage().get(&first.user).unwrap().at(first.end);
    assert!(recent.abs_diff(3 * HOUR.0) < HOUR.0 / 100, "{recent}");

    let restored = State::import(world.state.applied(), world.state.export()).unwrap();
    assert_eq!(total(&restored, world.now).unwrap().gpu_millis, 7 * HOUR.0);
}

#[test]
fn the_type_of_amd_gpus_is_recorded() {
    let mut world = cluster_of(GpuVendor::Amd, &["MI300X"]);
    start_on(GpuVendor::Amd, &mut world, "train", &Shape::ddp(1));
    world.advance(HOUR);
    assert_eq!(records(&world)[0].gpus.keys().collect::<Vec<_>>(), ["MI300X"]);
}

#[test]
fn each_size_of_an_elastic_gang_is_an_attempt() {
    let mut world = cluster(&["A100", "A100"]);
    start(&mut world, "elastic", &Shape { masters: 0, min_workers: Some(1), ..Shape::ddp(4) });
    world.advance(HOUR);
    world.scale("elastic", 2).unwrap();
    world.settle();
    world.advance(HOUR);
    let found: Vec<_> = records(&world)
        .iter()
        .map(|record| (record.replicas, record.gpu_millis() / HOUR.0, record.reason))
        .collect();
    assert_eq!(found, [(4, 4, EndReason::Resized), (2, 2, EndReason::Running)]);
}

#[test]
fn each_index_has_its_own_record() {
    let mut world = cluster(&["A100"]);
    let job =
        start(&mut world, "sweep", &Shape { masters: 0, parallelism: Some(2), ..Shape::ddp(3) });
    for rank in 0..3 {
        world.advance(HOUR);
        succeed(&mut world, job, rank);
        world.settle();
    }
    let found: Vec<_> = records(&world)
        .iter()
        .map(|record| (record.index, record.gpu_millis() / HOUR.0, record.reason))
        .collect();
    let expected = [(0, 1), (1, 2), (2, 2)];
    assert_eq!(found, expected.map(|(index, hours)| (Some(index), hours, EndReason::Succeeded)));
}

#[test]
fn old_records_are_summarized_without_changing_the_sums() {
    let mut world = cluster(&["A100"]);
    world.policy.usage = UsageLimits { max_records: 2, max_summaries: 4, ..UsageLimits::default() };
    for count in 1..=30 {
        let job = start(&mut world, &format!("job-{count}"), &Shape::ddp(0));
        world.advance(Millis(29 * HOUR.0));
        succeed(&mut world, job, 0);
        let sum = total(&world.state, world.now).unwrap();
        assert_eq!((sum.attempts, sum.gpu_millis), (count, count * 29 * HOUR.0));
    }
    let tables = world.state.tables();
    assert_eq!(tables.usage_records.len(), 2);
    assert!(tables.daily_usage.len() <= 6 && !tables.monthly_usage.is_empty());
    assert_eq!(world.state.summarized_attempts(everything(world.now)), 28);
    let second_day = UsageQuery {
        since: Timestamp(DAY.0),
        until: Timestamp(2 * DAY.0),
        ..everything(world.now)
    };
    let rows = world.state.usage_report(second_day, Grouping::default());
    assert_eq!(rows.values().map(|row| row.gpu_millis).sum::<u64>(), DAY.0);
}
