//! The parameters, results and task names of a pipeline run, as pages and comparisons show them.

use muster_apiserver::subject::{Result, Subject};
use muster_controllers::{RunProgress, run_progress};
use muster_kinds::pipelines::RunSpec;
use muster_model::secrets::value_without_secrets;
use muster_pipelines::{Pipeline, TaskProgress};
use muster_state::State;
use serde_json::{Map, Value};

use crate::text::{hidden, truncate_text};

/// How many parameters or results are shown.
const MAX_VALUES: usize = 50;
/// The metadata of `ClassificationMetrics` that is drawn instead of listed.
pub const PLOTTED_METADATA: [&str; 3] =
    ["confusionMatrix", "confidenceMetrics", "evaluationSlices"];

/// Returns the spec of a run, and the state of its tasks.
///
/// # Errors
/// If the run does not exist, or is unreadable.
pub fn progress_of(state: &State, subject: &Subject) -> Result<RunProgress> {
    run_progress(state, &subject.key())?.ok_or_else(|| subject.missing())
}

/// Returns the parameters of a run, including those that have their default values.
pub fn used_parameters(spec: &RunSpec) -> Map<String, Value> {
    match Pipeline::read(&spec.pipeline_spec) {
        Ok(pipeline) => parameters_of(&pipeline, &spec.parameters),
        Err(_) => display_values(&spec.parameters),
    }
}

/// Returns the `given` parameters, with the defaults of the pipeline for the others.
pub fn parameters_of(pipeline: &Pipeline, given: &Map<String, Value>) -> Map<String, Value> {
    pipeline.parameters(given).map_or_else(|_| display_values(given), |all| display_values(&all))
}

/// Returns the name that the graph shows for a task, with its iterations if it is in a loop.
pub fn task_label(task: &TaskProgress) -> String {
    let groups = task.path.split('/').rev().skip(1);
    let indexes = groups.filter_map(|group| group.rsplit_once('.')?.1.parse::<u32>().ok());
    let iterations: String =
        indexes.fold(String::new(), |inner, index| format!("[{index}]{inner}"));
    truncate_text(&task.name) + &iterations
}

/// Returns a value as a short text without secrets.
pub fn display_named_value(name: &str, value: &Value) -> Value {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    truncate_text(&value_without_secrets(name, &text, hidden)).into()
}

/// Returns the first values as short texts without secrets.
pub fn display_values<'d>(
    values: impl IntoIterator<Item = (&'d String, &'d Value)>,
) -> Map<String, Value> {
    let values = values.into_iter().take(MAX_VALUES);
    values.map(|(name, value)| (truncate_text(name), display_named_value(name, value))).collect()
}
