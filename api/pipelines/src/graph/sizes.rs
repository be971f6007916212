//! Estimates the memory of an evaluation, so that a loop cannot multiply it without a limit.

use serde_json::Value;

use super::Evaluation;
use crate::artifact::Inputs;
use crate::error::TaskError;
use crate::run::Step;

/// The limit on the inputs of all iterations of a loop.
const MAX_LOOP_BYTES: usize = 64 << 20;
/// A loop prepares no more steps in one evaluation once those that it has take this much.
pub(super) const MAX_PREPARED_BYTES: usize = 4 << 20;
/// What a task or an artifact takes besides its values.
const ENTRY_BYTES: usize = 200;

/// Fails if the inputs of a loop's iterations take too much.
pub(super) fn check_loop(bytes: usize, iterations: usize) -> Result<(), TaskError> {
    if bytes > MAX_LOOP_BYTES {
        return Err(TaskError::LoopTooLarge { iterations, limit_mib: MAX_LOOP_BYTES >> 20 });
    }
    Ok(())
}

pub(super) fn of_inputs(inputs: &Inputs) -> usize {
    let parameters: usize = inputs.parameters.values().map(of_value).sum();
    let artifacts: usize = inputs.artifacts.values().map(Vec::len).sum();
    parameters + artifacts * ENTRY_BYTES
}

pub(super) fn of_tasks(evaluation: &Evaluation) -> usize {
    evaluation.tasks.iter().map(|task| ENTRY_BYTES + of_value(&task.inputs)).sum()
}

pub(super) fn of_starts(evaluation: &Evaluation) -> usize {
    evaluation.start.iter().map(of_step).sum()
}

fn of_step(step: &Step) -> usize {
    let program = &step.program;
    let values = program.env.iter().map(|(_, value)| value);
    let words: usize =
        program.command.iter().chain(&program.args).chain(values).map(String::len).sum();
    ENTRY_BYTES + words + step.parameters.values().map(of_value).sum::<usize>()
}

fn of_value(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len() + 2,
        Value::Array(items) => items.iter().map(of_value).sum::<usize>() + 2,
        Value::Object(fields) => {
            fields.iter().map(|(key, field)| key.len() + of_value(field)).sum()
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => 4,
    }
}
