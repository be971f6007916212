//! Serves the comparisons of jobs and of pipeline runs.

use muster_apimachinery::{ApiStatus, Query, StatusReason};
use muster_apiserver::response::driver_status;
use muster_apiserver::{Caller, RestContext};
use muster_controllers::RunProgress;
use muster_folders::Store;
use muster_model::Uid;
use muster_run_records::comparison::{compare, run_name};
use muster_run_records::pipeline_values::{PLOTTED_METADATA, progress_of, task_label};
use serde_json::{Map, Value, json};

use super::run;
use super::subject::{Result, Subject, not_found};
use super::view::View;

/// How many runs the page shows side by side.
const MAX_COMPARED_RUNS: usize = 5;
/// Maximum number of artifacts per run whose curves and matrices are drawn.
const MAX_PLOTS: usize = 8;

/// Compares the jobs whose uids the page gives.
pub(super) async fn of_jobs(
    context: &RestContext,
    store: Store,
    caller: Caller,
    query: &Query,
) -> Result {
    let uids = query.get("with").unwrap_or_default().split(',').take(MAX_COMPARED_RUNS);
    let uids: Vec<Uid> = uids.map(|uid| Uid(uid.to_owned())).collect();
    let rendered = context.driver.render(move |state| {
        let mut runs = Vec::new();
        for uid in &uids {
            let key = state.job_by_uid(uid).and_then(|id| state.job_key(id));
            let key = key.ok_or_else(|| not_found(format!("The run {uid} was deleted.")))?;
            let subject = Subject::new(&key.kind.0, key.namespace.as_str(), key.name.as_str())?;
            // The usual refusal would reveal the job's name.
            subject.require(&caller, "get").map_err(|_| {
                ApiStatus::new(StatusReason::Forbidden, format!("You may not see the run {uid}."))
            })?;
            runs.push(run_name(&subject));
        }
        Ok(json!(compare(state, &caller, &runs, Some(&store))?))
    });
    rendered.await.map_err(|error| driver_status(&error))?
}

/// Compares a run with those that its page names. Returns `None` if it names none.
pub(super) fn side_by_side(view: View<'_>, subject: &Subject) -> Result<Option<Value>> {
    let ids = view.list("with").take(MAX_COMPARED_RUNS - 1);
    let others = ids.map(|id| view.by_id("PipelineRun", "run", id)).collect::<Result<Vec<_>>>()?;
    if others.is_empty() {
        return Ok(None);
    }

    let mut names = Vec::new();
    let mut rows = Vec::new();
    let mut drawn = Vec::new();
    for run in [subject].into_iter().chain(&others) {
        names.push(run_name(run));
        rows.push(run::row(view, &run.key(), run.object(view.state)?));
        drawn.push(plots(&progress_of(view.state, run)?));
    }
    let mut comparison = json!(compare(view.state, view.caller, &names, None)?);
    comparison["runs"] = json!(rows);
    comparison["plots"] = json!(drawn);
    Ok(Some(comparison))
}

/// Returns the metadata of a run's artifacts that have a curve or a matrix.
fn plots(run: &RunProgress) -> Map<String, Value> {
    let steps = run.progress.tasks.iter().filter(|task| task.step.is_some());
    let artifacts = steps.flat_map(|task| {
        task.outputs.artifacts.iter().filter_map(move |(name, artifacts)| {
            let metadata = &artifacts.first()?.metadata;
            let is_plotted = PLOTTED_METADATA.iter().any(|key| metadata.contains_key(*key));
            is_plotted.then(|| (format!("{}: {name}", task_label(task)), json!(metadata)))
        })
    });
    artifacts.take(MAX_PLOTS).collect()
}
