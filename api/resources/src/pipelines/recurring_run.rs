//! RecurringRun (`muster.dev/v1`): runs a pipeline on a schedule.

use muster_apimachinery::{Column, ResourceInfo, parse_time, rfc3339};
use muster_model::annotations::Scope;
use muster_model::{MetaField, ObjectMeta};
use muster_pipelines::Schedule;
use serde_json::Value;

use crate::action::Action;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pipelines::pipeline_run::{INFO, VERSION, check_not_negative, check_pipeline};
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, Flag, Int32, Int64, Map, Object as Obj, Text};
use crate::schema::{Object, used};

static SPEC: Object = Object {
    name: "RecurringRunSpec",
    fields: &[
        used("displayName", Text),
        used("description", Text),
        used("experiment", Text),
        used("pipelineVersion", Obj(&VERSION)),
        used("pipelineSpec", Any),
        used("platformSpec", Any),
        used("parameters", Map(&Any)),
        used("pipelineRoot", Text),
        used("keepGoing", Flag),
        used("maxCacheAgeSeconds", Int64),
        used("cron", Text),
        used("intervalSeconds", Int64),
        used("startTime", Text),
        used("endTime", Text),
        used("maxConcurrency", Int32),
        used("noCatchup", Flag),
        used("disabled", Flag),
        used("historyLimit", Int32),
    ],
};

pub(crate) struct RecurringRun;

impl Definition for RecurringRun {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "RecurringRun",
                plural: "recurringruns",
                singular: "recurringrun",
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Cron", "/spec/cron"),
                    Column::at("Interval", "/spec/intervalSeconds"),
                    Column::at("Runs", "/status/runs"),
                    Column::AGE,
                    Column::text("Next", next_run),
                    Column::at("Error", "/status/error").wide(),
                ]
            },
            spec: Some(&SPEC),
            annotation_scopes: &[Scope::PipelineRun],
            ..Properties::DEFAULT
        }
    }

    fn actions(&self) -> Vec<Action> {
        vec![
            Action::new("suspend").setting("/spec/disabled", true),
            Action::new("resume").setting("/spec/disabled", false),
        ]
    }

    fn check(&self, recurring: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = recurring.field("spec");
        if !spec.field("pipelineVersion").is_set() {
            check_pipeline(&spec, findings);
        }
        for name in ["maxCacheAgeSeconds", "historyLimit"] {
            check_not_negative(&spec.field(name), findings);
        }

        let cron = spec.field("cron");
        let interval = spec.field("intervalSeconds");
        match (cron.nonempty(), interval.int()) {
            (Some(_), Some(_)) => {
                findings.forbidden(interval.path(), "must not be set together with spec.cron")
            }
            (None, None) => findings.required(cron.path(), "set spec.cron or spec.intervalSeconds"),
            (None, Some(seconds)) if seconds < 1 => {
                findings.invalid(interval.path(), seconds, "must be at least 1");
            }
            _ => {}
        }

        if let Some(text) = cron.nonempty()
            && let Err(error) = Schedule::cron(text)
        {
            findings.invalid(cron.path(), text, error.to_string());
        }

        for time in ["startTime", "endTime"].map(|name| spec.field(name)) {
            if let Some(text) = time.nonempty().filter(|text| parse_time(text).is_none()) {
                findings.invalid(
                    time.path(),
                    text,
                    "is not a valid time; write it as 2026-01-31T12:00:00Z",
                );
            }
        }
    }
}

/// Returns the next time of the schedule after `now`, or why there is none.
fn next_run(recurring: &Value, now: u64) -> Value {
    let spec = &recurring["spec"];
    if spec["disabled"] == true {
        return "suspended".into();
    }
    let time = |value: &Value| i64::try_from(parse_time(value.as_str()?)?).ok();
    let find = || {
        let schedule = match spec["intervalSeconds"].as_i64() {
            Some(seconds) => Schedule::Interval(seconds.max(1)),
            None => Schedule::cron(spec["cron"].as_str()?).ok()?,
        };
        let last = time(&recurring["status"]["lastScheduled"])
            .or_else(|| time(&spec["startTime"]))
            .or_else(|| time(recurring.meta(MetaField::CreationTimestamp)))?;
        let next = schedule.next(schedule.latest(last, i64::try_from(now).ok()?))?;
        let is_in_time = time(&spec["endTime"]).is_none_or(|end| next <= end);
        if is_in_time { u64::try_from(next).ok() } else { None }
    };
    find().map_or_else(|| "never".to_owned(), rfc3339).into()
}
