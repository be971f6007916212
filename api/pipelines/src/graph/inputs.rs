//! Resolves the inputs of a task.

use serde_json::{Value, json};

use super::scope::Scope;
use super::{Evaluator, Siblings};
use crate::artifact::Inputs;
use crate::channels::{CHANNEL_PREFIX, is_group, split_field};
use crate::contract::{Attempt, Contract, StepId};
use crate::error::TaskError;
use crate::expression;
use crate::placeholders::Placeholders;
use crate::run::TaskState;
use crate::spec::{Component, ParameterInput, ParameterType, Task};
use crate::values;

impl Evaluator<'_> {
    /// Resolves every input that has a value. A missing one is an error only where a step reads it,
    /// because the SDK passes down more inputs than exist.
    pub(super) fn inputs(
        &self,
        name: &str,
        task: &Task,
        outer: &Scope<'_>,
        task_path: &str,
        siblings: &Siblings<'_>,
    ) -> Result<Inputs, TaskError> {
        let Some(component) = self.pipeline.component(task) else { return Ok(Inputs::default()) };
        let mut inputs = Inputs::default();
        for (name, source) in &task.inputs.artifacts {
            let found = match (&source.task_output_artifact, &source.component_input_artifact) {
                (Some(output), _) => siblings
                    .get(&*output.producer_task)
                    .and_then(|task| task.outputs.artifacts.get(&output.output_artifact_key)),
                (None, Some(input)) => outer.inputs.artifacts.get(input),
                (None, None) => None,
            };
            if let Some(found) = found {
                inputs.artifacts.insert(name.clone(), found.clone());
            }
        }

        let mut templates = Vec::new();
        for (name, source) in &task.inputs.parameters {
            let Some(value) = self.parameter(source, outer, siblings) else { continue };
            let is_template = source.runtime_value.is_some() && value.to_string().contains("{{$");
            if is_template {
                templates.push((name, source, value));
            } else {
                insert(component, &mut inputs, name, source, value)?;
            }
        }

        if !is_group(task) {
            check_embedded(task, component, &inputs)?;
        }

        // Constants may refer to other inputs of the task, so they are resolved last.
        for (input_name, source, value) in templates {
            let id = StepId::new(&self.run.id, task_path, Attempt::default());
            let folder = String::new();
            let contract =
                Contract { run: self.run, id: &id, task: name, component, inputs: &inputs, folder };
            let value = Placeholders { contract: &contract }.value(&value)?;
            insert(component, &mut inputs, input_name, source, value)?;
        }

        if component.is_dag() {
            apply_defaults(component, &mut inputs);
        }
        if let Some(executor) = &component.executor_label {
            let find = |source: &_| self.platform_parameter(source, outer, siblings);
            inputs.settings = self.run.platform.settings(executor, &find)?;
        }

        Ok(inputs)
    }

    /// Resolves a parameter of the platform spec. Older compilers use the name that it has outside
    /// of loops and conditions.
    fn platform_parameter(
        &self,
        source: &ParameterInput,
        outer: &Scope<'_>,
        siblings: &Siblings<'_>,
    ) -> Result<Option<Value>, TaskError> {
        let from_outer = |name: &str| outer.parameter(&format!("{CHANNEL_PREFIX}{name}"));
        let mut found = self.parameter(source, outer, siblings);
        if let (None, Some(name)) = (&found, &source.component_input_parameter) {
            found = from_outer(name);
        }
        if let (None, Some(output)) = (&found, &source.task_output_parameter) {
            let task = &output.producer_task;
            let name = &output.output_parameter_key;
            let value = from_outer(&format!("{task}-{name}")).ok_or_else(|| {
                TaskError::MissingPlatformInput { task: task.clone(), output: name.clone() }
            })?;
            found = Some(value);
        }
        match (found, &*source.parameter_expression_selector) {
            (found @ None, _) | (found, "") => Ok(found),
            (Some(value), selector) => Ok(Some(expression::select(selector, &value)?)),
        }
    }

    fn parameter(
        &self,
        source: &ParameterInput,
        outer: &Scope<'_>,
        siblings: &Siblings<'_>,
    ) -> Option<Value> {
        if let Some(output) = &source.task_output_parameter {
            let task = siblings.get(&*output.producer_task)?;
            return task.outputs.parameters.get(&output.output_parameter_key).cloned();
        }

        if let Some(name) = &source.component_input_parameter {
            return outer.parameter(name);
        }
        if let Some(value) = &source.runtime_value {
            let named = || outer.parameter(value.runtime_parameter.as_ref()?);
            return value.constant().cloned().map(values::normalize).or_else(named);
        }

        let name = &source.task_final_status.as_ref()?.producer_task;
        let task = siblings.get(&**name)?;
        let error = match &task.error {
            // Code 2 is gRPC's UNKNOWN.
            Some(message) if task.state == TaskState::Failed => {
                json!({"code": 2, "message": message})
            }
            _ => json!({}),
        };

        Some(json!({
            "state": final_state(task.state),
            "error": error,
            "pipelineJobResourceName": self.run.resource_name,
            "pipelineTaskName": name,
        }))
    }
}

