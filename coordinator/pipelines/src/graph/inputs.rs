//! What a task takes.

use serde_json::{Value, json};

use super::{Siblings, Walk};
use crate::artifact::Inputs;
use crate::contract::{Attempt, Contract, StepId};
use crate::error::TaskError;
use crate::expression;
use crate::placeholders::Placeholders;
use crate::run::TaskState;
use crate::spec::{Component, ParameterInput, ParameterType, Task};
use crate::values;

impl Walk<'_> {
    /// Finds everything that there is. What is missing counts only where a step reads it: the SDK hands down more than it has.
    pub(super) fn inputs(
        &self,
        name: &str,
        task: &Task,
        outer: &Inputs,
        place: &str,
        siblings: &Siblings<'_>,
    ) -> Result<Inputs, TaskError> {
        let Some(component) = self.pipeline.component(task) else { return Ok(Inputs::default()) };
        let mut inputs = Inputs::default();
        for (name, source) in &task.inputs.artifacts {
            let found = match (&source.task_output_artifact, &source.component_input_artifact) {
                (Some(output), _) => siblings
                    .get(&*output.producer_task)
                    .and_then(|task| task.outputs.artifacts.get(&output.output_artifact_key)),
                (None, Some(input)) => outer.artifacts.get(input),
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
        // Constants may name other inputs of the task.
        for (name_of, source, value) in templates {
            let id = StepId::new(&self.run.id, place, Attempt::default());
            let folder = String::new();
            let contract =
                Contract { run: self.run, id: &id, task: name, component, inputs: &inputs, folder };
            let value = Placeholders { contract: &contract }.value(&value)?;
            insert(component, &mut inputs, name_of, source, value)?;
        }
        if component.is_dag() {
            fill_in(component, &mut inputs);
        }
        if let Some(executor) = &component.executor_label {
            let find = |source: &_| self.platform_parameter(source, outer, siblings);
            inputs.settings = self.run.platform.settings(executor, &find)?;
        }
        Ok(inputs)
    }

    /// A parameter that the platform's part names. Older compilers call it as it is called outside of loops and conditions.
    fn platform_parameter(
        &self,
        source: &ParameterInput,
        outer: &Inputs,
        siblings: &Siblings<'_>,
    ) -> Result<Option<Value>, TaskError> {
        let handed_down = |name: &str| outer.parameters.get(&format!("pipelinechannel--{name}"));
        let mut found = self.parameter(source, outer, siblings);
        if let (None, Some(name)) = (&found, &source.component_input_parameter) {
            found = handed_down(name).or(self.run.parameters.get(name)).cloned();
        }
        if let (None, Some(output)) = (&found, &source.task_output_parameter) {
            let (task, name) = (&output.producer_task, &output.output_parameter_key);
            let value = handed_down(&format!("{task}-{name}")).ok_or_else(|| {
                TaskError::MissingPlatformInput { task: task.clone(), output: name.clone() }
            })?;
            found = Some(value.clone());
        }
        match (found, &*source.parameter_expression_selector) {
            (found @ None, _) | (found, "") => Ok(found),
            (Some(value), selector) => Ok(Some(expression::select(selector, &value)?)),
        }
    }

    fn parameter(
        &self,
        source: &ParameterInput,
        outer: &Inputs,
        siblings: &Siblings<'_>,
    ) -> Option<Value> {
        if let Some(output) = &source.task_output_parameter {
            let task = siblings.get(&*output.producer_task)?;
            return task.outputs.parameters.get(&output.output_parameter_key).cloned();
        }
        if let Some(name) = &source.component_input_parameter {
            return outer.parameters.get(name).cloned();
        }
        if let Some(value) = &source.runtime_value {
            let named = || outer.parameters.get(value.runtime_parameter.as_ref()?).cloned();
            return value.constant.clone().map(values::plain).or_else(named);
        }
        let name = &source.task_final_status.as_ref()?.producer_task;
        let task = siblings.get(&**name)?;
        let error = match &task.error {
            // UNKNOWN, as gRPC has it.
            Some(why) if task.state == TaskState::Failed => json!({"code": 2, "message": why}),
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

/// The words of upstream's metadata store, which is where exit tasks get them from.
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
    source: &ParameterInput,
    value: Value,
) -> Result<(), TaskError> {
    let value = match &*source.parameter_expression_selector {
        "" => value,
        selector => expression::select(selector, &value)
            .map_err(|source| TaskError::InputSelector { name: name.into(), source })?,
    };
    if value.is_null() {
        return Ok(());
    }
    let kind = component.input_definitions.parameters.get(name).map(crate::ParameterSpec::kind);
    let value = match values::fit(value.clone(), kind.unwrap_or(ParameterType::Unspecified)) {
        Ok(value) => value,
        // For what it hands into a loop, the SDK guesses a type.
        Err(_) if component.is_dag() => value,
        Err(source) => return Err(TaskError::InputType { name: name.into(), source }),
    };
    inputs.parameters.insert(name.to_owned(), value);
    Ok(())
}

/// Puts in the defaults of what is missing.
pub(super) fn fill_in(component: &Component, inputs: &mut Inputs) {
    for (name, spec) in &component.input_definitions.parameters {
        if let Some(value) = spec.default_value.clone().filter(|value| !value.is_null()) {
            inputs.parameters.entry(name.clone()).or_insert_with(|| values::plain(value));
        }
    }
}
