//! The real scheduler admits roles and indexes one by one, and time limits follow their changes.

use muster_coordinator_core::Planner;
use muster_model::{
    ArrayPolicy, ExitStatus, JobId, JobPhase, Millis, NodeId, ObjectKey, Rank, Reason, ReplicaId,
    ResourceName, Timestamp, Uid,
};
use muster_state::{Accepted, Body, ExtendTimeLimit, PutObject};
use serde_json::{Value, json};

use crate::world::{Shape, World, key};

fn put(world: &mut World, plural: &str, manifest: &Value) {
    let text = |field: &str| manifest["metadata"][field].as_str().unwrap_or_default().to_owned();
    let resource = format!("{plural}.kueue.x-k8s.io");
    let key = ObjectKey { resource, namespace: text("namespace"), name: text("name") };
    let put = PutObject {
        based_on: world.state.tables().objects.version(&key),
        ..PutObject::new(key.clone(), Uid(format!("{plural}-{}", key.name)), manifest.to_string())
    };
    world.command(Body::PutObject(put)).into_result().unwrap();
}

/// Creates or changes a queue with cores in each flavor.
fn put_queue(world: &mut World, name: &str, cores: &[(&str, u32)], annotations: &Value) {
    let quota = |(flavor, cores): &(&str, u32)| json!({"name": flavor, "resources": [{"name": "cpu", "nominalQuota": cores}]});
    let flavors: Vec<Value> = cores.iter().map(quota).collect();
    let groups = json!([{"coveredResources": ["cpu"], "flavors": flavors}]);
    let metadata = json!({"name": name, "annotations": annotations});
    let spec = json!({"namespaceSelector": {}, "resourceGroups": groups});
    put(world, "clusterqueues", &json!({"metadata": metadata, "spec": spec}));
    let metadata = json!({"name": name, "namespace": "default"});
    put(world, "localqueues", &json!({"metadata": metadata, "spec": {"clusterQueue": name}}));
}

/// Node 0 is of the flavor `small`, and node 1 of the flavor `large`.
fn two_flavors() -> World {
    let mut world = World::with_scheduler(&[2, 8]);
    for (node, flavor) in [(0, "small"), (1, "large")] {
        world.label(NodeId(node), &[&format!("pool={flavor}")]).unwrap();
        let spec = json!({"nodeLabels": {"pool": flavor}});
        put(&mut world, "resourceflavors", &json!({"metadata": {"name": flavor}, "spec": spec}));
    }
    world
}

/// The queue and the flavor of each live replica.
fn terms(world: &World, job: JobId) -> Vec<String> {
    let gang = world.state.gang(job).unwrap();
    let describe = |(id, replica): (ReplicaId, _)| {
        let admission = gang.admission_of(replica).unwrap();
        let flavor = &admission.flavors_of(id.rank)[&ResourceName::cpu()];
        format!("{}/{flavor}", admission.queue.as_ref().unwrap())
    };
    world.state.live_replicas_of(job).map(describe).collect()
}

fn advance(world: &mut World, seconds: u64) {
    world.advance(Millis::from_secs(seconds));
    world.settle();
}

fn seconds_left(world: &World, job: JobId) -> Option<u64> {
    let of_queue = world.state.admissions(job).first()?.time_limit;
    Some(world.state.time_left(job, of_queue)?.deadline?.since(world.now).0 / 1000)
}

/// Extends a job's limit to `total` seconds.
pub(crate) fn extend(
    world: &mut World,
    name: &str,
    total: u64,
    is_granted: bool,
) -> Result<Accepted, Reason> {
    let job = world.state.job_id(&key(name)).ok_or(Reason::JobNotFound { job: key(name) })?;
    let based_on = world.state.status(job).unwrap().extension;
    let extend = ExtendTimeLimit { job, based_on, total: Millis::from_secs(total), is_granted };
    world.command(Body::ExtendTimeLimit(extend)).into_result()
}

