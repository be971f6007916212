//! PipelineRun (`muster.dev/v1`): one run of a compiled pipeline, whose steps are jobs.

use muster_apimachinery::{Column, ResourceInfo, Subresource, age};
use muster_model::annotations::Scope;
use muster_pipelines::{Pipeline, Platform, Problems};
use serde_json::Value;

use crate::action::Action;
use crate::annotations::check_pipeline_steps;
use crate::parse::cursor::JsonCursor;
use crate::parse::document::shorten;
use crate::parse::findings::Findings;
use crate::pipelines::schema::check_fields;
use crate::pipelines::{RunStatus, porting_warnings};
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Any, Flag, Int32, Int64, Map, Object as Obj, Text};
use crate::schema::{Object, used};
use crate::status::{ResourceStatus, UNREADABLE_CELL};

/// The group and version of the pipeline resources that upstream does not define.
pub(crate) const INFO: ResourceInfo = ResourceInfo {
    group: "muster.dev",
    version: "v1",
    categories: &["pipelines"],
    subresources: &[Subresource::STATUS],
    ..ResourceInfo::NAMESPACED
};

pub(crate) static VERSION: Object = Object {
    name: "PipelineVersionReference",
    fields: &[used("pipelineId", Text), used("pipelineVersionId", Text)],
};

static SPEC: Object = Object {
    name: "PipelineRunSpec",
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
        used("recurringRun", Text),
        used("scheduledTime", Text),
        used("terminate", Flag),
        used("archived", Flag),
        used("retries", Int32),
    ],
};

/// The mutable fields of a run's spec.
const MUTABLE: [&str; 3] = ["terminate", "archived", "retries"];

/// How much a table shows of one parameter or metric, and of all of them.
const MAX_VALUE_CHARS: usize = 24;
const MAX_CELL_CHARS: usize = 100;

pub(crate) struct PipelineRun;

impl Definition for PipelineRun {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "PipelineRun",
                plural: "pipelineruns",
                singular: "pipelinerun",
                categories: &["all", "pipelines"],
                ..INFO
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("State", "/status/state"),
                    Column::AGE,
                    Column::text("Duration", duration),
                    Column::text("Parameters", |run, _| assignments(&run["spec"]["parameters"])),
                    Column::text("Metrics", |run, _| assignments(&run["status"]["metrics"])).wide(),
                    Column::at("Pipeline", "/spec/pipelineSpec/pipelineInfo/name").wide(),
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
            Action::new("terminate").setting("/spec/terminate", true),
            Action::new("retry").setting("/spec/terminate", false).with_count("/spec/retries"),
        ]
    }

    fn check(&self, run: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = run.field("spec");
        check_not_negative(&spec.field("maxCacheAgeSeconds"), findings);
        if let Some(pipeline) = check_pipeline(&spec, findings) {
            let given = spec.field("parameters");
            let empty = serde_json::Map::new();
            let parameters = given.value().and_then(|value| value.as_object()).unwrap_or(&empty);
            if let Err(problems) = pipeline.parameters(parameters) {
                report(&spec, problems, findings);
            }
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        let old = old.field("spec");
        let new = new.field("spec");
        for field in SPEC.names().filter(|name| !MUTABLE.contains(name)) {
            if old.field(field).value() != new.field(field).value() {
                findings
                    .forbidden(new.field(field).path(), "cannot change after the run is created");
            }
        }
    }
}

fn duration(run: &Value, now: u64) -> Value {
    match RunStatus::of(run) {
        Ok(status) => age(status.running_seconds(now)).into(),
        Err(_) => UNREADABLE_CELL.into(),
    }
}

/// Formats the entries of an object as `NAME=VALUE`, on one short line.
fn assignments(object: &Value) -> Value {
    let entries = object.as_object().into_iter().flatten().map(|(name, value)| {
        let text = match value {
            Value::String(text) => text.replace(char::is_control, " "),
            Value::Number(number) if number.is_f64() => {
                let four_digits = format!("{:.3e}", number.as_f64().unwrap_or_default());
                four_digits.parse::<f64>().unwrap_or_default().to_string()
            }
            other => other.to_string(),
        };
        format!("{name}={}", shorten(&text, MAX_VALUE_CHARS))
    });
    shorten(&entries.collect::<Vec<_>>().join(" "), MAX_CELL_CHARS).into()
}

pub(crate) fn check_not_negative(field: &JsonCursor<'_>, findings: &mut Findings) {
    if let Some(number) = field.int().filter(|number| *number < 0) {
        findings.invalid(field.path(), number, "must not be negative");
    }
}

/// Checks the compiled pipeline in the `pipelineSpec` and the `platformSpec` of a node.
pub(crate) fn check_pipeline(parent: &JsonCursor<'_>, findings: &mut Findings) -> Option<Pipeline> {
    check_pipeline_steps(&parent.field("platformSpec"), findings);
    check_fields(parent, findings);
    let spec = &parent.field("pipelineSpec");
    let Some(value) = spec.value().filter(|value| !value.is_null()) else {
        findings.required(spec.path(), "set it to the pipeline that the KFP SDK compiles");
        return None;
    };
    for warning in porting_warnings(value) {
        findings.note(spec.path(), warning);
    }
    match Pipeline::read(value) {
        Ok(pipeline) => {
            let platform = parent.field("platformSpec").value().map(Platform::read);
            if let Err(problems) = pipeline.check_references(&platform.unwrap_or_default()) {
                report(spec, problems, findings);
            }
            Some(pipeline)
        }
        Err(problems) => {
            report(spec, problems, findings);
            None
        }
    }
}

/// Reports each problem at its field, relative to `parent`.
pub(crate) fn report(parent: &JsonCursor<'_>, problems: Problems, findings: &mut Findings) {
    for problem in problems.0 {
        let parts = problem.field.split('.').filter(|part| !part.is_empty());
        let node = parts.fold(parent.clone(), |node, part| node.field(part));
        match node.value() {
            Some(value) if !value.is_null() => {
                findings.invalid(node.path(), value.clone(), problem.message);
            }
            _ => findings.required(node.path(), problem.message),
        }
    }
}
