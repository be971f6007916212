//! Finds what is wrong with a draft, and at which step.
//!
//! Admission accepts a pipeline whose inputs are unconnected or mistyped, because the SDK's
//! compiler has checked that. Nothing has checked a draft, so its connections are checked here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use muster_model::Quantity;
use muster_pipelines::{
    ArtifactSpec, Component, Container, ParameterInput, ParameterSpec, ParameterType, PipelineSpec,
    Task, convert_value, type_name,
};
use serde::{Deserialize, Serialize};

use crate::graph::{self, FrameKind, Node, display_name};
use crate::submit::{Outcome, Problem};
use crate::view::truncate_text;

const MAX_FINDINGS: usize = 500;
/// Finding the steps of a cycle takes quadratic time, so a larger draft gets admission's message.
const MAX_STEPS_FOR_CYCLES: usize = 1000;
/// The artifact type that matches every other.
const ANY_ARTIFACT: &str = "Artifact";

/// What a finding prevents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Severity {
    /// The draft can be neither saved nor run.
    Error,
    /// The draft can be saved, but a run lacks a value.
    Incomplete,
    Warning,
}

/// A problem, with its place in the editor.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Finding {
    pub(super) severity: Severity,
    /// The path of the step, or `None` for the pipeline as a whole.
    step: Option<String>,
    /// The field beside which it is shown, such as `input:data`, `parameter:epochs` or `cpus`.
    field: String,
    message: String,
}

impl Finding {
    pub(super) fn error(message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Error,
            step: None,
            field: String::new(),
            message: message.into(),
        }
    }
}

/// Returns the errors in the connections and settings of a pipeline. They name steps by their keys,
/// so that they stay equal when a step is renamed.
pub(super) fn connection_errors(spec: &PipelineSpec) -> Vec<Finding> {
    let Some(root) = &spec.root else { return Vec::new() };
    let mut checker = Checker { spec, root, name_of: |key, _| key, findings: Vec::new() };
    checker.check_defaults();
    for node in graph::nodes(spec, root) {
        checker.check_step(&node);
    }

    let errors = checker.findings.into_iter().filter(|it| it.severity == Severity::Error);
    errors.take(MAX_FINDINGS).collect()
}

/// Returns the problems of a draft, the worst first. `outcome` is that of creating a run of it.
///
/// `inherited` has the [`connection_errors`] of the pipeline as it was opened. Its author may have
/// compiled it with `type_check=False`, so those that remain only warn.
pub(super) fn findings(
    spec: &PipelineSpec,
    outcome: &Outcome,
    inherited: &[Finding],
) -> Vec<Finding> {
    let no_root = Component::default();
    let root = spec.root.as_ref().unwrap_or(&no_root);
    let nodes = graph::nodes(spec, root);
    let mut checker = Checker { spec, root, name_of: display_name, findings: Vec::new() };
    checker.check_defaults();
    for node in &nodes {
        checker.check_step(node);
    }
    if !inherited.is_empty() {
        // Both checks find the same errors in the same order.
        let errors = checker.findings.iter_mut().filter(|it| it.severity == Severity::Error);
        for (shown, error) in errors.zip(connection_errors(spec)) {
            if inherited.iter().take(MAX_FINDINGS).any(|old| *old == error) {
                shown.severity = Severity::Warning;
            }
        }
    }
    if nodes.is_empty() && spec.root.is_some() {
        checker.findings.push(Finding::error("the pipeline has no steps; add one"));
    }

    // Admission says cheaply whether there is a cycle, but not which steps are on it.
    let is_about_dag = |problem: &Problem| problem.field.ends_with(".dag");
    let may_have_cycle =
        matches!(outcome, Outcome::Refused { problems, .. } if problems.iter().any(is_about_dag));
    let mut has_cycle = false;
    if may_have_cycle && nodes.len() <= MAX_STEPS_FOR_CYCLES {
        for node in &nodes {
            has_cycle |= checker.check_cycle(node);
        }
    }

    let mut findings = checker.findings;
    match outcome {
        Outcome::Written { warnings, .. } => {
            for warning in warnings {
                findings.push(locate(&nodes, Severity::Warning, &warning.field, &warning.message));
            }
        }
        Outcome::Refused { problems, .. } => {
            for problem in problems.iter().filter(|problem| !(has_cycle && is_about_dag(problem))) {
                findings.push(locate(&nodes, Severity::Error, &problem.field, &problem.message));
            }
        }
    }

    findings.sort_by_key(|finding| finding.severity);
    findings.truncate(MAX_FINDINGS);
    findings
}

