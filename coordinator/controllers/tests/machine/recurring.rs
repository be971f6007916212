//! Recurring runs: schedules, catching up, concurrency and pipeline versions.

use muster_controllers::{Controller, Manager, Recurring, Runs};
use muster_kinds::pipelines::{RECURRING, RUNS, RecurringStatus, RunSpec, VERSIONS};
use muster_kinds::{ResourceStatus, timestamp};
use muster_model::{ObjectKey, Timestamp};
use serde_json::{Value, json};

use crate::member::{Member, key};
use crate::node::Node;
use crate::runs::{echo, two_steps};

fn controllers() -> Vec<Box<dyn Controller>> {
    vec![Box::new(Recurring::default()), Box::new(Runs::new("/artifacts".into()))]
}

fn recurring_key() -> ObjectKey {
    key(RECURRING, "default", "often")
}

/// Returns the spec of a run every minute, with `fields` added.
fn every_minute(fields: &Value) -> Value {
    let mut spec = two_steps();
    spec["intervalSeconds"] = 60.into();
    spec["maxConcurrency"] = 10.into();
    for (name, value) in fields.as_object().expect("an object") {
        spec[name] = value.clone();
    }
    spec
}

/// Returns a cluster with a recurring run that was created in second 0.
fn start(fields: &Value) -> Member {
    let mut member = Member::new(controllers());
    member.apply(&recurring_key(), &every_minute(fields));
    member.settle();
    member
}

fn advance_to(member: &mut Member, second: u64) {
    member.clock_offset = second * 1000;
    member.settle();
}

/// Returns the specs of the runs, ordered by their scheduled time.
fn runs(member: &Member) -> Vec<RunSpec> {
    let mut runs: Vec<RunSpec> =
        member.state.objects_of(RUNS).map(|(key, run)| run.spec(key).expect("a run")).collect();
    runs.sort_by(|a, b| a.scheduled_time.cmp(&b.scheduled_time));
    runs
}

fn scheduled_seconds(member: &Member) -> Vec<u64> {
    runs(member)
        .iter()
        .map(|run| timestamp(&run.scheduled_time).expect("a time").0 / 1000)
        .collect()
}

fn status(member: &Member) -> RecurringStatus {
    RecurringStatus::read("often", member.status(&recurring_key())).unwrap()
}

#[test]
fn only_the_newest_of_the_runs_that_have_ended_are_kept() {
    let mut member = start(&json!({"historyLimit": 2}));
    member.has_last_copies = true;
    let mut node = Node::register(&mut member);
    for minute in 1..=4 {
        advance_to(&mut member, minute * 60);
        node.finish(&mut member, echo);
    }
    assert_eq!(scheduled_seconds(&member), [60, 120, 180, 240]);

    member.has_last_copies = false;
    member.settle();
    assert_eq!(scheduled_seconds(&member), [180, 240]);
}

#[test]
fn a_run_starts_at_its_time_with_macros_expanded() {
    let mut member =
        start(&json!({"parameters": {"word": "[[Index]] at [[ScheduledTime.15:04]]"}}));
    assert_eq!(member.manager.wakes_at(), Some(Timestamp(60_000)));
    advance_to(&mut member, 59);
    assert!(runs(&member).is_empty());
    advance_to(&mut member, 60);
    let [run] = &runs(&member)[..] else { panic!("exactly one run is due") };
    assert_eq!(run.parameters["word"], "1 at 00:01");
    assert_eq!((&*run.display_name, &*run.recurring_run), ("often 1970-01-01 00-01-00", "often"));
    assert_eq!(member.manager.wakes_at(), Some(Timestamp(120_000)));
}

#[test]
fn missed_times_are_caught_up_as_the_spec_says() {
    for (fields, expected) in [
        (json!({}), &[60, 120, 180, 240][..]),
        (json!({"noCatchup": true}), &[240]),
        (json!({"cron": "30 */2 * * * *"}), &[30, 150]),
        (json!({"startTime": "1970-01-01T00:02:05Z"}), &[185, 245]),
        (json!({"endTime": "1970-01-01T00:02:00Z"}), &[60, 120]),
        (json!({"endTime": "1970-01-01T00:02:30Z", "noCatchup": true}), &[120]),
        (json!({"disabled": true}), &[]),
    ] {
        let mut member = start(&fields);
        advance_to(&mut member, 250);
        assert_eq!(scheduled_seconds(&member), expected, "{fields}");
        // A new leader repeats none of them.
        member.manager = Manager::new(controllers());
        member.settle();
        assert_eq!(scheduled_seconds(&member), expected, "{fields}");
        assert_eq!(status(&member).runs, expected.len() as u64, "{fields}");
    }
}

#[test]
fn runs_beyond_the_concurrency_limit_wait_for_earlier_ones() {
    let mut member = start(&json!({"maxConcurrency": 2}));
    let mut node = Node::register(&mut member);
    advance_to(&mut member, 250);
    assert_eq!(scheduled_seconds(&member), [60, 120]);
    node.finish(&mut member, echo);
    assert_eq!(scheduled_seconds(&member), [60, 120, 180, 240]);
}

#[test]
fn a_missing_pipeline_version_is_reported_until_one_is_uploaded() {
    let mut member =
        start(&json!({"pipelineSpec": null, "pipelineVersion": {"pipelineId": "steps"}}));
    member.apply(&key("pipelines.pipelines.kubeflow.org", "default", "steps"), &json!({}));
    advance_to(&mut member, 130);
    assert!(status(&member).error.contains("no longer exists"), "{:?}", status(&member));
    assert!(runs(&member).is_empty());

    for (name, pipeline) in [("older", "steps"), ("newest", "steps"), ("unrelated", "other")] {
        let version =
            json!({"pipelineName": pipeline, "pipelineSpec": two_steps()["pipelineSpec"]});
        member.apply(&key(VERSIONS, "default", name), &version);
    }
    advance_to(&mut member, 180);
    assert_eq!((scheduled_seconds(&member), &*status(&member).error), (vec![180], ""));
    let version = runs(&member).remove(0).pipeline_version.expect("the run names its version");
    assert_eq!(version.pipeline_version_id, "newest");
}

#[test]
fn deleting_a_recurring_run_deletes_its_runs() {
    let mut member = start(&json!({}));
    advance_to(&mut member, 130);
    assert_eq!(scheduled_seconds(&member), [60, 120]);
    member.delete(&recurring_key());
    member.settle();
    assert!(member.object_names().is_empty() && member.state.tables().jobs.is_empty());
    assert_eq!((member.manager.tracked_objects(), member.manager.wakes_at()), (0, None));
}
