//! Objects that own jobs, finalizers of jobs, and records that older members cannot read.

use muster_model::{JobPhase, ObjectKey, Reason, Severity, Uid, UserName};
use muster_state::{
    Accepted, Apply, Body, Collect, CreateJob, Index, Notice, Owned, PutObject, PutOwned,
    Reconcile, Reply, Step, UpdateJob,
};

use crate::world::{Shape, World, key};

const OWNED_MANIFEST: &str = r#"{"metadata": {"ownerReferences": [{"uid": "owner"}]}}"#;

fn object(name: &str) -> ObjectKey {
    let resource = "series.muster.dev".into();
    let namespace = "default".into();
    ObjectKey { resource, namespace, name: name.into() }
}

/// A world whose members read everything, with an object that can own jobs.
fn world() -> World {
    let mut world = World::with_nodes(&[4]);
    let put = PutObject::new(object("a"), Uid("owner".into()), "{}".into());
    world.command(Body::PutObject(put)).into_result().unwrap();
    world
}

fn job(world: &World, name: &str, manifest: &str) -> CreateJob {
    let job = world.new_job(name, &Shape::ddp(0));
    CreateJob { manifest: manifest.into(), uid: Uid(format!("uid of {name}")), ..job }
}

fn step(world: &World, step: Step) -> Body {
    let based_on = world.state.tables().objects.version(&object("a")).unwrap_or_default();
    let object = object("a");
    let uid = Uid("owner".into());
    Body::Reconcile(Box::new(Reconcile { object, uid, based_on, step }))
}

#[test]
fn a_step_is_taken_whole_and_once() {
    let mut world = world();
    let create = vec![job(&world, "one", OWNED_MANIFEST), job(&world, "two", OWNED_MANIFEST)];
    let notice =
        Notice { severity: Severity::Normal, reason: "Started".into(), message: "two jobs".into() };
    let both = Step { create, status: Some("1".into()), events: vec![notice], ..Step::default() };
    let body = step(&world, both);
    assert_eq!(world.command(body.clone()), Reply::Accepted(Accepted::Done));

    let owned = world.state.owned_index(&Uid("owner".into())).unwrap();
    assert_eq!(owned.count(JobPhase::Queued), 2);
    assert_eq!(world.state.tables().object_events.len(), 1);

    // Another leader's step, based on the same state, is refused.
    assert!(matches!(world.command(body), Reply::Rejected(Reason::StalePlan { .. })));
    // One of the two jobs exists already, so the whole step is refused.
    let create = vec![job(&world, "three", OWNED_MANIFEST), job(&world, "one", OWNED_MANIFEST)];
    let body = step(&world, Step { create, status: Some("2".into()), ..Step::default() });
    assert!(matches!(world.command(body), Reply::Rejected(Reason::AlreadyExists { .. })));
    assert!(world.state.job_id(&key("three")).is_none());
    assert_eq!(
        world.state.tables().objects.get(&object("a")).unwrap().status.as_deref(),
        Some("1")
    );

    world.settle();
    let owned = world.state.owned_index(&Uid("owner".into())).unwrap();
    assert_eq!((owned.count(JobPhase::Queued), owned.count(JobPhase::Running)), (0, 2));
    assert_eq!(owned.jobs(JobPhase::Running).count(), 2);

    // The object is deleted with its events. Its dependents are left to the garbage collector.
    let body = step(&world, Step { release: true, ..Step::default() });
    world.command(body).into_result().unwrap();
    assert!(world.state.tables().object_events.is_empty());
}

