//! Experiments, which in Kubeflow Pipelines are groups of runs.

use muster_model::Namespace;
use muster_uploads::{object_name, set_if_not_empty};
use serde::Deserialize;
use serde_json::{Value, json};

use super::listing::{ListSchema, page};
use super::request::{Request, Result, text};
use super::stored::{EXPERIMENT, RECURRING, RUN, RunSummary, StoredObject};

/// The experiment for runs that do not name one.
const DEFAULT_EXPERIMENT: &str = "Default";

const EXPERIMENTS: ListSchema = ListSchema {
    key: "experiments",
    id: "experiment_id",
    fields: &[
        "display_name",
        "description",
        "created_at",
        "last_run_created_at",
        "namespace",
        "storage_state",
    ],
};

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Spec {
    display_name: String,
    description: String,
    archived: bool,
}

pub(super) fn storage_state(archived: bool) -> &'static str {
    if archived { "ARCHIVED" } else { "AVAILABLE" }
}

fn render(experiment: &StoredObject<Spec>, last_run: Option<&str>) -> Value {
    let mut row = json!({
        "experiment_id": experiment.uid,
        "display_name": experiment.spec.display_name,
        "created_at": experiment.created,
        "last_run_created_at": last_run.unwrap_or("1970-01-01T00:00:00Z"),
        "storage_state": storage_state(experiment.spec.archived),
    });
    set_if_not_empty(&mut row, "description", &experiment.spec.description);
    set_if_not_empty(&mut row, "namespace", &experiment.key.namespace);
    row
}

/// Returns the creation time of the experiment's latest run among `runs`.
fn last_run<'r>(runs: &'r [StoredObject<RunSummary>], experiment: &str) -> Option<&'r str> {
    let runs = runs.iter().filter(|run| run.spec.experiment == experiment);
    runs.map(|run| &*run.created).max()
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let namespace = request.namespace()?;
    // Clients expect the default experiment to exist from the start, but a viewer cannot create it.
    if request.require(EXPERIMENT.resource()?, "create", &namespace, "").is_ok() {
        ensure_default(request, &namespace).await?;
    }

    let runs = request.list::<RunSummary>(RUN, &namespace).await?;
    let objects = request.list::<Spec>(EXPERIMENT, &namespace).await?;
    let rows = objects
        .iter()
        .map(|experiment| render(experiment, last_run(&runs, &experiment.uid)))
        .collect();
    page(&EXPERIMENTS, rows, &request.query, |row| row)
}

/// Returns the id of the default experiment, and creates it if needed.
pub(super) async fn ensure_default(request: &Request<'_>, namespace: &Namespace) -> Result<String> {
    let state = request.state().await?;
    let objects = super::stored::in_namespace::<Spec>(&state, EXPERIMENT, namespace)?;
    let experiment =
        objects.into_iter().find(|experiment| experiment.spec.display_name == DEFAULT_EXPERIMENT);
    match experiment {
        Some(experiment) => Ok(experiment.uid),
        None => create_experiment(request, namespace, DEFAULT_EXPERIMENT, "").await,
    }
}

async fn create_experiment(
    request: &Request<'_>,
    namespace: &Namespace,
    name: &str,
    description: &str,
) -> Result<String> {
    let mut spec = json!({"displayName": name});
    set_if_not_empty(&mut spec, "description", description);
    request.create_named(EXPERIMENT, namespace, &object_name(name), &spec).await
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let name = text(&body, "display_name");
    if name.is_empty() || name.chars().count() > 128 {
        return Err(muster_apimachinery::ApiStatus::bad_request(
            "display_name must have 1 to 128 characters",
        ));
    }
    let namespace = match &*text(&body, "namespace") {
        "" => request.namespace()?,
        name => super::request::namespace(name)?,
    };
    let id = create_experiment(request, &namespace, &name, &text(&body, "description")).await?;
    get(request, &id).await
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let experiment = request.find::<Spec>(EXPERIMENT, "get", id).await?;
    let namespace = super::request::namespace(&experiment.key.namespace)?;
    let state = request.state().await?;
    let runs = super::stored::in_namespace::<RunSummary>(&state, RUN, &namespace)?;
    let runs: Vec<_> = runs.collect();
    Ok(render(&experiment, last_run(&runs, id)))
}

pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let experiment = request.find::<Spec>(EXPERIMENT, "delete", id).await?;
    if experiment.spec.display_name == DEFAULT_EXPERIMENT {
        let message =
            "the experiment Default cannot be deleted: it holds the runs that name no experiment";
        return Err(muster_apimachinery::ApiStatus::bad_request(message));
    }
    request.delete(EXPERIMENT, &experiment.key).await
}

/// Archives or restores an experiment. Archiving also archives its runs and disables its
/// recurring runs.
pub(super) async fn archive(request: &Request<'_>, id: &str, archived: bool) -> Result {
    let experiment = request.find::<Spec>(EXPERIMENT, "patch", id).await?;
    request.patch(EXPERIMENT, &experiment.key, json!({"archived": archived})).await?;
    if archived {
        let namespace = super::request::namespace(&experiment.key.namespace)?;
        let state = request.state().await?;
        for (kind, spec) in
            [(RUN, json!({"archived": true})), (RECURRING, json!({"disabled": true}))]
        {
            let objects = super::stored::in_namespace::<RunSummary>(&state, kind, &namespace)?;
            let objects: Vec<_> = objects.filter(|run| run.spec.experiment == id).collect();
            for run in objects {
                request.patch(kind, &run.key, spec.clone()).await?;
            }
        }
    }
    Ok(json!({}))
}

/// Returns the id and namespace of the experiment for a new run: the one named in `body`, or
/// the default.
pub(super) async fn for_new_run(
    request: &Request<'_>,
    body: &Value,
) -> Result<(String, Namespace)> {
    match &*text(body, "experiment_id") {
        "" => {
            let namespace = request.namespace()?;
            Ok((ensure_default(request, &namespace).await?, namespace))
        }
        id => {
            let experiment = request.find::<Spec>(EXPERIMENT, "get", id).await?;
            Ok((experiment.uid, super::request::namespace(&experiment.key.namespace)?))
        }
    }
}

/// Returns the namespace and optional experiment id by which a list of runs is filtered.
pub(super) async fn list_scope(request: &Request<'_>) -> Result<(Namespace, Option<String>)> {
    match request.query.get("experiment_id") {
        None => Ok((request.namespace()?, None)),
        Some(id) => {
            let experiment = request.find::<Spec>(EXPERIMENT, "get", id).await?;
            Ok((super::request::namespace(&experiment.key.namespace)?, Some(experiment.uid)))
        }
    }
}
