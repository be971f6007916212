//! References from gangs to ConfigMaps, Secrets and PersistentVolumeClaims.

use muster_model::{
    ContainerSpec, Content, Datum, Demand, EnvFrom, EnvSource, EnvVar, ExitStatus, GangSpec, JobId,
    JobPhase, MissingRef, Namespace, NodeId, Rank, ReplicaId, RoleIndex, RunPolicy, SourceKind,
    SourceRef, Uid, Volume, VolumeSource, Wait,
};
use muster_state::{Accepted, Body, DeleteObject, Effect, Order, PutObject, Reply};

use crate::world::{Shape, World};

fn source(kind: SourceKind, name: &str) -> SourceRef {
    SourceRef { kind, name: name.into() }
}

fn put(world: &mut World, source: &SourceRef, json: &str) {
    let key = source.key(&Namespace::default_namespace());
    let based_on = world.state.tables().objects.version(&key);
    let put = PutObject {
        based_on,
        ..PutObject::new(key, Uid(format!("uid of {}", source.name)), json.into())
    };
    assert_eq!(world.command(Body::PutObject(put)), Reply::Accepted(Accepted::Done));
}

fn remove(world: &mut World, source: &SourceRef) {
    let key = source.key(&Namespace::default_namespace());
    let delete = DeleteObject { key, uid: None, unchanged_since: None, released: false };
    assert_eq!(world.command(Body::DeleteObject(delete)), Reply::Accepted(Accepted::Done));
}

/// A master that reads a key of a Secret, and workers that read it, a whole ConfigMap, and a claim.
fn submit(world: &mut World) -> JobId {
    let mut job = world.new_job("reads", &Shape::ddp(2));
    let token = EnvVar {
        name: "TOKEN".into(),
        source: EnvSource::Key {
            source: source(SourceKind::Secret, "token"),
            key: "hf".into(),
            optional: false,
        },
    };

    for role in &mut job.gang.roles {
        let container: &mut ContainerSpec = &mut role.pod.containers[0];
        container.env.push(token.clone());
    }

    let workers = &mut job.gang.roles[1].pod;
    workers.containers[0].env_from.push(EnvFrom {
        source: source(SourceKind::ConfigMap, "settings"),
        prefix: String::new(),
        optional: true,
    });

    workers.volumes.push(Volume {
        name: "data".into(),
        source: VolumeSource::Claim { name: "data".into(), read_only: false, of_job: false },
    });
    world.submit_job(job).unwrap()
}

fn missing_refs(world: &World) -> Vec<MissingRef> {
    let mut jobs = world.state.tables().jobs.iter().map(|(id, _)| *id);
    let job = jobs.find(|job| world.state.is_pending(*job)).expect("a job waits");
    match world.state.job_view(job).expect("it waits").demand {
        Demand::Blocked(Wait::MissingRefs { missing_refs }) => missing_refs,
        _ => Vec::new(),
    }
}

/// Returns the object data in each rank's order to prepare.
fn launch_contents(world: &World, job: JobId) -> Vec<Vec<Content>> {
    let order = |rank| world.state.order(ReplicaId { job, rank: Rank(rank) });
    let per_rank = (0..3).map(|rank| match order(rank).expect("the rank is there").1.order {
        Order::Prepare(spec) => spec.contents,
        other => panic!("{other:?}"),
    });
    per_rank.collect()
}

