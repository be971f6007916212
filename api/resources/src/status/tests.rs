use std::fmt::Debug;
use std::fs;

use serde_json::json;

use super::*;
use crate::experiments::{ExperimentStatus, SuggestionStatus, TrialStatus};
use crate::notebooks::NotebookStatus;
use crate::pipelines::{RecurringStatus, RunState, RunStatus};
use crate::serving::{GraphStatus, ServiceStatus};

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
    }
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
