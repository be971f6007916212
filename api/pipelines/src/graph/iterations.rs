//! Evaluates loops.

use serde_json::Value;

use super::scope::Context;
use super::{Evaluation, Evaluator, sizes};
use crate::artifact::Inputs;
use crate::error::TaskError;
use crate::run::{TaskProgress, TaskState};
use crate::spec::{Component, Task};
use crate::values;

/// Returns the inputs of each iteration, or `None` if the task is not a loop.
pub(super) fn inputs_per_iteration(
    task: &Task,
    component: &Component,
    inputs: &Inputs,
) -> Result<Option<Vec<Inputs>>, TaskError> {
    if let Some(iterator) = &task.parameter_iterator {
        let (items, list_input) = match (&iterator.items.raw, &iterator.items.input_parameter) {
            (Some(raw), _) => (Value::String(raw.clone()), None),
            (None, name) => {
                let name = name.as_deref().unwrap_or_default();
                let value = inputs.parameters.get(name).cloned();
                (
                    value.ok_or_else(|| TaskError::MissingLoopInput { name: name.into() })?,
                    Some(name),
                )
            }
        };

        let list = match &items {
            Value::String(text) => serde_json::from_str(text).ok().map(values::normalize),
            other => Some(other.clone()),
        };
        let Some(Value::Array(list)) = list else {
            return Err(TaskError::LoopInputNotAList(items));
        };

        let kind = component.input_definitions.parameters.get(&iterator.item_input);
        let kind = kind.map(crate::ParameterSpec::kind).unwrap_or_default();
        // Each iteration gets a copy of the inputs. The whole list is included only if a task uses
        // it.
        let mut shared = inputs.clone();
        let tasks = component.dag.iter().flat_map(|dag| dag.tasks.values());
        let mut sources = tasks.flat_map(|task| task.inputs.parameters.values());
        if let Some(list_input) = list_input
            && sources.all(|source| source.component_input_parameter.as_deref() != Some(list_input))
        {
            shared.parameters.remove(list_input);
        }

        sizes::check_loop(sizes::of_inputs(&shared).saturating_mul(list.len()), list.len())?;
        let iterations = list.into_iter().map(|item| {
            let mut inputs = shared.clone();
            let item = values::convert(item, kind).map_err(TaskError::LoopItemType)?;
            inputs.parameters.insert(iterator.item_input.clone(), item);
            Ok(inputs)
        });

        return iterations.collect::<Result<_, _>>().map(Some);
    }

    let Some(iterator) = &task.artifact_iterator else { return Ok(None) };
    let name = &iterator.items.input_artifact;
    let Some(list) = inputs.artifacts.get(name) else {
        return Err(TaskError::MissingLoopInput { name: name.clone() });
    };

    let mut shared = inputs.clone();
    let tasks = component.dag.iter().flat_map(|dag| dag.tasks.values());
    let mut sources = tasks.flat_map(|task| task.inputs.artifacts.values());
    if sources.all(|source| source.component_input_artifact.as_ref() != Some(name)) {
        shared.artifacts.remove(name);
    }

    sizes::check_loop(sizes::of_inputs(&shared).saturating_mul(list.len()), list.len())?;
    let iterations = list.iter().map(|item| {
        let mut inputs = shared.clone();
        inputs.artifacts.insert(iterator.item_input.clone(), vec![item.clone()]);
        inputs
    });

    Ok(Some(iterations.collect()))
}

impl Evaluator<'_> {
    pub(super) fn iterate(
        &self,
        task: &Task,
        component: &Component,
        iterations: Vec<Inputs>,
        task_path: &str,
        context: Context<'_>,
    ) -> Evaluation {
        let mut evaluations: Vec<(String, Evaluation)> = Vec::with_capacity(iterations.len());
        let mut task_bytes = 0;
        // The steps of new iterations may be dropped below, so they must not crowd out the others.
        let mut new_bytes = 0;
        let mut started_bytes = 0;
        for (index, inputs) in iterations.iter().enumerate() {
            let path = format!("{task_path}.{index}");
            let defers = |bytes| context.defers_starts || bytes >= sizes::MAX_PREPARED_BYTES;
            let evaluate = |defers_starts| {
                let mut context = context;
                context.defers_starts = defers_starts;
                self.component(task, component, inputs, &path, context)
            };

            let mut iteration = evaluate(defers(new_bytes) || defers(started_bytes));
            if iteration.has_started && !iteration.state.is_final() {
                if defers(new_bytes) && !defers(started_bytes) {
                    iteration = evaluate(false);
                }
                started_bytes += sizes::of_starts(&iteration);
            } else {
                new_bytes += sizes::of_starts(&iteration);
            }

            task_bytes += sizes::of_tasks(&iteration);
            if let Err(error) = sizes::check_loop(task_bytes, iterations.len()) {
                return Evaluation::failed(&error);
            }
            if component.is_dag() {
                iteration.tasks.insert(0, TaskProgress::of_iteration(&path, &iteration));
            }
            evaluations.push((path, iteration));
        }

        let limit = task.iterator_policy.parallelism_limit;
        limit_starts(&mut evaluations, limit, self.run.keep_going);
        let named = evaluations
            .iter()
            .map(|(path, iteration)| (path.rsplit('/').next().unwrap_or_default(), iteration));
        let mut combined = Evaluation::combine(named);
        if combined.state == TaskState::Succeeded {
            collect_outputs(component, &evaluations, &mut combined);
        }
        for (_, iteration) in evaluations {
            combined.absorb(iteration);
        }

        combined
    }
}

/// Limits the iterations that start to the parallelism limit, and skips those that have not started
/// after a failure, unless the run keeps going.
fn limit_starts(evaluations: &mut [(String, Evaluation)], limit: i64, keep_going: bool) {
    let has_failed = evaluations.iter().any(|(_, iteration)| iteration.state == TaskState::Failed);
    let active = evaluations
        .iter()
        .filter(|(_, iteration)| iteration.has_started && !iteration.state.is_final())
        .count();
    let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let mut free_slots = limit.saturating_sub(active);
    for (_, iteration) in evaluations
        .iter_mut()
        .filter(|(_, iteration)| !iteration.has_started && !iteration.state.is_final())
    {
        if has_failed && !keep_going {
            *iteration = Evaluation::with_reason(
                TaskState::Skipped,
                "another iteration failed before it started",
            );
        } else if free_slots == 0 {
            iteration.start.clear();
        } else {
            free_slots -= 1;
        }
    }
}

/// Collects the outputs of the iterations into lists. The artifacts of nested loops are flattened
/// into one list.
fn collect_outputs(
    component: &Component,
    evaluations: &[(String, Evaluation)],
    combined: &mut Evaluation,
) {
    for name in component.output_definitions.parameters.keys() {
        let items =
            evaluations.iter().filter_map(|(_, iteration)| iteration.outputs.parameters.get(name));
        combined.outputs.parameters.insert(name.clone(), items.cloned().collect());
    }
    for name in component.output_definitions.artifacts.keys() {
        let items =
            evaluations.iter().filter_map(|(_, iteration)| iteration.outputs.artifacts.get(name));
        combined.outputs.artifacts.insert(name.clone(), items.flatten().cloned().collect());
    }
}

impl TaskProgress {
    fn of_iteration(path: &str, evaluation: &Evaluation) -> Self {
        Self {
            path: path.to_owned(),
            name: path.rsplit('/').next().unwrap_or_default().to_owned(),
            state: evaluation.state,
            error: evaluation.error.clone(),
            step: None,
            is_distributed: false,
            inputs: Value::Null,
            outputs: evaluation.outputs.clone(),
        }
    }
}