/// Places a message about a field of a run's manifest at the step or parameter that it concerns.
fn locate(nodes: &[Node<'_>], severity: Severity, path: &str, message: &str) -> Finding {
    let parts: Vec<&str> = path.split(['.', '[', ']']).filter(|part| !part.is_empty()).collect();
    let reason = message.strip_prefix(path).map_or(message, |rest| rest.trim_start_matches(": "));
    if let ["spec", "parameters", name @ ..] = &parts[..] {
        let severity = severity.max(Severity::Incomplete);
        let field = format!("parameter:{}", name.join("."));
        return Finding { severity, step: None, field, message: reason.to_owned() };
    }

    let name_after = |list: &str| Some(*parts.get(parts.iter().position(|it| *it == list)? + 1)?);
    let component = name_after("components");
    let node = nodes.iter().find(|node| match (name_after("tasks"), name_after("executors")) {
        (Some(task), _) => node.key == task && node.parent == component,
        (None, Some(label)) => {
            node.component.and_then(|it| it.executor_label.as_deref()) == Some(label)
        }
        (None, None) => component == Some(&node.task.component_ref.name),
    });
    let message = match (node, parts.last()) {
        (Some(_), Some(last)) => format!("{last}: {}", reason.trim_start()),
        _ => message.to_owned(),
    };
    Finding { severity, step: node.map(|node| node.path.clone()), field: String::new(), message }
}

struct Checker<'s> {
    spec: &'s PipelineSpec,
    root: &'s Component,
    /// Returns how a message names the task with a key.
    name_of: for<'t> fn(&'t str, &'t Task) -> &'t str,
    findings: Vec<Finding>,
}

/// Why an input is not connected properly.
struct Mismatch {
    severity: Severity,
    message: String,
}

impl Mismatch {
    fn error(message: impl Into<String>) -> Self {
        Self { severity: Severity::Error, message: message.into() }
    }
}

impl<'s> Checker<'s> {
    fn report(&mut self, node: Option<&Node<'_>>, field: &str, mismatch: &Mismatch) {
        self.findings.push(Finding {
            severity: mismatch.severity,
            step: node.map(|node| node.path.clone()),
            field: field.to_owned(),
            message: truncate_text(&mismatch.message),
        });
    }

    fn check_defaults(&mut self) {
        for (name, parameter) in &self.root.input_definitions.parameters {
            let default = parameter.default_value.clone().filter(|value| !value.is_null());
            if let Some(Err(error)) = default.map(|value| convert_value(value, parameter.kind())) {
                let mismatch = Mismatch::error(format!("the default {error}"));
                self.report(None, &format!("parameter:{name}"), &mismatch);
            }
        }
    }

    /// Reports the shortest way on which a task waits for itself. Returns whether there is one.
    fn check_cycle(&mut self, node: &Node<'_>) -> bool {
        let tasks = &node.dag.tasks;
        let mut waiter_of: BTreeMap<&str, &str> = BTreeMap::new();
        let mut pending = VecDeque::from([node.key]);
        while let Some(current) = pending.pop_front() {
            for upstream in tasks.get(current).into_iter().flat_map(|task| task.upstream()) {
                if !waiter_of.contains_key(upstream) {
                    waiter_of.insert(upstream, current);
                    pending.push_back(upstream);
                }
            }
        }
        let Some(mut current) = waiter_of.get(node.key).copied() else { return false };

        let mut names = vec![display_name(node.key, node.task)];
        while current != node.key {
            names.push(display_name(current, &tasks[current]));
            current = waiter_of[current];
        }
        names.push(names[0]);
        let message = format!("is in a cycle: {}; remove one connection", names.join(" → "));
        self.report(Some(node), "after", &Mismatch::error(message));
        true
    }

