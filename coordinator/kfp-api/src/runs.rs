//! The handlers for pipeline runs.

use muster_apimachinery::ApiStatus;
use muster_controllers::run_progress;
use muster_kinds::pipelines::{RunSpec, RunState, RunStatus, VersionReference};
use muster_kinds::{ResourceStatus, UnreadableStatus};
use muster_uploads::{object_name, set_if_not_empty};
use serde_json::{Map, Value, json};

use super::experiments::{self, storage_state};
use super::listing::{ListSchema, page};
use super::package::combine_specs;
use super::request::{Request, Result, field, text};
use super::stored::{RUN, RunSummary, StoredObject};
use super::{tasks, uploads};

/// How much of a display name becomes part of the name of a run.
const MAX_NAME_PREFIX_LEN: usize = 40;
/// The gRPC code of internal errors.
const INTERNAL: u8 = 13;

pub(super) const RUNS: ListSchema = ListSchema {
    key: "runs",
    id: "run_id",
    fields: &[
        "display_name",
        "created_at",
        "finished_at",
        "scheduled_at",
        "description",
        "storage_state",
        "state",
        "namespace",
        "experiment_id",
        "recurring_run_id",
    ],
};

/// Renders the fields of a run that do not depend on its status.
fn row_without_status(run: &StoredObject<RunSummary>) -> Value {
    let RunSummary {
        display_name,
        description,
        experiment,
        recurring_run,
        scheduled_time,
        archived,
        ..
    } = &run.spec;

    let non_empty_or =
        |text: &str, other: &str| if text.is_empty() { other.to_owned() } else { text.to_owned() };
    let mut row = json!({
        "run_id": run.uid,
        "display_name": non_empty_or(display_name, &run.key.name),
        "created_at": run.created,
        "scheduled_at": non_empty_or(scheduled_time, &run.created),
        "finished_at": "1970-01-01T00:00:00Z",
        "state": "RUNTIME_STATE_UNSPECIFIED",
        "storage_state": storage_state(*archived),
        "experiment_id": experiment,
    });
    set_if_not_empty(&mut row, "description", description);
    set_if_not_empty(&mut row, "recurring_run_id", recurring_run);
    row
}

/// Renders a run in the format of the API, without its pipeline.
fn row(run: &StoredObject<RunSummary>, status: &RunStatus) -> Value {
    let mut row = row_without_status(run);
    row["state"] = json!(status.state_after(run.spec.retries));
    set_if_not_empty(&mut row, "finished_at", &status.completion_time);
    if status.state == RunState::Failed {
        row["error"] = json!({"code": 2, "message": status.error});
    }

    let history = status.history.iter();
    let history = history.map(|entry| json!({"update_time": entry.since, "state": entry.state}));
    row["state_history"] = history.collect();
    row
}

/// Renders a run for a list, which one unreadable status must not fail.
fn list_row(run: &StoredObject<RunSummary>) -> Value {
    match RunStatus::read(&run.key, run.status.as_deref()) {
        Ok(status) => row(run, &status),
        Err(error) => with_error(row_without_status(run), &error),
    }
}

/// Adds the reason why its status is missing to a row.
pub(super) fn with_error(mut row: Value, error: &UnreadableStatus) -> Value {
    row["error"] = json!({"code": INTERNAL, "message": error.to_string()});
    row
}

/// Adds the pipeline and its parameters to a row.
pub(super) fn with_pipeline(mut row: Value, spec: RunSpec) -> Value {
    if let Some(VersionReference { pipeline_id, pipeline_version_id }) = spec.pipeline_version {
        row["pipeline_version_reference"] =
            json!({"pipeline_id": pipeline_id, "pipeline_version_id": pipeline_version_id});
    }
    if !spec.pipeline_spec.is_null() {
        row["pipeline_spec"] = combine_specs(spec.pipeline_spec, spec.platform_spec);
    }
    row["runtime_config"] = json!({"parameters": spec.parameters});
    set_if_not_empty(&mut row["runtime_config"], "pipeline_root", &spec.pipeline_root);
    row
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let (namespace, experiment) = experiments::list_scope(request).await?;
    let runs = request.list::<RunSummary>(RUN, &namespace).await?;
    let is_wanted = |run: &&StoredObject<RunSummary>| {
        experiment.as_ref().is_none_or(|experiment| run.spec.experiment == *experiment)
    };
    let rows = runs.iter().filter(is_wanted).map(list_row).collect();
    let snapshot = request.state().await?;
    page(&RUNS, rows, &request.query, |row| {
        let id = text(&row, "run_id");
        match muster_controllers::run_spec(&snapshot, &id) {
            Ok(Some(spec)) => with_pipeline(row, spec),
            Ok(None) => row,
            Err(error) => with_error(row, &error),
        }
    })
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let run = request.find::<RunSummary>(RUN, "get", id).await?;
    let snapshot = request.state().await?;
    let mut row = row(&run, &RunStatus::read(&run.key, run.status.as_deref())?);
    let progress = match run_progress(&snapshot, &run.key) {
        Ok(progress) => progress,
        Err(error) => return Ok(with_error(row, &error)),
    };
    if let Some(progress) = progress {
        row["run_details"] =
            json!({"task_details": tasks::details(&snapshot, &run.key, id, &progress)});
        row = with_pipeline(row, progress.spec);
    }
    Ok(row)
}

