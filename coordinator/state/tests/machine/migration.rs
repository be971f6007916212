//! The conversion of the records of earlier releases, beside a member of the previous one.

use std::sync::Arc;

use muster_model::curves::Point;
use muster_model::service::ServiceSpec;
use muster_model::{
    Grant, JobId, JobPhase, MODEL_SERVER_IMAGE, Metric, Millis, ObjectKey, RunPolicy, StepOutputs,
    Timestamp, TokenId, Uid,
};
use muster_state::{
    Body, Change, CreateToken, JobStatus, Level, Meta, Object, PutObject, Timer, TimerKey,
    TimerKind, Token, TokenPurpose,
};
use serde_json::{Value, json};

use crate::world::{Shape, VERSION, World, previous_version};

fn world() -> World {
    World::of_version(&[1], &previous_version())
}

/// Commits conversions until none is left, and returns the number of entries.
fn migrate(world: &mut World) -> usize {
    let mut alone = world.state.clone();
    alone.migrate();
    assert!(!alone.needs_migration());

    let mut entries = 0;
    while world.state.needs_migration() {
        world.command(Body::Migrate).into_result().unwrap();
        entries += 1;
    }
    entries
}

#[test]
fn a_state_without_old_records_is_left_alone() {
    assert!(!World::new().state.needs_migration());
    let mut world = World::with_nodes(&[1]);
    world.submit("job", &Shape::ddp(0));
    world.settle();
    assert!(!world.state.needs_migration());
}

#[test]
fn the_level_rises_to_that_of_the_previous_release_and_with_the_last_member_to_this_one() {
    let mut world = world();
    let meta = Meta { level: Level::default(), ..world.state.meta() };
    world.overwrite(vec![Change::Meta((), Some(Arc::new(meta)))]);

    assert_eq!(migrate(&mut world), 1);
    assert_eq!(world.state.meta().level, Level::PREVIOUS);
    world.announce(VERSION).unwrap();
    assert_eq!(world.state.meta().level, Level::CURRENT);
}

#[test]
fn a_running_job_keeps_its_deadline_and_a_waiting_one_gets_its_whole_time() {
    let mut world = world();
    let [running, waiting] = [("running", 20), ("waiting", 10)].map(|(name, seconds)| {
        let active_deadline = Some(Millis::from_secs(seconds));
        let run_policy = RunPolicy { active_deadline, ..RunPolicy::default() };
        let job = world.submit(name, &Shape { run_policy, ..Shape::ddp(0) });
        world.settle();
        job
    });
    let start = world.now;
    world.advance(Millis::from_secs(5));
    let mut changes = Vec::from([running, waiting].map(|job| {
        let status = JobStatus { run_time: None, ..world.state.status(job).unwrap().clone() };
        Change::Status(job, Some(Arc::new(status)))
    }));
    let timer = Timer { at: start.plus(Millis::from_secs(10)) };
    let key = TimerKey { job: waiting, kind: TimerKind::Deadline };
    changes.push(Change::Timer(key, Some(Arc::new(timer))));
    world.overwrite(changes);

    migrate(&mut world);
    for (job, seconds) in [(running, 15), (waiting, 10)] {
        world.settle();
        world.advance(Millis::from_secs(seconds - 1));
        assert_eq!(world.phase(job), Some(JobPhase::Running));
        world.advance(Millis::from_secs(1));
        world.settle();
        assert_eq!(world.phase(job), Some(JobPhase::Failed));
    }
}

#[test]
fn what_a_job_holds_without_a_ledger_counts_from_then_on() {
    let mut world = world();
    world.submit("job", &Shape::ddp(0));
    world.settle();
    world.advance(Millis::from_secs(60));
    let allocations = world.state.tables().allocations.iter();
    world.overwrite(allocations.map(|(id, _)| Change::Allocation(*id, None)).collect());

    migrate(&mut world);
    world.advance(Millis::from_secs(5));
    assert_eq!(crate::usage::total(&world.state, world.now).unwrap().cpu_millis, 5000);
}

#[test]
fn outputs_that_are_stored_as_metrics_move_to_their_table_also_in_the_archive() {
    let mut world = world();
    let mut create = world.new_job("step", &Shape::ddp(0));
    create.gang.metrics = Some(StepOutputs::request([("sum".into(), "/out/sum".into())].into()));
    let uid = create.uid.clone();
    let job = world.submit_job(create).unwrap();
    world.settle();
    let id = muster_model::ReplicaId { job, rank: muster_model::Rank(0) };
    world.end(id, muster_model::ExitStatus::Code(0));
    world.settle();
    world.command(Body::ArchiveJobs(vec![job])).into_result().unwrap();
    let metric = |name: &str, value: &str| Metric::new(name.into(), Timestamp(1), value.into());
    let metrics = vec![metric("sum", "3"), metric("/trouble", "too large")];
    world.overwrite(vec![Change::Metrics(uid, Some(Arc::new(metrics)))]);

    migrate(&mut world);
    let values = [("sum".to_owned(), "3".to_owned())].into();
    let outputs = StepOutputs { values, error: Some("too large".into()) };
    assert_eq!(world.state.step_outputs(world.state.job(job).unwrap()), outputs);
    assert!(world.state.tables().metrics.is_empty() && world.state.is_archived(job));
}