    fn check_step(&mut self, node: &Node<'s>) {
        // The SDK only guesses the inputs of the groups that it generates.
        let is_generated = node.frame().is_some_and(|frame| frame != FrameKind::Pipeline);
        let Some(component) = node.component else { return };
        if is_generated {
            return;
        }

        let task = node.task;
        let parameter_item = task.parameter_iterator.as_ref().map(|it| &it.item_input);
        let artifact_item = task.artifact_iterator.as_ref().map(|it| &it.item_input);
        for (name, definition) in &component.input_definitions.parameters {
            if parameter_item != Some(name)
                && let Some(mismatch) = self.parameter_mismatch(node, name, definition)
            {
                self.report(Some(node), &format!("input:{name}"), &mismatch);
            }
        }
        for (name, definition) in &component.input_definitions.artifacts {
            if artifact_item != Some(name)
                && let Some(mismatch) = self.artifact_mismatch(node, name, definition)
            {
                self.report(Some(node), &format!("input:{name}"), &mismatch);
            }
        }

        let executors = &self.spec.deployment_spec.executors;
        let executor = component.executor_label.as_ref().and_then(|label| executors.get(label));
        if let Some(container) = executor.and_then(|executor| executor.container.as_ref()) {
            self.check_container(node, container);
        }
    }

    fn parameter_mismatch(
        &self,
        node: &Node<'_>,
        name: &str,
        definition: &ParameterSpec,
    ) -> Option<Mismatch> {
        let expected = definition.kind();
        let is_required = !definition.is_optional
            && definition.default_value.is_none()
            && expected != ParameterType::TaskConfig;
        let Some(source) = node.task.inputs.parameters.get(name) else {
            return is_required.then(|| Mismatch::error(format!("needs {}", type_name(expected))));
        };
        if !source.parameter_expression_selector.is_empty() {
            return None;
        }

        if let Some(constant) = source.runtime_value.as_ref().and_then(|value| value.constant()) {
            let is_resolved_later = constant.is_null() || constant.to_string().contains("{{$");
            let error = convert_value(constant.clone(), expected).err()?;
            return (!is_resolved_later).then(|| Mismatch::error(error.to_string()));
        }

        let (origin, given) = match self.parameter_origin(node, source) {
            Ok(origin) => origin?,
            Err(mismatch) => return Some(mismatch),
        };
        let message =
            format!("needs {}, but {origin} is {}", type_name(expected), type_name(given));
        match (given, expected) {
            _ if type_name(given) == type_name(expected) => None,
            (ParameterType::Unspecified, _)
            | (_, ParameterType::Unspecified)
            | (ParameterType::Integer, ParameterType::Double) => None,
            (_, ParameterType::String) => Some(Mismatch {
                severity: Severity::Warning,
                message: format!("{message}, which is passed as JSON"),
            }),
            _ => Some(Mismatch::error(message)),
        }
    }

    /// Returns the name and the type of what a parameter is connected to, if its type is reliable.
    fn parameter_origin(
        &self,
        node: &Node<'_>,
        source: &ParameterInput,
    ) -> Result<Option<(String, ParameterType)>, Mismatch> {
        if let Some(output) = &source.task_output_parameter {
            let key = &output.output_parameter_key;
            let Some((name, producer)) = self.producer(node, &output.producer_task) else {
                return Ok(None);
            };
            return match producer.output_definitions.parameters.get(key) {
                Some(definition) => Ok(Some((format!("{name}.{key}"), definition.kind()))),
                None if producer.output_definitions.artifacts.contains_key(key) => {
                    Err(Mismatch::error(format!("needs a value, but {name}.{key} is a file")))
                }
                None => Err(Mismatch::error(format!("{name} has no output {key}"))),
            };
        }

        let (Some(name), None) = (&source.component_input_parameter, node.parent) else {
            return Ok(None);
        };
        match self.root.input_definitions.parameters.get(name) {
            Some(definition) => Ok(Some((format!("the parameter {name}"), definition.kind()))),
            None => Err(Mismatch::error(format!("the pipeline has no parameter {name}"))),
        }
    }