/// Builds the part of the spec that runs and recurring runs share: the pipeline, its parameters and
/// the experiment.
pub(super) async fn common_spec(request: &Request<'_>, body: &Value, experiment: &str) -> Result {
    let mut spec = json!({"experiment": experiment});
    for name in ["display_name", "description"] {
        set_if_not_empty(
            &mut spec,
            if name == "display_name" { "displayName" } else { name },
            &text(body, name),
        );
    }

    let config = field(body, "runtime_config");
    if let Some(parameters) = field(config, "parameters").as_object() {
        spec["parameters"] = parameters.clone().into();
    }

    set_if_not_empty(&mut spec, "pipelineRoot", &text(config, "pipeline_root"));
    let reference = field(body, "pipeline_version_reference");
    let given = field(body, "pipeline_spec");
    let (pipeline, platform) = if reference.is_object() {
        let pipeline = text(reference, "pipeline_id");
        let version = text(reference, "pipeline_version_id");
        let version = uploads::resolve_version(request, &pipeline, &version).await?;
        spec["pipelineVersion"] =
            json!({"pipelineId": pipeline, "pipelineVersionId": version.id.0});
        (version.spec.pipeline_spec, version.spec.platform_spec)
    } else if given.is_object() {
        let nested = field(given, "pipeline_spec");
        if nested.is_object() {
            (nested.clone(), field(given, "platform_spec").clone())
        } else {
            (given.clone(), Value::Null)
        }
    } else {
        let message = "a run needs a pipeline_spec or a pipeline_version_reference";
        return Err(ApiStatus::bad_request(message));
    };
    spec["pipelineSpec"] = pipeline;

    if platform.is_object() {
        spec["platformSpec"] = platform;
    }
    Ok(spec)
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let (experiment, namespace) = experiments::for_new_run(request, &body).await?;
    let spec = common_spec(request, &body, &experiment).await?;
    let id = request.create_named(RUN, &namespace, &name_prefix(&spec), &spec).await?;
    get(request, &id).await
}

/// Returns the start of a new run's name: its display name, so that users find it under that name
/// in every list, or else the name of its pipeline.
fn name_prefix(spec: &Value) -> String {
    let display_name = spec["displayName"].as_str().unwrap_or_default().to_ascii_lowercase();
    let words = display_name.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut name = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-");
    name.truncate(MAX_NAME_PREFIX_LEN);

    if !name.starts_with(|letter: char| letter.is_ascii_alphabetic()) {
        name = object_name(spec["pipelineSpec"]["pipelineInfo"]["name"].as_str().unwrap_or("run"));
    }
    format!("{}-", name.trim_end_matches('-'))
}

pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let run = request.find::<RunSummary>(RUN, "delete", id).await?;
    request.delete(RUN, &run.key).await
}

/// Archives, restores, terminates or retries a run, depending on `verb`.
pub(super) async fn change(request: &Request<'_>, id: &str, verb: &str) -> Result {
    let run = request.find::<RunSpec>(RUN, "patch", id).await?;
    let status = RunStatus::read(&run.key, run.status.as_deref())?;
    let mut change = Map::new();
    match verb {
        // Clients terminate every run that they started, even if it has already finished.
        "terminate" if status.state.is_final() => return Ok(json!({})),
        "terminate" => drop(change.insert("terminate".into(), true.into())),
        "retry" if !status.state.can_retry() => {
            let message = format!(
                "only a failed or canceled run can be retried, but this run is {}",
                status.state
            );
            return Err(ApiStatus::bad_request(message));
        }
        "retry" => {
            change.insert("retries".into(), (run.spec.retries + 1).into());
            change.insert("terminate".into(), false.into());
        }
        verb => drop(change.insert("archived".into(), (verb == "archive").into())),
    }
    request.patch(RUN, &run.key, change.into()).await?;
    Ok(json!({}))
}

#[cfg(test)]
mod tests {
    use muster_model::ObjectKey;

    use super::*;

    fn stored(status: &str) -> StoredObject<RunSummary> {
        let key = ObjectKey { resource: "r".into(), namespace: "team".into(), name: "a".into() };
        let created = "2026-01-01T00:00:00.000Z".into();
        let spec = RunSummary::default();
        StoredObject { key, uid: "id".into(), created, spec, status: Some(status.into()) }
    }

    #[test]
    fn a_run_is_named_after_its_display_name() {
        for (display_name, prefix) in [
            ("first", "first-"),
            ("Wide net (v2)", "wide-net-v2-"),
            ("", "digits-"),
            ("2026", "digits-"),
            ("\u{5b9f}\u{9a13}", "digits-"),
            (&"abc ".repeat(30), &"abc-".repeat(10)),
        ] {
            let pipeline = json!({"pipelineInfo": {"name": "digits"}});
            let spec = json!({"displayName": display_name, "pipelineSpec": pipeline});
            assert_eq!(name_prefix(&spec), prefix);
        }
    }

    #[test]
    fn a_run_with_an_unreadable_status_is_listed_with_its_error() {
        let readable = list_row(&stored(r#"{"state":"RUNNING"}"#));
        assert_eq!(readable["state"], "RUNNING");
        assert_eq!(readable.get("error"), None);

        for status in [r#"{"state":"PAUSED"}"#, "{"] {
            let row = list_row(&stored(status));
            assert_eq!(row["run_id"], "id");
            assert_eq!(row["state"], "RUNTIME_STATE_UNSPECIFIED");
            assert!(text(&row["error"], "message").contains("cannot be read"), "{row}");
        }
    }
}
