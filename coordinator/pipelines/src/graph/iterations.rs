//! Loops.

use serde_json::Value;

use super::{Done, Walk};
use crate::artifact::Inputs;
use crate::error::TaskError;
use crate::run::{TaskProgress, TaskState};
use crate::spec::{Component, Task};
use crate::values;

/// What each iteration of a loop takes; `None`: the task is no loop.
pub(super) fn of(
    task: &Task,
    component: &Component,
    inputs: &Inputs,
) -> Result<Option<Vec<Inputs>>, TaskError> {
    if let Some(iterator) = &task.parameter_iterator {
        let (items, used) = match (&iterator.items.raw, &iterator.items.input_parameter) {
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
            Value::String(text) => serde_json::from_str(text).ok().map(values::plain),
            other => Some(other.clone()),
        };
        let Some(Value::Array(list)) = list else {
            return Err(TaskError::LoopInputNotAList(items));
        };
        let kind = component.input_definitions.parameters.get(&iterator.item_input);
        let kind = kind.map(crate::ParameterSpec::kind).unwrap_or_default();
        // Each iteration gets a copy of the inputs; of the whole list only if a task takes it.
        let mut shared = inputs.clone();
        let tasks = component.dag.iter().flat_map(|dag| dag.tasks.values());
        let mut sources = tasks.flat_map(|task| task.inputs.parameters.values());
        if let Some(used) = used
            && sources.all(|source| source.component_input_parameter.as_deref() != Some(used))
        {
            shared.parameters.remove(used);
        }
        let iterations = list.into_iter().map(|item| {
            let mut inputs = shared.clone();
            let item = values::fit(item, kind).map_err(TaskError::LoopItemType)?;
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
    let iterations = list.iter().map(|item| {
        let mut inputs = shared.clone();
        inputs.artifacts.insert(iterator.item_input.clone(), vec![item.clone()]);
        inputs
    });
    Ok(Some(iterations.collect()))
}

impl Walk<'_> {
    pub(super) fn iterate(
        &self,
        task: &Task,
        component: &Component,
        iterations: Vec<Inputs>,
        place: &str,
    ) -> Done {
        let mut done: Vec<(String, Done)> = Vec::with_capacity(iterations.len());
        for (index, inputs) in iterations.iter().enumerate() {
            let path = format!("{place}.{index}");
            let mut one = self.component(task, component, inputs, &path);
            if component.is_dag() {
                one.tasks.insert(0, TaskProgress::iteration(&path, &one));
            }
            done.push((path, one));
        }
        hold_back(&mut done, task.iterator_policy.parallelism_limit);
        let named =
            done.iter().map(|(path, one)| (path.rsplit('/').next().unwrap_or_default(), one));
        let mut all = Done::together(named);
        if all.state == TaskState::Succeeded {
            collect(component, &done, &mut all);
        }
        for (_, one) in done {
            all.start.extend(one.start);
            all.tasks.extend(one.tasks);
        }
        all
    }
}

/// Lets no more iterations begin than may run at a time, and none after a failure.
fn hold_back(done: &mut [(String, Done)], limit: i64) {
    let has_failed = done.iter().any(|(_, one)| one.state == TaskState::Failed);
    let active = done.iter().filter(|(_, one)| one.has_begun && !one.state.is_final()).count();
    let limit = usize::try_from(limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
    let mut room = limit.saturating_sub(active);
    for (_, one) in done.iter_mut().filter(|(_, one)| !one.has_begun && !one.state.is_final()) {
        if has_failed {
            *one = Done::because(TaskState::Skipped, "another iteration has failed before");
        } else if room == 0 {
            one.start.clear();
        } else {
            room -= 1;
        }
    }
}

/// Makes lists of what the iterations gave. Of artifacts there is one list, whatever loops are within.
fn collect(component: &Component, done: &[(String, Done)], to: &mut Done) {
    for name in component.output_definitions.parameters.keys() {
        let all = done.iter().filter_map(|(_, one)| one.outputs.parameters.get(name));
        to.outputs.parameters.insert(name.clone(), all.cloned().collect());
    }
    for name in component.output_definitions.artifacts.keys() {
        let all = done.iter().filter_map(|(_, one)| one.outputs.artifacts.get(name));
        to.outputs.artifacts.insert(name.clone(), all.flatten().cloned().collect());
    }
}

impl TaskProgress {
    fn iteration(path: &str, done: &Done) -> Self {
        Self {
            path: path.to_owned(),
            name: path.rsplit('/').next().unwrap_or_default().to_owned(),
            state: done.state,
            error: done.error.clone(),
            step: None,
            inputs: Value::Null,
            outputs: done.outputs.clone(),
        }
    }
}