    fn artifact_mismatch(
        &self,
        node: &Node<'_>,
        name: &str,
        definition: &ArtifactSpec,
    ) -> Option<Mismatch> {
        let expected = artifact_type(definition);
        let unconnected = format!("needs a file ({expected}); connect an output of another step");
        let Some(source) = node.task.inputs.artifacts.get(name) else {
            return (!definition.is_optional).then(|| Mismatch::error(unconnected));
        };
        let Some(output) = &source.task_output_artifact else {
            // Only a pipeline around this one could pass it a file.
            let is_missing = node.parent.is_none() && !definition.is_optional;
            return is_missing
                .then_some(Mismatch { severity: Severity::Incomplete, message: unconnected });
        };

        let key = &output.output_artifact_key;
        let (name, producer) = self.producer(node, &output.producer_task)?;
        let message = match producer.output_definitions.artifacts.get(key) {
            None if producer.output_definitions.parameters.contains_key(key) => {
                format!("needs a file, but {name}.{key} is a value")
            }
            None => format!("{name} has no output {key}"),
            Some(given) if given.is_artifact_list && !definition.is_artifact_list => {
                format!("needs one file, but {name}.{key} is a list of them")
            }
            Some(given) => {
                let given = artifact_type(given);
                if given == expected || given == ANY_ARTIFACT || expected == ANY_ARTIFACT {
                    return None;
                }
                format!("needs the type {expected}, but {name}.{key} has the type {given}")
            }
        };
        Some(Mismatch::error(message))
    }

    /// Returns the name and the component of a task beside `node`. Admission reports a missing one.
    fn producer<'n>(&self, node: &Node<'n>, key: &str) -> Option<(&'n str, &'s Component)> {
        let (key, task) = node.dag.tasks.get_key_value(key)?;
        Some(((self.name_of)(key, task), self.spec.components.get(&task.component_ref.name)?))
    }

    /// Checks the settings that would otherwise fail only when the step is about to start.
    fn check_container(&mut self, node: &Node<'_>, container: &Container) {
        if container.image.trim().is_empty() {
            self.report(Some(node), "image", &Mismatch::error("needs an image, such as python"));
        }

        let resources = &container.resources;
        let gpus = resources.accelerator.as_ref().map_or("", |it| it.resource_count.as_str());
        let mut reported = BTreeSet::new();
        for (field, text, example) in [
            ("cpus", resources.resource_cpu_request.as_str(), "2 or 500m"),
            ("cpus", resources.resource_cpu_limit.as_str(), "2 or 500m"),
            ("memory", resources.resource_memory_request.as_str(), "4Gi"),
            ("memory", resources.resource_memory_limit.as_str(), "4Gi"),
            ("gpus", gpus, "1"),
        ] {
            let is_valid = text.parse::<Quantity>().is_ok_and(|amount| {
                !amount.is_negative() && (field != "gpus" || amount.is_whole())
            });
            if !is_valid && !text.is_empty() && !text.contains("{{$") && reported.insert(field) {
                let message = format!("{text:?} is not an amount such as {example}");
                self.report(Some(node), field, &Mismatch::error(message));
            }
        }
    }
}

fn artifact_type(definition: &ArtifactSpec) -> &str {
    let title = definition.artifact_type["schemaTitle"].as_str();
    title.map_or(ANY_ARTIFACT, |title| title.trim_start_matches("system."))
}

#[cfg(test)]
mod tests {
    use muster_model::Uid;
    use serde_json::{Value, json};

    use super::*;

    /// Returns a pipeline whose tasks `a` and `b` have these fields.
    fn pipeline(a: Value, b: Value) -> PipelineSpec {
        let file = |name: &str| json!({"artifactType": {"schemaTitle": name}});
        let mut tasks = json!({"a": a, "b": b});
        tasks["a"]["componentRef"]["name"] = "produce".into();
        tasks["b"]["componentRef"]["name"] = "consume".into();
        let spec = serde_json::from_value(json!({
            "root": {"dag": {"tasks": tasks}},
            "components": {
                "produce": {"executorLabel": "shell", "outputDefinitions": {
                    "parameters": {"text": {"parameterType": "STRING"}},
                    "artifacts": {"model": file("system.Model"), "any": file("system.Artifact")},
                }},
                "consume": {"inputDefinitions": {
                    "parameters": {"count": {"parameterType": "NUMBER_INTEGER"}},
                    "artifacts": {"data": file("system.Dataset")},
                }},
            },
        }));
        spec.unwrap()
    }

