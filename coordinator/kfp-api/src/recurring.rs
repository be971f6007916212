//! Recurring runs.

use muster_apimachinery::ApiStatus;
use muster_kinds::ResourceStatus;
use muster_kinds::pipelines::{RecurringSpec, RecurringStatus};
use muster_uploads::{object_name, set_if_not_empty};
use serde_json::{Value, json};

use super::experiments::{self};
use super::listing::{ListSchema, page};
use super::request::{Request, Result, field, number, text};
use super::runs::{common_spec, with_error, with_pipeline};
use super::stored::{RECURRING, StoredObject};

const RECURRING_RUNS: ListSchema = ListSchema {
    // The only list key that upstream spells in camel case.
    key: "recurringRuns",
    id: "recurring_run_id",
    fields: &["display_name", "created_at", "updated_at", "description", "status", "experiment_id"],
};

fn render(recurring: &StoredObject<RecurringSpec>, status: &RecurringStatus) -> Value {
    let spec = &recurring.spec;
    let display_name = &spec.run.display_name;
    let mut row = json!({
        "recurring_run_id": recurring.uid,
        "display_name": if display_name.is_empty() { &recurring.key.name } else { display_name },
        "created_at": recurring.created,
        "updated_at": recurring.created,
        "namespace": recurring.key.namespace,
        "experiment_id": spec.run.experiment,
        "max_concurrency": spec.max_concurrency.max(1).to_string(),
        "mode": if spec.disabled { "DISABLE" } else { "ENABLE" },
        "status": if spec.disabled { "DISABLED" } else { "ENABLED" },
    });
    set_if_not_empty(&mut row, "description", &spec.run.description);

    if spec.no_catchup {
        row["no_catchup"] = true.into();
    }
    if !status.error.is_empty() {
        row["error"] = json!({"code": 3, "message": status.error});
    }

    let mut schedule = match &*spec.cron {
        "" => json!({"interval_second": spec.interval_seconds.to_string()}),
        cron => json!({"cron": cron}),
    };
    set_if_not_empty(&mut schedule, "start_time", &spec.start_time);
    set_if_not_empty(&mut schedule, "end_time", &spec.end_time);

    let kind = if spec.cron.is_empty() { "periodic_schedule" } else { "cron_schedule" };
    row["trigger"] = json!({kind: schedule});
    with_pipeline(row, spec.run.clone())
}

/// Renders a recurring run for a list, which one unreadable status must not fail.
fn list_row(recurring: &StoredObject<RecurringSpec>) -> Value {
    match RecurringStatus::read(&recurring.key, recurring.status.as_deref()) {
        Ok(status) => render(recurring, &status),
        Err(error) => with_error(render(recurring, &RecurringStatus::default()), &error),
    }
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let (namespace, experiment) = experiments::list_scope(request).await?;
    let mut objects = request.list::<RecurringSpec>(RECURRING, &namespace).await?;
    objects.retain(|recurring| {
        experiment.as_ref().is_none_or(|id| recurring.spec.run.experiment == *id)
    });
    let rows = objects.iter().map(list_row).collect();
    page(&RECURRING_RUNS, rows, &request.query, |row| row)
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let recurring = request.find::<RecurringSpec>(RECURRING, "get", id).await?;
    let status = RecurringStatus::read(&recurring.key, recurring.status.as_deref())?;
    Ok(render(&recurring, &status))
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let (experiment, namespace) = experiments::for_new_run(request, &body).await?;
    let mut spec = common_spec(request, &body, &experiment).await?;
    let name = spec["pipelineSpec"]["pipelineInfo"]["name"].as_str().unwrap_or("run");
    let name = format!("{}-", object_name(name));

    let reference = field(&body, "pipeline_version_reference");
    if reference.is_object() && text(reference, "pipeline_version_id").is_empty() {
        // Without a version id, each run uses the latest version at the time it starts.
        spec["pipelineSpec"] = Value::Null;
        spec["platformSpec"] = Value::Null;
        spec["pipelineVersion"]["pipelineVersionId"] = "".into();
    }

    let trigger = field(&body, "trigger");
    let cron = field(trigger, "cron_schedule");
    let periodic = field(trigger, "periodic_schedule");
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
            let message = "trigger must have either a cron_schedule or a periodic_schedule";
            return Err(ApiStatus::bad_request(message));
        }
    };
    set_if_not_empty(&mut spec, "startTime", &text(schedule, "start_time"));

    set_if_not_empty(&mut spec, "endTime", &text(schedule, "end_time"));
    if let Some(max) = number(&body, "max_concurrency") {
        spec["maxConcurrency"] = max.clamp(1, 10).into();
    }

    spec["noCatchup"] = field(&body, "no_catchup").as_bool().unwrap_or_default().into();
    let mode = &body["mode"];
    spec["disabled"] = (mode == "DISABLE" || mode == 2).into();
    let id = request.create_named(RECURRING, &namespace, &name, &spec).await?;
    get(request, &id).await
}

/// Deletes a recurring run and keeps the runs that it started.
pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let recurring = request.find::<RecurringSpec>(RECURRING, "delete", id).await?;
    request.delete_orphaning(RECURRING, &recurring.key).await
}

pub(super) async fn enable(request: &Request<'_>, id: &str, enabled: bool) -> Result {
    let recurring = request.find::<RecurringSpec>(RECURRING, "patch", id).await?;
    request.patch(RECURRING, &recurring.key, json!({"disabled": !enabled})).await?;
    Ok(json!({}))
}

#[cfg(test)]
mod tests {
    use muster_model::ObjectKey;

    use super::*;

    fn stored(status: &str) -> StoredObject<RecurringSpec> {
        let key = ObjectKey { resource: "r".into(), namespace: "team".into(), name: "a".into() };
        let created = "2026-01-01T00:00:00.000Z".into();
        let spec = RecurringSpec::default();
        StoredObject { key, uid: "id".into(), created, spec, status: Some(status.into()) }
    }

    #[test]
    fn a_recurring_run_with_an_unreadable_status_is_listed_with_its_error() {
        assert_eq!(list_row(&stored("{}")).get("error"), None);

        let row = list_row(&stored(r#"{"runs":"many"}"#));
        assert_eq!(row["recurring_run_id"], "id");
        assert!(text(&row["error"], "message").contains("cannot be read"), "{row}");
    }
}