/// Fails if an output or the field of a loop's item is missing from a text, such as an f-string.
/// The SDK passes such a value as an input that the component does not declare.
fn check_embedded(task: &Task, component: &Component, inputs: &Inputs) -> Result<(), TaskError> {
    let declared = &component.input_definitions.parameters;
    for (name, source) in &task.inputs.parameters {
        if declared.contains_key(name) || inputs.parameters.contains_key(name) {
            continue;
        }
        if let Some(output) = &source.task_output_parameter {
            let task = output.producer_task.clone();
            return Err(TaskError::MissingValue {
                task,
                output: output.output_parameter_key.clone(),
            });
        }
        if let Some((_, field)) = source.component_input_parameter.as_deref().and_then(split_field)
        {
            return Err(TaskError::MissingItemField { field: field.into() });
        }
    }
    Ok(())
}

/// Returns the name of a state in KFP's metadata store, which is the one that exit tasks expect.
fn final_state(state: TaskState) -> &'static str {
    match state {
        TaskState::Succeeded => "COMPLETE",
        TaskState::Cached => "CACHED",
        TaskState::Failed => "FAILED",
        TaskState::Canceled => "CANCELED",
        TaskState::Skipped => "SKIPPED",
        TaskState::Pending | TaskState::Running => "RUNNING",
    }
}

fn insert(
    component: &Component,
    inputs: &mut Inputs,
    name: &str,
    input: &ParameterInput,
    value: Value,
) -> Result<(), TaskError> {
    let value = match &*input.parameter_expression_selector {
        "" => value,
        selector => expression::select(selector, &value)
            .map_err(|source| TaskError::InputSelector { name: name.into(), source })?,
    };
    if value.is_null() {
        return Ok(());
    }
    let kind = component.input_definitions.parameters.get(name).map(crate::ParameterSpec::kind);
    let value = match values::convert(value.clone(), kind.unwrap_or(ParameterType::Unspecified)) {
        Ok(value) => value,
        // The SDK only guesses the types of the inputs of a loop.
        Err(_) if component.is_dag() => value,
        Err(source) => return Err(TaskError::InputType { name: name.into(), source }),
    };
    inputs.parameters.insert(name.to_owned(), value);
    Ok(())
}

/// Sets missing parameters to their defaults.
pub(super) fn apply_defaults(component: &Component, inputs: &mut Inputs) {
    for (name, spec) in &component.input_definitions.parameters {
        if let Some(value) = spec.default_value.clone().filter(|value| !value.is_null()) {
            inputs.parameters.entry(name.clone()).or_insert_with(|| values::normalize(value));
        }
    }
}
