//! PipelineRun (`muster.dev/v1`): one run of a compiled pipeline, whose steps are jobs.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_pipelines::{Pipeline, Problems};

use crate::action::Action;
use crate::annotations::check_pipeline_steps;
use crate::findings::Findings;
use crate::node::Node;
use crate::resource::Definition;
use crate::schema::Type::{Any, Flag, Int32, Map, Object as Obj, Text};
use crate::schema::{Object, used};

/// The group and the version of all that belongs to pipelines, but for what upstream has itself.
pub(super) const INFO: ResourceInfo = ResourceInfo {
    group: "muster.dev",
    version: "v1",
    categories: &["pipelines"],
    subresources: &[Subresource::STATUS],
    ..ResourceInfo::NAMESPACED
};

pub(super) static VERSION: Object = Object {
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
        used("recurringRun", Text),
        used("scheduledTime", Text),
        used("terminate", Flag),
        used("archived", Flag),
        used("retries", Int32),
    ],
};

/// What may change about a run.
const MUTABLE: [&str; 3] = ["terminate", "archived", "retries"];

pub(super) struct PipelineRun;

impl Definition for PipelineRun {
    fn info(&self) -> ResourceInfo {
        ResourceInfo {
            kind: "PipelineRun",
            plural: "pipelineruns",
            singular: "pipelinerun",
            categories: &["all", "pipelines"],
            ..INFO
        }
    }

    fn columns(&self) -> &'static [Column] {
        const {
            &[
                Column::NAME,
                Column::at("State", "/status/state"),
                Column::AGE,
                Column::at("Pipeline", "/spec/pipelineSpec/pipelineInfo/name").wide(),
                Column::at("Error", "/status/error").wide(),
            ]
        }
    }

    fn spec(&self) -> Option<&'static Object> {
        Some(&SPEC)
    }

    fn actions(&self) -> Vec<Action> {
        vec![
            Action::new("terminate").setting("/spec/terminate", true),
            Action::new("retry").setting("/spec/terminate", false).with_count("/spec/retries"),
        ]
    }

    fn check(&self, run: &Node<'_>, to: &mut Findings) {
        let spec = run.field("spec");
        if let Some(pipeline) = check_pipeline(&spec, to) {
            let given = spec.field("parameters");
            let none = serde_json::Map::new();
            let parameters = given.value().and_then(|value| value.as_object()).unwrap_or(&none);
            if let Err(problems) = pipeline.parameters(parameters) {
                report(&spec, problems, to);
            }
        }
    }

    fn check_change(&self, old: &Node<'_>, new: &Node<'_>, to: &mut Findings) {
        let (old, new) = (old.field("spec"), new.field("spec"));
        for field in SPEC.names().filter(|name| !MUTABLE.contains(name)) {
            if old.field(field).value() != new.field(field).value() {
                to.forbidden(new.field(field).path(), "a run stays what it was when it began");
            }
        }
    }
}

/// Checks the compiled pipeline in the `pipelineSpec` and the `platformSpec` of a node.
pub(super) fn check_pipeline(parent: &Node<'_>, to: &mut Findings) -> Option<Pipeline> {
    check_pipeline_steps(&parent.field("platformSpec"), to);
    let spec = &parent.field("pipelineSpec");
    let Some(value) = spec.value().filter(|value| !value.is_null()) else {
        to.required(spec.path(), "this is what the KFP SDK compiles");
        return None;
    };
    match Pipeline::read(value) {
        Ok(pipeline) => Some(pipeline),
        Err(problems) => {
            report(spec, problems, to);
            None
        }
    }
}

/// Puts problems at their fields below a node.
pub(super) fn report(below: &Node<'_>, problems: Problems, to: &mut Findings) {
    for problem in problems.0 {
        let parts = problem.field.split('.').filter(|part| !part.is_empty());
        let node = parts.fold(below.clone(), |node, part| node.field(part));
        match node.value() {
            Some(value) if !value.is_null() => {
                to.invalid(node.path(), value.clone(), problem.message);
            }
            _ => to.required(node.path(), problem.message),
        }
    }
}
