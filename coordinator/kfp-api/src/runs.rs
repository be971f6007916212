//! Runs.

use muster_apimachinery::ApiStatus;
use muster_controllers::run_progress;
use muster_kinds::pipeline::{RunSpec, RunStatus, VersionReference, state};
use serde_json::{Map, Value, json};

use super::experiments::{self, put, storage};
use super::listing::{Listed, page};
use super::package::packed;
use super::request::{Request, Result, field, text};
use super::stored::{Found, Listing, RUN, object_name};
use super::{tasks, uploads};

pub(super) const WHAT: Listed = Listed {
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

fn row(found: &Found<Listing>) -> Value {
    let status = RunStatus::read(found.status.as_deref());
    let Listing {
        display_name,
        description,
        experiment,
        recurring_run,
        scheduled_time,
        archived,
        retries,
    } = &found.spec;
    let or =
        |text: &str, other: &str| if text.is_empty() { other.to_owned() } else { text.to_owned() };
    let mut row = json!({
        "run_id": found.uid,
        "display_name": or(display_name, &found.key.name),
        "created_at": found.created,
        "scheduled_at": or(scheduled_time, &found.created),
        "finished_at": or(&status.completion_time, "1970-01-01T00:00:00Z"),
        "state": status.state_after(*retries),
        "storage_state": storage(*archived),
        "experiment_id": experiment,
    });
    put(&mut row, "description", description);
    put(&mut row, "recurring_run_id", recurring_run);
    if status.state == state::FAILED {
        row["error"] = json!({"code": 2, "message": status.error});
    }
    let history = status.history.iter();
    let history = history.map(|one| json!({"update_time": one.since, "state": one.state}));
    row["state_history"] = history.collect();
    row
}

/// Adds the pipeline and its parameters.
pub(super) fn with_pipeline(mut row: Value, spec: RunSpec) -> Value {
    if let Some(VersionReference { pipeline_id, pipeline_version_id }) = spec.pipeline_version {
        row["pipeline_version_reference"] =
            json!({"pipeline_id": pipeline_id, "pipeline_version_id": pipeline_version_id});
    }
    if !spec.pipeline_spec.is_null() {
        row["pipeline_spec"] = packed(spec.pipeline_spec, spec.platform_spec);
    }
    row["runtime_config"] = json!({"parameters": spec.parameters});
    put(&mut row["runtime_config"], "pipeline_root", &spec.pipeline_root);
    row
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let (namespace, experiment) = experiments::wanted(request).await?;
    let all = request.all::<Listing>(RUN, &namespace).await?;
    let is_wanted = |run: &&Found<Listing>| {
        experiment.as_ref().is_none_or(|experiment| run.spec.experiment == *experiment)
    };
    let rows = all.iter().filter(is_wanted).map(row).collect();
    let current = request.state().await?;
    page(&WHAT, rows, &request.query, |row| {
        let id = text(&row, "run_id");
        match muster_controllers::run_spec(&current, &id) {
            Some(spec) => with_pipeline(row, spec),
            None => row,
        }
    })
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<Listing>(RUN, "get", id).await?;
    let current = request.state().await?;
    let mut row = row(&found);
    if let Some(run) = run_progress(&current, &found.key) {
        row["run_details"] =
            json!({"task_details": tasks::details(&current, &found.key, id, &run)});
        row = with_pipeline(row, run.spec);
    }
    Ok(row)
}

/// What runs and recurring runs have in common: the pipeline, its parameters, and where they belong.
pub(super) async fn specification(request: &Request<'_>, body: &Value, experiment: &str) -> Result {
    let mut spec = json!({"experiment": experiment});
    for name in ["display_name", "description"] {
        put(
            &mut spec,
            if name == "display_name" { "displayName" } else { name },
            &text(body, name),
        );
    }
    let config = field(body, "runtime_config");
    if let Some(parameters) = field(config, "parameters").as_object() {
        spec["parameters"] = parameters.clone().into();
    }
    put(&mut spec, "pipelineRoot", &text(config, "pipeline_root"));
    let reference = field(body, "pipeline_version_reference");
    let given = field(body, "pipeline_spec");
    let (pipeline, platform) = if reference.is_object() {
        let (pipeline, version) =
            (text(reference, "pipeline_id"), text(reference, "pipeline_version_id"));
        let version = uploads::referred(request, &pipeline, &version).await?;
        spec["pipelineVersion"] =
            json!({"pipelineId": pipeline, "pipelineVersionId": version.id.0});
        (version.spec.pipeline_spec, version.spec.platform_spec)
    } else if given.is_object() {
        let whole = field(given, "pipeline_spec");
        match whole.is_object() {
            true => (whole.clone(), field(given, "platform_spec").clone()),
            false => (given.clone(), Value::Null),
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
    let (experiment, namespace) = experiments::of_new(request, &body).await?;
    let spec = specification(request, &body, &experiment).await?;
    let name = spec["pipelineSpec"]["pipelineInfo"]["name"].as_str().unwrap_or("run");
    let name = format!("{}-", object_name(name));
    let id = request.make(RUN, &namespace, &name, &spec).await?;
    get(request, &id).await
}

pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<Listing>(RUN, "delete", id).await?;
    request.delete(RUN, &found.key).await
}

/// What can be done with a run that is there.
pub(super) async fn change(request: &Request<'_>, id: &str, verb: &str) -> Result {
    let found = request.find::<RunSpec>(RUN, "patch", id).await?;
    let status = RunStatus::read(found.status.as_deref());
    let mut change = Map::new();
    match verb {
        // Clients terminate whatever they have started, and here it may have ended before.
        "terminate" if state::is_final(&status.state) => return Ok(json!({})),
        "terminate" => drop(change.insert("terminate".into(), true.into())),
        "retry" if ![state::FAILED, state::CANCELED].contains(&&*status.state) => {
            let message = format!(
                "only a run that has failed can be tried again, and this is {}",
                status.state
            );
            return Err(ApiStatus::bad_request(message));
        }
        "retry" => {
            change.insert("retries".into(), (found.spec.retries + 1).into());
            change.insert("terminate".into(), false.into());
        }
        verb => drop(change.insert("archived".into(), (verb == "archive").into())),
    }
    request.patch(RUN, &found.key, change.into()).await?;
    Ok(json!({}))
}
