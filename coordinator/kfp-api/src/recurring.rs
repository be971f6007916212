//! Recurring runs.

use muster_apimachinery::ApiStatus;
use muster_kinds::pipeline::{RecurringSpec, RecurringStatus};
use serde_json::{Value, json};

use super::experiments::{self, put};
use super::listing::{Listed, page};
use super::request::{Request, Result, field, number, text};
use super::runs::{specification, with_pipeline};
use super::stored::{Found, RECURRING, object_name};

const WHAT: Listed = Listed {
    // Upstream's only key of this spelling.
    key: "recurringRuns",
    id: "recurring_run_id",
    fields: &["display_name", "created_at", "updated_at", "description", "status", "experiment_id"],
};

fn shown(found: &Found<RecurringSpec>) -> Value {
    let spec = &found.spec;
    let called = &spec.run.display_name;
    let status = RecurringStatus::read(found.status.as_deref());
    let mut shown = json!({
        "recurring_run_id": found.uid,
        "display_name": if called.is_empty() { &found.key.name } else { called },
        "created_at": found.created,
        "updated_at": found.created,
        "namespace": found.key.namespace,
        "experiment_id": spec.run.experiment,
        "max_concurrency": spec.max_concurrency.max(1).to_string(),
        "mode": if spec.disabled { "DISABLE" } else { "ENABLE" },
        "status": if spec.disabled { "DISABLED" } else { "ENABLED" },
    });
    put(&mut shown, "description", &spec.run.description);
    if spec.no_catchup {
        shown["no_catchup"] = true.into();
    }
    if !status.error.is_empty() {
        shown["error"] = json!({"code": 3, "message": status.error});
    }
    let mut schedule = match &*spec.cron {
        "" => json!({"interval_second": spec.interval_seconds.to_string()}),
        cron => json!({"cron": cron}),
    };
    put(&mut schedule, "start_time", &spec.start_time);
    put(&mut schedule, "end_time", &spec.end_time);
    let kind = if spec.cron.is_empty() { "periodic_schedule" } else { "cron_schedule" };
    shown["trigger"] = json!({kind: schedule});
    with_pipeline(shown, spec.run.clone())
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let (namespace, experiment) = experiments::wanted(request).await?;
    let mut all = request.all::<RecurringSpec>(RECURRING, &namespace).await?;
    all.retain(|one| experiment.as_ref().is_none_or(|id| one.spec.run.experiment == *id));
    page(&WHAT, all.iter().map(shown).collect(), &request.query, |row| row)
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    Ok(shown(&request.find(RECURRING, "get", id).await?))
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let (experiment, namespace) = experiments::of_new(request, &body).await?;
    let mut spec = specification(request, &body, &experiment).await?;
    let name = spec["pipelineSpec"]["pipelineInfo"]["name"].as_str().unwrap_or("run");
    let name = format!("{}-", object_name(name));
    let reference = field(&body, "pipeline_version_reference");
    if reference.is_object() && text(reference, "pipeline_version_id").is_empty() {
        // Each run is of the version that is the newest then.
        spec["pipelineSpec"] = Value::Null;
        spec["platformSpec"] = Value::Null;
        spec["pipelineVersion"]["pipelineVersionId"] = "".into();
    }
    let trigger = field(&body, "trigger");
    let (cron, periodic) = (field(trigger, "cron_schedule"), field(trigger, "periodic_schedule"));
    let schedule = match (cron.is_object(), periodic.is_object()) {
        (true, false) => {
            spec["cron"] = text(cron, "cron").into();
            cron
        }
        (false, true) => {
            spec["intervalSeconds"] =
                number(periodic, "interval_second").unwrap_or_default().into();
            periodic
        }
        _ => {
            let message = "trigger has to have either a cron_schedule or a periodic_schedule";
            return Err(ApiStatus::bad_request(message));
        }
    };
    put(&mut spec, "startTime", &text(schedule, "start_time"));
    put(&mut spec, "endTime", &text(schedule, "end_time"));
    if let Some(most) = number(&body, "max_concurrency") {
        spec["maxConcurrency"] = most.clamp(1, 10).into();
    }
    spec["noCatchup"] = field(&body, "no_catchup").as_bool().unwrap_or_default().into();
    let mode = &body["mode"];
    spec["disabled"] = (mode == "DISABLE" || mode == 2).into();
    let id = request.make(RECURRING, &namespace, &name, &spec).await?;
    get(request, &id).await
}

/// Its runs stay.
pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<RecurringSpec>(RECURRING, "delete", id).await?;
    request.delete_alone(RECURRING, &found.key).await
}

pub(super) async fn enable(request: &Request<'_>, id: &str, enabled: bool) -> Result {
    let found = request.find::<RecurringSpec>(RECURRING, "patch", id).await?;
    request.patch(RECURRING, &found.key, json!({"disabled": !enabled})).await?;
    Ok(json!({}))
}
