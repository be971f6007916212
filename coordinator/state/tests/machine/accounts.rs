//! The accounts that jobs run as, and the requirement of isolation.

use muster_model::{
    GangPhase, ISOLATION_LABEL, Identity, JobAccount, JobId, NAMESPACE_IDS, Namespace, ObjectKey,
    Rank, Reason, ReplicaId, RunAs, Uid, UserName,
};
use muster_state::{Accepted, Body, DeleteObject, Order, PutObject};
use serde_json::{Value, json};

use crate::world::{Shape, World};

const MAPPINGS: &str = "unixaccounts.muster.dev";
const POLICIES: &str = "isolationpolicies.muster.dev";

fn key(resource: &str, name: &str) -> ObjectKey {
    ObjectKey { resource: resource.into(), namespace: String::new(), name: name.into() }
}

fn put(world: &mut World, key: ObjectKey, manifest: &Value) -> Result<Accepted, Reason> {
    let put = PutObject {
        based_on: world.state.tables().objects.version(&key),
        ..PutObject::new(key.clone(), Uid(format!("uid of {key}")), manifest.to_string())
    };
    world.command(Body::PutObject(put)).into_result()
}

fn remove(world: &mut World, key: ObjectKey) {
    let delete = DeleteObject { key, uid: None, unchanged_since: None, released: false };
    world.command(Body::DeleteObject(delete)).into_result().unwrap();
}

fn map_ada(world: &mut World) -> Result<Accepted, Reason> {
    put(world, key(MAPPINGS, "ada"), &json!({"spec": {"account": "ada1", "uid": 1001}}))
}

/// Submits and places a job of the user ada.
fn submit(world: &mut World, namespace: &str, name: &str) -> JobId {
    let mut job = world.new_job(name, &Shape::ddp(1));
    job.key.namespace = Namespace::new(namespace).unwrap();
    job.owner = Some(UserName("ada".into()));
    let id = world.submit_job(job).unwrap();
    world.plan();
    id
}

fn account(world: &World, job: JobId) -> Option<JobAccount> {
    let (_, order) = world.state.order(ReplicaId { job, rank: Rank(0) }).expect("it is placed");
    let Order::Prepare(launch) = order.order else { panic!("{order:?}") };
    launch.account
}

#[test]
fn no_two_namespaces_ever_have_the_same_id() {
    let mut world = World::with_scheduler(&[64]);
    let id = |world: &mut World, namespace, name| {
        let job = submit(world, namespace, name);
        account(world, job).unwrap().namespace_id - NAMESPACE_IDS.start
    };
    assert_eq!([id(&mut world, "a", "j1"), id(&mut world, "b", "j2")], [0, 1]);
    assert_eq!(id(&mut world, "a", "j3"), 0);

    put(&mut world, key("namespaces", "b"), &json!({})).unwrap();
    remove(&mut world, key("namespaces", "b"));
    assert_eq!(id(&mut world, "b", "j4"), 2);
}

/// Restores a backup that is `age_minutes` old, at some minutes into 2027.
fn restored_world(minutes: u64, age_minutes: u64) -> World {
    let mut world = World::with_scheduler(&[64]);
    world.now = muster_model::Timestamp(1_798_761_600_000 + minutes * 60_000);
    let taken = muster_model::Timestamp(world.now.0 - age_minutes * 60_000);
    let restore = muster_state::Restore { taken, after_epoch: 0 };
    world.command(Body::Restore(restore)).into_result().unwrap();
    world
}

fn new_ids(world: &mut World) -> [u32; 3] {
    ["a", "b", "c"].map(|name| {
        let job = submit(world, name, name);
        account(world, job).unwrap().namespace_id
    })
}