#[test]
fn users_who_are_only_tokens_become_people_in_several_entries() {
    let mut world = world();
    let service_account = "system:serviceaccount:a:b:uid:x".to_owned();
    let users = (0..150).map(|number| format!("user{number}"));
    for name in users.chain([service_account.clone()]) {
        let purpose = TokenPurpose::User { grants: vec![Grant::everything()] };
        let id = TokenId::of_user_token(&name);
        let create = CreateToken { id, hash: [7; 32], purpose, ttl: None };
        world.command(Body::CreateToken(create)).into_result().unwrap();
    }
    let token = |world: &World, name: &str| {
        world.state.tables().tokens.get(&TokenId::of_user_token(name)).unwrap().clone()
    };
    let before = token(&world, "user7");

    assert_eq!(migrate(&mut world), 2);
    let people = world.state.people();
    let (id, person) = people.named("user7").unwrap();
    assert_eq!(person.owner.0, "user7", "jobs and usage keep their owner");
    assert_eq!(people.iter().count(), 150);
    assert_eq!(token(&world, "user7").holder.map(|holder| holder.person), Some(id));
    assert_eq!(Token { holder: None, ..token(&world, "user7") }, before);
    assert_eq!(token(&world, &service_account).holder, None);
}

#[test]
fn the_curves_of_a_timeline_move_to_their_table() {
    let mut world = world();
    let job = world.submit("job", &Shape::ddp(0));
    let curves = json!({"loss": [[1, 0.1_f32.to_bits()], [2, 0.5_f32.to_bits()]]});
    let timeline = json!({
        "spans": [], "values": {}, "curves": curves, "earlier": 0, "inherited": 0, "saved": 0,
    });
    let timeline = Arc::new(serde_json::from_value(timeline).unwrap());
    world.overwrite(vec![Change::Timeline(job, Some(timeline))]);

    migrate(&mut world);
    let loss = world.state.curves(job).unwrap().get("loss").unwrap();
    assert_eq!(loss.points, [Point::new(1, 0.1), Point::new(2, 0.5)]);
}

fn add_replica(world: &mut World, name: &str, revision: &str, image: &str) -> JobId {
    let mut create = world.new_job(name, &Shape::ddp(0));
    create.manifest = json!({"metadata": {"ownerReferences": [{"uid": "service"}]}}).to_string();
    let pod = &mut create.gang.roles[0].pod;
    pod.containers[0].image = image.into();
    pod.service = Some(Box::new(ServiceSpec {
        set: revision.into(),
        template: String::new(),
        endpoints: Vec::new(),
        upstreams: Vec::new(),
        model_pins: Vec::new(),
    }));
    world.submit_job(create).unwrap()
}

#[test]
fn old_revisions_become_current_and_lose_only_their_built_in_servers() {
    let mut world = world();
    let resource = "inferenceservices.serving.kserve.io".into();
    let key = ObjectKey { resource, namespace: "default".into(), name: "iris".into() };
    let put = PutObject::new(key.clone(), Uid("service".into()), "{}".into());
    world.command(Body::PutObject(put)).into_result().unwrap();
    let status = |old: Value| {
        let revisions = json!({"old": old, "new": {"hasCurrentResults": true}});
        json!({"url": "a", "rollouts": {"predictor": {"count": 2, "revisions": revisions}}})
    };
    let stored = |world: &World| world.state.tables().objects.get(&key).unwrap().clone();
    let object =
        Object { status: Some(status(json!({"initial": 1})).to_string()), ..stored(&world) };
    world.overwrite(vec![Change::Object(key.clone(), Some(Arc::new(object)))]);
    let jobs = [
        add_replica(&mut world, "a", "old", MODEL_SERVER_IMAGE),
        add_replica(&mut world, "b", "old", "busybox"),
        add_replica(&mut world, "c", "new", MODEL_SERVER_IMAGE),
    ];

    migrate(&mut world);
    let migrated: Value = serde_json::from_str(&stored(&world).status.unwrap()).unwrap();
    assert_eq!(migrated, status(json!({"initial": 1, "hasCurrentResults": true})));
    assert_eq!(jobs.map(|job| world.state.job(job).is_some()), [false, true, true]);
}
