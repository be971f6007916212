//! RecurringRun (`muster.dev/v1`): runs a pipeline on a schedule.

use muster_apimachinery::{Column, ResourceInfo, parse_time};
use muster_model::annotations::Scope;
use muster_pipelines::Schedule;

use super::pipeline_run::{INFO, VERSION, check_pipeline};
use crate::findings::Findings;
use crate::node::Node;
use crate::resource::Definition;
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
        used("cron", Text),
        used("intervalSeconds", Int64),
        used("startTime", Text),
        used("endTime", Text),
        used("maxConcurrency", Int32),
        used("noCatchup", Flag),
        used("disabled", Flag),
    ],
};

pub(super) struct RecurringRun;

impl Definition for RecurringRun {
    fn info(&self) -> ResourceInfo {
        ResourceInfo {
            kind: "RecurringRun",
            plural: "recurringruns",
            singular: "recurringrun",
            ..INFO
        }
    }

    fn annotation_scopes(&self) -> &'static [Scope] {
        &[Scope::PipelineRun]
    }

    fn columns(&self) -> &'static [Column] {
        const {
            &[
                Column::NAME,
                Column::at("Cron", "/spec/cron"),
                Column::at("Interval", "/spec/intervalSeconds"),
                Column::at("Runs", "/status/runs"),
                Column::AGE,
            ]
        }
    }

    fn spec(&self) -> Option<&'static Object> {
        Some(&SPEC)
    }

    fn check(&self, recurring: &Node<'_>, findings: &mut Findings) {
        let spec = recurring.field("spec");
        if !spec.field("pipelineVersion").is_set() {
            check_pipeline(&spec, findings);
        }
        let (cron, interval) = (spec.field("cron"), spec.field("intervalSeconds"));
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