#[test]
fn one_round_gives_an_array_all_flavors_before_a_later_job_gets_any() {
    let mut world = two_flavors();
    put_queue(&mut world, "default", &[("small", 1), ("large", 2)], &json!({}));
    let job = world.submit("sweep", &Shape::array(9, 9));
    let later = world.submit("later", &Shape::ddp(0));
    world.settle();
    assert_eq!(terms(&world, job), ["default/small", "default/large", "default/large"]);
    assert_eq!(world.phase(later), Some(JobPhase::Queued));

    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(0));
    world.settle();
    assert_eq!(terms(&world, job), ["default/large", "default/large", "default/small"]);
}

#[test]
fn after_a_change_of_queue_each_index_keeps_its_own_quota_and_time_limit() {
    let mut world = two_flavors();
    let limit = |time| json!({"muster.dev/default-run-time": time, "muster.dev/max-running-jobs-per-user": "1"});
    put_queue(&mut world, "default", &[("small", 1)], &limit("10s"));
    put_queue(&mut world, "other", &[("large", 2)], &limit("60s"));
    let array = Some(ArrayPolicy { backoff_limit: Some(0), ..ArrayPolicy::default() });
    let job = world.submit("sweep", &Shape { array, ..Shape::array(9, 9) });
    let later = world.submit("later", &Shape::ddp(0));
    world.settle();

    world.change("sweep", |gang| gang.scheduling.queue = Some("other".into())).unwrap();
    world.settle();
    assert_eq!(terms(&world, job), ["default/small", "other/large", "other/large"]);
    assert_eq!(world.phase(later), Some(JobPhase::Queued));

    advance(&mut world, 10);
    assert_eq!(terms(&world, job), ["other/large", "other/large"]);
    assert_eq!(terms(&world, later), ["default/small"]);
}

#[test]
fn roles_get_different_flavors() {
    let mut world = two_flavors();
    put_queue(&mut world, "default", &[("small", 2), ("large", 3)], &json!({}));
    let job = world.submit("train", &Shape::ddp(2));
    world.suspend("train", true).unwrap();
    let select = |gang: &mut muster_model::GangSpec| {
        for (role, pool) in gang.roles.iter_mut().zip(["small", "large"]) {
            role.pod.node_selector.insert("pool".into(), pool.into());
        }
    };
    world.change("train", select).unwrap();
    world.suspend("train", false).unwrap();
    world.settle();
    assert_eq!(terms(&world, job), ["default/small", "default/large", "default/large"]);

    // Each role is charged to its own flavor, which leaves one core of each.
    let rest = world.submit("rest", &Shape::array(9, 9));
    world.settle();
    assert_eq!(terms(&world, rest), ["default/small", "default/large"]);
}

#[test]
fn a_running_job_follows_a_higher_limit_up_to_the_maximum_but_not_a_lower_one() {
    let mut world = two_flavors();
    let set_default = |world: &mut World, time: &str| {
        let limits =
            json!({"muster.dev/default-run-time": time, "muster.dev/max-run-time": "900s"});
        put_queue(world, "default", &[("large", 8)], &limits);
        world.settle();
    };
    set_default(&mut world, "15s");
    let job = world.submit("train", &Shape::ddp(0));
    world.settle();
    assert_eq!(seconds_left(&world, job), Some(15));

    for (default, left) in [("60s", 60), ("5s", 60)] {
        set_default(&mut world, default);
        assert_eq!(seconds_left(&world, job), Some(left));
    }
    for (requested, left) in [(600, 600), (5000, 900)] {
        let deadline = Some(Millis::from_secs(requested));
        world.change("train", |gang| gang.run_policy.active_deadline = deadline).unwrap();
        world.settle();
        assert_eq!(seconds_left(&world, job), Some(left));
    }
    advance(&mut world, 900);
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
}

