use std::fmt::Debug;
use std::fs;

use muster_model::{Timestamp, Uid};
use serde_json::json;

use super::*;
use crate::experiments::{ExperimentStatus, SuggestionStatus, TrialStatus};
use crate::notebooks::NotebookStatus;
use crate::pipelines::{RecurringStatus, RunState, RunStatus};
use crate::serving::{GraphStatus, ServiceStatus};
use crate::{NamespaceStatus, ObjectView, OwnedObject, ProfileStatus, Resource};

/// Returns the objects of a resource as a release showed them.
fn released(version: &str, resource: &str) -> Vec<Value> {
    let root = env!("CARGO_MANIFEST_DIR");
    let path = format!("{root}/../../tests/released/{version}/objects/{resource}.json");
    let text = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    let mut list: Value = serde_json::from_str(&text).unwrap();
    serde_json::from_value(list["items"].take()).unwrap()
}

fn assert_unchanged<S: ResourceStatus + Serialize>(version: &str, resource: &str) {
    let mut compared = 0;
    for mut object in released(version, resource) {
        let mut written = serde_json::to_value(S::of(&object).unwrap()).unwrap();
        let Some(shown) = object["status"].as_object_mut() else { continue };

        // The API derives these fields, and hides the controller's own.
        shown.retain(|field, _| !field.ends_with("TrialList") && field != "suggestions");
        written.as_object_mut().unwrap().shift_remove("memory");
        assert_eq!(written, object["status"], "{version} {resource}");
        compared += 1;
    }
    assert!(compared > 0, "{version} has no {resource} with a status");
}

#[test]
fn statuses_of_releases_are_written_back_unchanged() {
    for version in ["0.2", "0.3"] {
        assert_unchanged::<ExperimentStatus>(version, "experiments");
        assert_unchanged::<TrialStatus>(version, "trials");
        assert_unchanged::<SuggestionStatus>(version, "suggestions");
        assert_unchanged::<RunStatus>(version, "pipelineruns");
        assert_unchanged::<NamespaceStatus>(version, "namespaces");
    }
    assert_unchanged::<ProfileStatus>("0.3", "profiles");
    assert_unchanged::<ServiceStatus>("0.3", "inferenceservices");
    assert_unchanged::<GraphStatus>("0.3", "inferencegraphs");
    assert_unchanged::<NotebookStatus>("0.3", "notebooks");
}

fn assert_strict<S: ResourceStatus + Debug + PartialEq>(unknown: &Value) {
    assert_eq!(S::read("a", None), Ok(S::default()));
    assert_eq!(S::of(&json!({})), Ok(S::default()));

    let expected = "the status of a cannot be read: ";
    for stored in ["", "{", "[]", "null", &unknown.to_string()] {
        let error = S::read("a", Some(stored)).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
    for shown in [unknown, &json!([]), &json!("{")] {
        let error = S::of(&json!({"metadata": {"name": "a"}, "status": shown})).unwrap_err();
        assert!(error.to_string().starts_with(expected), "{error}");
    }
}

#[test]
fn only_a_missing_status_reads_as_the_default() {
    let condition = json!({"conditions": [{"type": "Hibernating", "status": "True"}]});
    assert_strict::<ExperimentStatus>(&condition);
    assert_strict::<TrialStatus>(&condition);
    assert_strict::<SuggestionStatus>(&condition);
    assert_strict::<ServiceStatus>(&condition);
    assert_strict::<GraphStatus>(&condition);
    assert_strict::<ProfileStatus>(&condition);
    assert_strict::<NamespaceStatus>(&condition);
    assert_strict::<CommonStatus>(&json!({"conditions": [{"type": "Ready", "status": "Maybe"}]}));
    assert_strict::<NotebookStatus>(&json!({"phase": "Hibernating"}));
    assert_strict::<RunStatus>(&json!({"state": "PAUSED"}));
    assert_strict::<RecurringStatus>(&json!({"runs": "many"}));
}

#[test]
fn a_run_whose_first_step_was_refused_keeps_its_empty_state() {
    let stored = r#"{"state":"","error":"the next step cannot start yet"}"#;
    let status = RunStatus::read("a", Some(stored)).unwrap();
    assert_eq!(status.state_after(0), RunState::Pending);
    assert_eq!(serde_json::to_string(&status).unwrap(), stored);
}

/// Returns the objects of all resources as version 0.3 showed them.
fn all_released() -> Vec<Value> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/released/0.3/objects");
    let mut objects = Vec::new();
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        objects.extend(released("0.3", path.file_stem().unwrap().to_str().unwrap()));
    }
    assert!(!objects.is_empty());
    objects
}

#[test]
fn the_common_status_reads_the_conditions_of_every_resource() {
    for object in all_released() {
        let conditions = object["status"]["conditions"].as_array().map_or(0, Vec::len);
        assert_eq!(CommonStatus::of(&object).unwrap().conditions.len(), conditions);
    }
}

#[test]
fn a_stored_status_that_is_not_an_object_is_shown_as_unreadable() {
    let trial = json!({"spec": {"parameterAssignments": []}}).to_string();
    let resource = crate::experiments::TRIALS;
    let trial = OwnedObject { resource, name: "a", phase: "Running", json: &trial };
    let with_controller = ["Experiment", "Suggestion", "Notebook", "Namespace", "Profile"];
    let mut objects = all_released();
    objects.retain(|object| with_controller.iter().any(|kind| object["kind"] == *kind));

    for object in objects {
        for stored in ["{", "", "[]", "null"] {
            let view = ObjectView {
                manifest: &object,
                uid: &Uid("u".into()),
                created: Timestamp(0),
                deleting: None,
                generation: 1,
                status: Some(shown_status(stored)),
                used: &|_| 0,
                owned_by: &|_| vec![trial],
            };
            let shown = view.show(Resource::of_manifest(&object).unwrap());
            assert_eq!(shown["status"], stored, "{}", object["kind"]);
            assert!(CommonStatus::of(&shown).is_err());
        }
    }
}
