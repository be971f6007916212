//! The errors that fail a task.

use serde_json::Value;

use crate::contract::OUTPUT_FILE;
use crate::expression::ExpressionError;
use crate::placeholders::PlaceholderError;
use crate::values::{self, TypeError};

/// Why a step has failed that the deadline of its run has ended or kept from starting.
pub const DEADLINE_EXCEEDED: &str = "the run exceeded the activeDeadlineSeconds of its pipeline";

/// Why a task cannot start, or why its outputs are not accepted. The message is shown after the
/// name of the task.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskError {
    #[error(transparent)]
    Expression(#[from] ExpressionError),
    #[error(transparent)]
    Placeholder(#[from] PlaceholderError),

    #[error("input {name}: {source}")]
    InputSelector { name: String, source: ExpressionError },
    #[error("input {name}: {source}")]
    InputType { name: String, source: TypeError },
    #[error("no value is provided for the required input {}", names.join(", "))]
    MissingInputs { names: Vec<String> },
    #[error("it uses the output {output} of {task}, which has no value")]
    MissingValue { task: String, output: String },
    #[error(
        "{task} did not write its output {output}, which is needed as the input {input}; make it \
         write a file or a folder at the path of that output"
    )]
    UnwrittenInput { task: String, output: String, input: String },
    #[error("the item of the loop has no value for the field {field}")]
    MissingItemField { field: String },

    #[error("the loop's input {name} has no value")]
    MissingLoopInput { name: String },
    #[error("the loop needs a list, not {}", values::abbreviate(.0))]
    LoopInputNotAList(Value),
    #[error("an item of the loop: {0}")]
    LoopItemType(#[source] TypeError),
    #[error(
        "the inputs of the loop's {iterations} iterations exceed {limit_mib} MiB together; pass \
         large values as artifacts, or use fewer iterations"
    )]
    LoopTooLarge { iterations: usize, limit_mib: usize },

    #[error("its component is not defined")]
    MissingComponent,
    #[error("its executor {label} is not defined")]
    MissingExecutor { label: String },
    #[error("its executor {label} has no container")]
    MissingContainer { label: String },
    #[error("the importer has no URI")]
    MissingImporterUri,

    #[error("its platform settings use the output {output} of {task}; make it run after that task")]
    MissingPlatformInput { task: String, output: String },
    #[error("{setting} in its platform settings is not a parameter: {source}")]
    InvalidPlatformParameter { setting: Value, source: serde_json::Error },
    #[error("{setting} in its platform settings has no {field}")]
    MissingPlatformField { setting: Value, field: String },

    #[error("its {OUTPUT_FILE} cannot be read: {0}")]
    InvalidOutputFile(#[source] serde_json::Error),
    #[error("output {name}: {source}")]
    OutputType { name: String, source: TypeError },
    #[error("output {name}: the step wrote none")]
    MissingOutput { name: String },
    #[error("output {name}: none of the tasks that could produce it has run")]
    NoProducerRan { name: String },
}