#[test]
fn time_that_an_admin_grants_survives_a_new_placement_and_is_a_maximum_itself() {
    let mut world = two_flavors();
    put_queue(&mut world, "default", &[("large", 8)], &json!({"muster.dev/max-run-time": "60s"}));
    let job = world.submit("train", &Shape::ddp(0));
    world.settle();
    extend(&mut world, "train", 200, true).unwrap();
    advance(&mut world, 70);

    for suspend in [true, false] {
        world.suspend("train", suspend).unwrap();
        world.settle();
    }
    assert_eq!(seconds_left(&world, job), Some(130));

    let deadline = Some(Millis::from_secs(9000));
    world.change("train", |gang| gang.run_policy.active_deadline = deadline).unwrap();
    world.settle();
    assert_eq!(seconds_left(&world, job), Some(130));
}

#[test]
fn time_that_an_admin_grants_does_not_follow_a_job_into_another_queue() {
    let mut world = two_flavors();
    put_queue(&mut world, "default", &[("large", 4)], &json!({"muster.dev/max-run-time": "60s"}));
    put_queue(&mut world, "debug", &[("large", 4)], &json!({"muster.dev/max-run-time": "30s"}));
    let job = world.submit("train", &Shape::ddp(0));
    world.settle();
    extend(&mut world, "train", 200, true).unwrap();
    advance(&mut world, 10);

    // Naming the queue that the job is in already is no move.
    world.change("train", |gang| gang.scheduling.queue = Some("default".into())).unwrap();
    assert!(world.state.status(job).unwrap().extension.granted.is_some());

    world.change("train", |gang| gang.scheduling.queue = Some("debug".into())).unwrap();
    world.settle();
    assert_eq!(seconds_left(&world, job), Some(190), "it still runs in its former queue");

    for suspend in [true, false] {
        world.suspend("train", suspend).unwrap();
        world.settle();
    }
    assert_eq!(world.phase(job), Some(JobPhase::Queued));

    let deadline = Some(Millis::from_secs(15));
    world.change("train", |gang| gang.run_policy.active_deadline = deadline).unwrap();
    world.settle();
    assert_eq!(terms(&world, job), ["debug/large"]);
    assert_eq!(world.state.admissions(job)[0].time_limit, Some(Millis::from_secs(30)));
}

/// Submits an array whose indexes run to their limit of one minute, and a job behind it.
fn behind_array(cores: u64, indexes: u32, parallelism: u32) -> (World, JobId, Option<Timestamp>) {
    let mut world = World::with_scheduler(&[cores]);
    let time_limit = Some(Millis::from_secs(60));
    let array = Some(ArrayPolicy { time_limit, backoff_limit: Some(0), max_failed: None });
    world.submit("sweep", &Shape { array, ..Shape::array(indexes, parallelism) });
    world.settle();
    advance(&mut world, 20);
    let job = world.submit("next", &Shape::ddp(0));
    world.settle();

    let connected = world.agents.keys().copied().collect();
    let outlook = Planner::default().outlook(&world.state, &connected, world.now);
    let estimate = outlook[&job].estimated_start;
    (world, job, estimate)
}

#[test]
fn the_estimate_behind_an_array_is_when_the_job_really_starts() {
    for (cores, indexes, parallelism) in [(1, 4, 4), (2, 11, 11), (2, 12, 2), (3, 14, 4)] {
        let (mut world, job, estimate) = behind_array(cores, indexes, parallelism);
        while world.phase(job) == Some(JobPhase::Queued) {
            advance(&mut world, 20);
        }
        assert_eq!(estimate, Some(world.now), "{indexes} indexes on {cores} cores");
    }
}

#[test]
fn the_estimate_counts_every_index_of_the_largest_array() {
    for parallelism in [2, 100_000] {
        let (world, _, estimate) = behind_array(2, 100_000, parallelism);
        assert_eq!(estimate, Some(world.now.plus(Millis::from_secs(50_000 * 60 - 20))));
    }
}
