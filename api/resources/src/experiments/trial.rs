//! Trial (`kubeflow.org/v1beta1`): one job of an experiment, with the values that it tries.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::annotations::Scope;
use serde_json::Value;

use crate::experiments::TrialStatus;
use crate::experiments::experiment::{INFO, OBJECTIVE, STATUS, TYPE, remove_katib_finalizers};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, Flag, List, Map, Object as Obj, Text};
use crate::schema::{Object, ignored_with_advice, used};
use crate::status::{ResourceStatus, UNREADABLE_CELL};

static SPEC: Object = Object {
    name: "TrialSpec",
    fields: &[
        used("objective", Obj(&OBJECTIVE)),
        used("parameterAssignments", List(&Obj(&ASSIGNMENT))),
        ignored_with_advice("earlyStoppingRules", List(&Any), "set earlyStopping in an Experiment"),
        used("runSpec", Any),
        used("retainRun", Flag),
        used("metricsCollector", Any),
        used("primaryPodLabels", Map(&Text)),
        used("primaryContainerName", Text),
        used("successCondition", Text),
        used("failureCondition", Text),
        ignored_with_advice("labels", Map(&Text), "use metadata.labels"),
    ],
};

static ASSIGNMENT: Object =
    Object { name: "ParameterAssignment", fields: &[used("name", Text), used("value", Text)] };

pub(crate) struct Trial;

impl Definition for Trial {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo { kind: "Trial", plural: "trials", singular: "trial", ..INFO },
            columns: const {
                &[
                    Column::NAME,
                    TYPE,
                    STATUS,
                    Column::AGE,
                    Column::text("Objective", |trial, _| objective(trial)).wide(),
                    Column::text("Parameters", |trial, _| assignments(trial).into()).wide(),
                ]
            },
            spec: Some(&SPEC),
            starts_jobs: true,
            annotation_scopes: &[Scope::Job],
            ..Properties::DEFAULT
        }
    }

    fn check(&self, trial: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = trial.field("spec");
        for (field, advice) in [
            ("objective", "must be specified"),
            ("runSpec", "describe the job"),
            ("successCondition", "say when the job has succeeded, as a GJSON path"),
            ("failureCondition", "say when the job has failed, as a GJSON path"),
        ] {
            let field = spec.field(field);
            if !field.is_set() {
                findings.required(field.path(), advice);
            }
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        if old.field("spec").value() != new.field("spec").value() {
            findings.forbidden(new.field("spec").path(), "the spec of a trial cannot change");
        }
    }

    fn normalize(&self, trial: &mut Value) {
        remove_katib_finalizers(trial);
    }
}

fn objective(trial: &Value) -> Value {
    let Ok(status) = TrialStatus::of(trial) else { return UNREADABLE_CELL.into() };
    let objective = &trial["spec"]["objective"];
    let metric =
        status.metrics().iter().find(|metric| objective["objectiveMetricName"] == *metric.name);
    metric.and_then(|metric| metric.value(objective)).unwrap_or_default().into()
}

fn assignments(trial: &Value) -> String {
    let assignments = trial["spec"]["parameterAssignments"].as_array().into_iter().flatten();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let shown = assignments
        .map(|assignment| format!("{}={}", text(&assignment["name"]), text(&assignment["value"])));
    shown.collect::<Vec<_>>().join(",")
}