#[test]
fn objects_are_made_with_a_step_and_counted_by_the_phase_that_their_controller_gives_them() {
    let mut world = world();
    let part = |name: &str| PutOwned {
        object: PutObject::new(object(name), Uid(format!("uid of {name}")), OWNED_MANIFEST.into()),
        status: Some("new".into()),
    };

    let put = vec![part("b"), part("c")];
    let body = step(&world, Step { put, status: Some("1".into()), ..Step::default() });
    world.command(body).into_result().unwrap();
    let owned = |world: &World, phase| {
        let owned = world.state.owned_index(&Uid("owner".into())).unwrap();
        let found = owned.objects_since("series.muster.dev", phase, Index(0));
        let found: Vec<String> = found.map(|key| key.name.clone()).collect();
        assert_eq!(owned.count_objects("series.muster.dev", phase), found.len());
        found
    };
    assert_eq!(owned(&world, ""), ["b", "c"]);

    let done = Step { status: Some("2".into()), phase: "Done".into(), ..Step::default() };
    let based_on = world.state.tables().objects.version(&object("b")).unwrap();
    let reconcile =
        Reconcile { object: object("b"), uid: Uid("uid of b".into()), based_on, step: done };
    world.command(Body::Reconcile(Box::new(reconcile))).into_result().unwrap();
    assert_eq!((owned(&world, ""), owned(&world, "Done")), (vec!["c".into()], vec!["b".into()]));

    let applied = world.state.applied();
    let owned_index = world.state.owned_index(&Uid("owner".into())).unwrap();
    assert_eq!(owned_index.objects_since("series.muster.dev", "Done", applied).count(), 0);

    // One of the objects exists already, so the whole step is refused.
    let put = vec![part("d"), part("c")];
    let body = step(&world, Step { put, ..Step::default() });
    assert!(matches!(world.command(body), Reply::Rejected(Reason::ObjectExists { .. })));
    assert!(world.state.tables().objects.get(&object("d")).is_none());
}

#[test]
fn what_has_another_owner_again_is_not_collected() {
    let mut world = World::with_nodes(&[4]);
    let create = Apply::Create(Box::new(job(&world, "one", OWNED_MANIFEST)));
    world.command(Body::Apply(vec![create])).into_result().unwrap();
    let thing = Owned::Job(world.state.job_id(&key("one")).unwrap());
    let collect = |owners: &[&str]| {
        let owners = owners.iter().map(|uid| Uid((*uid).into())).collect();
        Body::Collect(Collect { orphans: vec![(thing.clone(), owners)] })
    };
    world.command(collect(&["another"])).into_result().unwrap();
    assert!(world.state.job_id(&key("one")).is_some(), "its owners have changed");
    world.command(collect(&["owner"])).into_result().unwrap();
    assert!(world.state.job_id(&key("one")).is_none());
}

#[test]
fn a_job_that_a_finalizer_holds_stays_without_its_gang_until_that_lets_go() {
    let mut world = world();
    let create = Apply::Create(Box::new(CreateJob { held: true, ..job(&world, "one", "{}") }));
    world.command(Body::Apply(vec![create])).into_result().unwrap();
    world.settle();
    world.delete("one").unwrap();
    world.settle();
    let id = world.state.job_id(&key("one")).expect("it is held");
    assert!(world.state.job(id).unwrap().deleting.is_some());
    assert_eq!(world.state.replicas_of(id).count(), 0, "its gang is gone");
    let update = |world: &World, spec_changed| {
        let job = world.state.job(id).unwrap();
        Body::Apply(vec![Apply::Update(Box::new(UpdateJob {
            spec_changed,
            ..UpdateJob::new(
                job.key.clone(),
                world.state.tables().jobs.version(&id).unwrap(),
                "{}".into(),
                job.gang.clone(),
            )
        }))])
    };
    let refused = world.command(update(&world, true));
    assert!(matches!(refused, Reply::Rejected(Reason::BeingDeleted { .. })));
    world.command(update(&world, false)).into_result().unwrap();
    assert!(world.state.job_id(&key("one")).is_none());
}

#[test]
fn what_a_controller_creates_belongs_to_the_user_who_owns_its_object() {
    let mut world = world();
    let user = |name: &str| Some(UserName(name.into()));
    let put = |name: &str, based_on, owner| PutObject {
        based_on,
        owner,
        ..PutObject::new(object(name), Uid(format!("uid of {name}")), OWNED_MANIFEST.into())
    };
    let version = world.state.tables().objects.version(&object("a"));
    let takeover = PutObject { json: "{}".into(), ..put("a", version, user("alice")) };
    world.command(Body::PutObject(takeover)).into_result().unwrap();
    // A replica of an earlier revision keeps running as the author of that revision.
    let replica = CreateJob { owner: user("bob"), ..job(&world, "replica", OWNED_MANIFEST) };
    let create = vec![CreateJob { owner: None, ..job(&world, "trial", OWNED_MANIFEST) }, replica];
    let put = vec![PutOwned { object: put("b", None, user("bob")), status: None }];
    let body = step(&world, Step { create, put, ..Step::default() });
    world.command(body).into_result().unwrap();
    let tables = world.state.tables();
    let owners: Vec<_> = tables.jobs.iter().map(|(_, job)| job.owner.clone()).collect();
    assert_eq!(owners, [user("alice"), user("bob")]);
    assert_eq!(tables.objects.get(&object("b")).unwrap().owner, user("alice"));
}