    fn check(a: Value, b: Value, outcome: &Outcome) -> Vec<String> {
        let describe = |it: Finding| format!("{} {}: {}", it.step.unwrap(), it.field, it.message);
        findings(&pipeline(a, b), outcome, &[]).into_iter().map(describe).collect()
    }

    fn accepted(unused_fields: &[&str]) -> Outcome {
        let warn = |field: &&str| Problem::new(None, field, format!("{field}: unused"));
        let warnings = unused_fields.iter().map(warn).collect();
        Outcome::Written { name: String::new(), uid: Uid(String::new()), warnings }
    }

    fn inputs(count: Value, data: &str) -> Value {
        let data = json!({"taskOutputArtifact": {"producerTask": "a", "outputArtifactKey": data}});
        json!({"inputs": {"parameters": {"count": count}, "artifacts": {"data": data}}})
    }

    fn constant(value: Value) -> Value {
        json!({"runtimeValue": {"constant": value}})
    }

    #[test]
    fn missing_inputs_and_wrong_types_are_found_at_their_inputs() {
        assert_eq!(check(json!({}), inputs(constant(3.into()), "any"), &accepted(&[])), [""; 0]);
        assert_eq!(
            check(json!({}), json!({}), &accepted(&[])),
            [
                "b input:count: needs a whole number",
                "b input:data: needs a file (Dataset); connect an output of another step",
            ]
        );

        let text =
            json!({"taskOutputParameter": {"producerTask": "a", "outputParameterKey": "text"}});
        assert_eq!(
            check(json!({}), inputs(text, "model"), &accepted(&[])),
            [
                "b input:count: needs a whole number, but a.text is text",
                "b input:data: needs the type Dataset, but a.model has the type Model",
            ]
        );
        assert_eq!(
            check(json!({}), inputs(constant("many".into()), "gone"), &accepted(&[])),
            ["b input:count: \"many\" is not a whole number", "b input:data: a has no output gone"]
        );
    }

    #[test]
    fn a_mismatch_that_the_opened_pipeline_had_only_warns_until_it_is_changed() {
        let opened = pipeline(json!({}), inputs(constant(3.into()), "model"));
        let inherited = connection_errors(&opened);
        let severities = |spec: &PipelineSpec| -> Vec<Severity> {
            findings(spec, &accepted(&[]), &inherited).iter().map(|it| it.severity).collect()
        };
        assert_eq!(severities(&opened), [Severity::Warning]);

        let renamed = json!({"taskInfo": {"name": "Fit"}});
        let edited = pipeline(renamed, inputs(constant("many".into()), "model"));
        assert_eq!(severities(&edited), [Severity::Error, Severity::Warning]);

        let reconnected = pipeline(json!({}), inputs(constant(3.into()), "text"));
        assert_eq!(severities(&reconnected), [Severity::Error]);
    }

    #[test]
    fn a_cycle_is_found_at_each_of_its_steps() {
        let problem = Problem::new(None, "spec.pipelineSpec.root.dag", "has a cycle");
        let refused = Outcome::Refused { problems: vec![problem], is_name_taken: false };
        assert_eq!(
            check(json!({"dependentTasks": ["b"]}), inputs(constant(3.into()), "any"), &refused),
            [
                "a after: is in a cycle: a → b → a; remove one connection",
                "b after: is in a cycle: b → a → b; remove one connection",
            ]
        );
    }

    #[test]
    fn a_warning_of_the_dry_run_is_placed_at_the_step_of_its_executor() {
        let field = "spec.pipelineSpec.deploymentSpec.executors[shell].container.lifecycle";
        let found = check(json!({}), inputs(constant(3.into()), "any"), &accepted(&[field]));
        assert_eq!(found, ["a : lifecycle: unused"]);
    }
}