#[test]
fn a_restore_reuses_no_id_of_the_old_cluster_or_of_an_earlier_restore() {
    let original = World::with_scheduler(&[64]);
    let same_backup = restored_world(10, 40);
    let equally_old_backup = restored_world(20, 30);
    let worlds = [original, restored_world(0, 30), same_backup, equally_old_backup];

    let ids: Vec<u32> = worlds.into_iter().flat_map(|mut world| new_ids(&mut world)).collect();
    assert!(ids.is_sorted_by(|earlier, later| earlier < later), "{ids:?}");
}

#[test]
fn a_restore_with_a_wrong_clock_skips_the_ids_that_nodes_report() {
    let [.., highest] = new_ids(&mut restored_world(1_000_000, 0));

    let mut world = restored_world(0, 0);
    for reported in [highest, NAMESPACE_IDS.start, NAMESPACE_IDS.end - 1, 0, u32::MAX] {
        world.command(Body::SkipAccounts(reported)).into_result().unwrap();
    }
    let [next, ..] = new_ids(&mut world);
    assert!(next > highest && next <= highest + 10_000, "{next} {highest}");
}

#[test]
fn a_restore_whose_clock_is_far_ahead_leaves_ids() {
    let [first, ..] = new_ids(&mut restored_world(u64::from(u32::MAX), 0));
    assert!(NAMESPACE_IDS.end - first > 900_000, "{first}");
}

#[test]
fn a_job_never_changes_to_another_kind_of_account() {
    let mut world = World::with_scheduler(&[64]);
    let earlier = submit(&mut world, "a", "earlier");
    map_ada(&mut world).unwrap();
    let later = submit(&mut world, "a", "later");
    let user = UserName("ada".into());
    let mapped = Identity::User { user: user.clone(), account: "ada1".into(), uid: 1001 };
    assert_eq!(account(&world, earlier).unwrap().identity, Identity::Namespace);
    assert_eq!(account(&world, later).unwrap().identity, mapped);

    remove(&mut world, key(MAPPINGS, "ada"));
    assert_eq!(account(&world, later).unwrap().identity, Identity::Unmapped { user });
}

#[test]
fn only_the_namespace_with_the_annotation_may_use_other_accounts() {
    let mut world = World::with_scheduler(&[64]);
    for (namespace, value, expected) in [
        ("a", "root", RunAs::Root),
        ("b", "manifest-user", RunAs::ManifestUser),
        ("c", "rooot", RunAs::OwnAccount),
    ] {
        let manifest = json!({"metadata": {"annotations": {"muster.dev/run-as": value}}});
        put(&mut world, key("namespaces", namespace), &manifest).unwrap();
        let job = submit(&mut world, namespace, namespace);
        assert_eq!(account(&world, job).unwrap().run_as, expected, "{value}");
    }
}

#[test]
fn a_job_that_needs_isolation_waits_for_a_node_that_has_it() {
    let mut world = World::with_scheduler(&[64]);
    put(&mut world, key(POLICIES, "cluster"), &json!({"spec": {"namespaces": ["a"]}})).unwrap();
    let strict = submit(&mut world, "a", "strict");
    let other = submit(&mut world, "b", "other");
    assert_eq!(world.gang_phase(strict), GangPhase::Waiting);
    assert!(!account(&world, other).unwrap().requires_isolation);

    let node = *world.state.tables().nodes.iter().next().unwrap().0;
    world.label(node, &[&format!("{ISOLATION_LABEL}=true")]).unwrap();
    world.plan();
    assert!(account(&world, strict).unwrap().requires_isolation);
}

#[test]
fn an_unreadable_policy_requires_isolation_and_an_empty_one_does_not() {
    for (manifest, waits) in [(json!({"spec": {"namespaces": 7}}), true), (json!({}), false)] {
        let mut world = World::with_scheduler(&[64]);
        put(&mut world, key(POLICIES, "cluster"), &manifest).unwrap();
        let job = submit(&mut world, "a", "one");
        assert_eq!(world.gang_phase(job) == GangPhase::Waiting, waits);
    }
}
