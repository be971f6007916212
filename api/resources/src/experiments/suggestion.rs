//! Suggestion (`kubeflow.org/v1beta1`): the parameters suggested to an experiment. Muster's own
//! algorithms run in the coordinator; this object exists for clients that read it.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::{ObjectMeta, Uid};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::experiments::experiment::{ALGORITHM, INFO, STATUS, TYPE};
use crate::experiments::{Assignment, TRIALS};
use crate::object::ObjectView;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Int32, Object as Obj, Text};
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "SuggestionSpec",
    fields: &[
        used("algorithm", Obj(&ALGORITHM)),
        used("earlyStopping", Obj(&ALGORITHM)),
        used("requests", Int32),
        used("resumePolicy", Text),
    ],
};

/// Only the displayed part of a trial is parsed, because there may be thousands.
#[derive(Deserialize)]
struct Trial {
    spec: TrialSpec,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct TrialSpec {
    #[serde(default)]
    parameter_assignments: Vec<Assignment>,
}

pub(crate) struct Suggestion;

impl Definition for Suggestion {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Suggestion",
                plural: "suggestions",
                singular: "suggestion",
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    TYPE,
                    STATUS,
                    Column::at("Requested", "/spec/requests"),
                    Column::at("Assigned", "/status/suggestionCount"),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    /// Derives the list of suggestions from the experiment's trials.
    fn show(&self, suggestion: &mut Value, view: &ObjectView<'_>) {
        let owner = suggestion.owner().map(|owner| Uid(owner.uid.to_owned()));
        let trials = owner.map(|owner| (view.owned_by)(&owner)).unwrap_or_default();
        let mut suggested = Vec::new();
        for trial in trials.iter().filter(|owned| owned.resource == TRIALS) {
            // Only objects that parsed are stored.
            let Ok(Trial { spec }) = serde_json::from_str(trial.json) else { continue };
            let assignments = spec.parameter_assignments;
            suggested.push(json!({"name": trial.name, "parameterAssignments": assignments}));
        }
        let is_readable = matches!(suggestion["status"], Value::Null | Value::Object(_));
        if is_readable && !suggested.is_empty() {
            suggestion["status"]["suggestions"] = suggested.into();
        }
    }
}
