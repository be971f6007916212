//! Objects whose stored status or manifest does not parse, as after a downgrade.

use muster_controllers::{
    Controller, Experiments, InferenceGraphs, InferenceServices, Manager, Notebooks, Recurring,
    Runs, Trials, UnreadableService, model_uses, run_progress,
};
use muster_kinds::experiments::{EXPERIMENTS, TRIALS};
use muster_kinds::notebooks::{DEFAULT_IMAGE, NOTEBOOKS};
use muster_kinds::pipelines::{RECURRING, RUNS};
use muster_kinds::serving::{GRAPHS, SERVICES};
use muster_model::annotations::{FOLDER, MOUNTS};
use muster_model::{ObjectKey, Severity, Uid};
use muster_state::{Body, PutObject, Reconcile, Step};
use serde_json::{Value, json};

use crate::experiments::admitted_spec;
use crate::member::{Member, key};
use crate::runs::two_steps;

/// A status that no resource's type accepts.
const FROM_THE_FUTURE: &str = r#"{"conditions":7,"state":7,"runs":"many"}"#;

fn controllers() -> Vec<Box<dyn Controller>> {
    vec![
        Box::new(Experiments::default()),
        Box::new(Trials),
        Box::new(Runs::new("/artifacts".into())),
        Box::new(Recurring::default()),
        Box::new(InferenceServices),
        Box::new(InferenceGraphs),
        Box::new(Notebooks::default()),
    ]
}

fn start(object: &ObjectKey, spec: &Value) -> Member {
    let mut member = Member::new(controllers());
    member.apply(object, spec);
    member.settle();
    member
}

fn store(member: &mut Member, object: &ObjectKey, status: &str, phase: Option<&str>) {
    let objects = &member.state.tables().objects;
    let stored = objects.get(object).unwrap();
    let phase = phase.unwrap_or(&stored.phase).to_owned();
    let reconcile = Reconcile {
        object: object.clone(),
        uid: stored.uid.clone(),
        based_on: objects.version(object).unwrap(),
        step: Step { status: Some(status.into()), phase, ..Step::default() },
    };
    member.command(Body::Reconcile(Box::new(reconcile))).into_result().unwrap();
}

/// Asserts that the controllers, and those of a later leader, only warn once about `unreadable` in
/// an event of `object`.
fn assert_only_reported(member: &mut Member, object: &ObjectKey, unreadable: &ObjectKey) {
    let before = member.state.clone();
    let commands = member.commands;
    member.settle();
    member.clock_offset += 600_000;
    member.manager = Manager::new(controllers());
    member.settle();

    let old = before.tables();
    let new = member.state.tables();
    assert_eq!(member.commands, commands + 1, "{object}");
    assert_eq!(new.objects.changed_since(&old.objects).count(), 0, "{object}");
    assert_eq!(new.jobs.changed_since(&old.jobs).count(), 0, "{object}");
    assert_eq!(new.statuses.changed_since(&old.statuses).count(), 0, "{object}");
    assert_eq!(member.state.routing(object), before.routing(object));
    assert_eq!(member.manager.wakes_at(), None, "{object}");

    let mut events = new.object_events.iter();
    let ((about, _), event) =
        events.find(|(_, event)| event.reason.0 == "UnreadableStatus").unwrap();
    assert_eq!((about, event.severity, event.count), (object, Severity::Warning, 1));
    assert!(event.message.contains(&format!("{unreadable} cannot be read")), "{event:?}");
}

#[test]
fn controllers_report_an_unreadable_status_and_change_nothing() {
    let mut recurring = two_steps();
    recurring["intervalSeconds"] = 60.into();
    let containers =
        json!({"containers": [{"name": "main", "image": DEFAULT_IMAGE, "command": ["serve"]}]});
    for (object, spec) in [
        (key(EXPERIMENTS, "default", "a"), admitted_spec()),
        (key(RUNS, "default", "a"), two_steps()),
        (key(RECURRING, "default", "a"), recurring),
        (key(SERVICES, "default", "a"), json!({"predictor": containers})),
        (key(GRAPHS, "default", "a"), json!({"nodes": {}})),
        (key(NOTEBOOKS, "default", "a"), json!({"template": {"spec": containers}})),
    ] {
        for status in [FROM_THE_FUTURE, "{"] {
            let mut member = start(&object, &spec);
            store(&mut member, &object, status, None);
            assert_only_reported(&mut member, &object, &object);
        }
    }
}