#[test]
fn a_gang_waits_for_what_its_pods_refer_to_and_all_ranks_read_the_same() {
    let mut world = World::with_nodes(&[4]);
    crate::claims::list(&mut world, NodeId(0), None);
    let job = submit(&mut world);
    let secret = source(SourceKind::Secret, "token");
    let settings = source(SourceKind::ConfigMap, "settings");
    let claim = source(SourceKind::PersistentVolumeClaim, "data");
    let namespace = Namespace::default_namespace();
    let missing = |source: &SourceRef| MissingRef::Object {
        namespace: namespace.clone(),
        source: source.clone(),
    };
    assert_eq!(missing_refs(&world), [missing(&secret), missing(&claim)]);
    put(&mut world, &claim, "{}");
    put(&mut world, &secret, r#"{"data": {"other": "eA=="}}"#);
    assert!(world.effects.contains(&Effect::Plan), "the planner looks again");
    let no_key =
        MissingRef::Key { namespace: namespace.clone(), source: secret.clone(), key: "hf".into() };
    assert_eq!(missing_refs(&world), [no_key]);
    put(&mut world, &secret, r#"{"data": {"other": "eA==", "hf": "b25l"}}"#);
    assert_eq!(missing_refs(&world), []);
    put(&mut world, &settings, "{");
    assert!(matches!(missing_refs(&world)[..], [MissingRef::Malformed(_)]), "though optional");
    remove(&mut world, &settings);

    // A change while the ranks prepare applies to the next generation.
    world.plan();
    put(&mut world, &secret, r#"{"data": {"hf": "dHdv"}}"#);
    put(&mut world, &settings, r#"{"data": {"a": "1"}, "binaryData": {"b": "AA=="}}"#);
    let first = [("hf".to_owned(), Datum::Base64("b25l".into()))];
    let first = Content { source: secret.clone(), entries: first.into() };
    assert_eq!(launch_contents(&world, job), vec![vec![first]; 3]);
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    assert_eq!(world.state.tables().contents.iter().count(), 0, "the agents have it");

    world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Signal(9));
    while world.state.gang(job).expect("the job is there").generation.0 == 1 {
        assert!(world.obey(NodeId(0), |_| None) || world.obey(NodeId(1), |_| None));
    }
    let second = launch_contents(&world, job);
    assert_eq!(second[0].len(), 1, "the master does not refer to the ConfigMap");
    assert_eq!(second[1].len(), 2);
    assert_eq!(second[1], second[2]);
    assert_eq!(second[1][0].entries["b"], Datum::Base64("AA==".into()));
    assert_eq!(second[1][1].entries["hf"], Datum::Base64("dHdv".into()));
    assert_eq!(world.state.job(job).expect("the job is there").gang.role(RoleIndex(1)).replicas, 2);

    // A restart waits for the missing object, and releases the placement meanwhile.
    world.settle();
    remove(&mut world, &secret);
    world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Signal(9));
    world.settle();
    world.advance(muster_model::Millis::from_secs(600));
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Queued));
    assert_eq!(missing_refs(&world), [missing(&secret)]);
    assert_eq!(world.state.replicas_of(job).count(), 0);
    put(&mut world, &secret, r#"{"data": {"hf": "dHdv"}}"#);
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Running));
}

#[test]
fn objects_that_are_too_large_together_are_refused_with_their_size() {
    let mut world = World::with_nodes(&[4]);
    submit(&mut world);
    put(&mut world, &source(SourceKind::PersistentVolumeClaim, "data"), "{}");
    put(&mut world, &source(SourceKind::Secret, "token"), r#"{"data": {"hf": "b25l"}}"#);
    let large = format!(r#"{{"data": {{"a": "{}"}}}}"#, "x".repeat(5 << 20));
    put(&mut world, &source(SourceKind::ConfigMap, "settings"), &large);
    assert!(matches!(missing_refs(&world)[..], [MissingRef::TooLarge { limit: 4_194_304, .. }]));
}

#[test]
fn the_scheduler_notices_when_a_missing_object_appears() {
    let mut world = World::with_scheduler(&[1]);
    let settings = source(SourceKind::ConfigMap, "settings");
    let run_policy = RunPolicy { suspend: true, ..RunPolicy::default() };
    let job = world.submit("job", &Shape { run_policy, ..Shape::ddp(0) });
    let refer_and_resume = |gang: &mut GangSpec| {
        let from = EnvFrom { source: settings.clone(), prefix: String::new(), optional: false };
        gang.roles[0].pod.containers[0].env_from.push(from);
        gang.run_policy.suspend = false;
    };
    world.change("job", refer_and_resume).unwrap();
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Queued));
    put(&mut world, &settings, "{}");
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Running));
}