#[test]
fn an_experiment_waits_for_the_unreadable_result_of_a_trial() {
    let object = key(EXPERIMENTS, "default", "a");
    let mut member = start(&object, &admitted_spec());
    let trial = member.state.objects_of(TRIALS).next().unwrap().0.clone();
    let readable = member.status(&trial).unwrap().to_owned();
    let started = member.state.objects_of(TRIALS).count();
    store(&mut member, &trial, FROM_THE_FUTURE, Some("Succeeded"));
    assert_only_reported(&mut member, &object, &trial);

    store(&mut member, &trial, &readable, None);
    member.settle();
    assert_eq!(member.state.objects_of(TRIALS).count(), started + 1);
}

#[test]
fn a_trial_with_an_unreadable_status_keeps_its_job() {
    let mut member = start(&key(EXPERIMENTS, "default", "a"), &admitted_spec());
    // The experiment delays writing its counts.
    member.clock_offset += 1000;
    member.settle();

    let trial = member.state.objects_of(TRIALS).next().unwrap().0.clone();
    store(&mut member, &trial, FROM_THE_FUTURE, None);
    assert_only_reported(&mut member, &trial, &trial);
}

#[test]
fn the_progress_of_a_run_with_an_unreadable_status_is_an_error() {
    let run = key(RUNS, "default", "a");
    let mut member = start(&run, &two_steps());
    store(&mut member, &run, r#"{"state":"PAUSED"}"#, None);

    let error = run_progress(&member.state, &run).err().unwrap().to_string();
    assert!(error.contains("cannot be read: unknown variant `PAUSED`"), "{error}");
}

/// Returns a member with an object whose manifest ends too early.
fn with_torn(resource: &str, json: String) -> Member {
    let mut member = Member::new(Vec::new());
    let put = PutObject::new(key(resource, "default", "torn"), Uid("torn".into()), json);
    member.command(Body::PutObject(put)).into_result().unwrap();
    member
}

#[test]
fn an_unreadable_experiment_keeps_its_folder_and_may_use_any_data_set() {
    let folder = format!("sha256:{}", "a".repeat(64));
    let member = with_torn(EXPERIMENTS, format!(r#"{{"{FOLDER}":"{folder}","{MOUNTS}":"#));
    assert_eq!(Experiments::folders(&member.state).collect::<Vec<_>>(), [folder]);
    assert!(muster_controllers::data_sets::uses(&member.state, "default").is_err());
}

#[test]
fn a_service_with_an_unreadable_manifest_may_use_any_model() {
    let json = r#"{"spec": {"predictor": {"model": {"storageUri": "model://iris/1"#;
    let member = with_torn(SERVICES, json.into());
    let uses = model_uses(&member.state, "default");
    assert!(matches!(uses, Err(UnreadableService::Manifest { .. })), "{uses:?}");
}

#[test]
fn controllers_report_an_unreadable_spec_and_change_nothing() {
    for resource in [EXPERIMENTS, TRIALS, RUNS, RECURRING] {
        let object = key(resource, "default", "a");
        let mut member = Member::new(controllers());
        member.apply(&object, &json!("from the future"));
        assert_only_reported(&mut member, &object, &object);
    }
}

#[test]
fn a_run_with_an_unreadable_spec_is_not_taken_for_a_deleted_one() {
    let run = key(RUNS, "default", "a");
    let member = start(&run, &json!({"retries": "many"}));

    let error = run_progress(&member.state, &run).err().unwrap().to_string();
    assert!(error.starts_with(&format!("the manifest of {run} cannot be read")), "{error}");
}

#[test]
fn an_experiment_waits_while_the_configuration_of_its_service_is_unreadable() {
    let spec = admitted_spec();
    let text =
        format!("runtime: [{{algorithmName: {}, endpoint", spec["algorithm"]["algorithmName"]);
    let config = key("configmaps", "kubeflow", "katib-config");
    let put = PutObject::new(
        config.clone(),
        Uid("config".into()),
        json!({"data": {"katib-config.yaml": text}}).to_string(),
    );
    let mut member = Member::new(controllers());
    member.command(Body::PutObject(put)).into_result().unwrap();

    let experiment = key(EXPERIMENTS, "default", "a");
    member.apply(&experiment, &spec);
    member.settle();
    assert_eq!(member.state.objects_of(TRIALS).count(), 0);
    assert!(member.status(&experiment).unwrap().contains("is not valid YAML"));

    member.delete(&config);
    member.clock_offset += 600_000;
    member.settle();
    assert!(member.state.objects_of(TRIALS).count() > 0);
}
