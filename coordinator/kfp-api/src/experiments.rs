//! Experiments: runs that belong together.

use muster_model::Namespace;
use serde::Deserialize;
use serde_json::{Value, json};

use super::listing::{Listed, page};
use super::request::{Request, Result, text};
use super::stored::{EXPERIMENT, Found, Listing, RECURRING, RUN, object_name};

/// The one that runs belong to that name none.
const DEFAULT: &str = "Default";

const WHAT: Listed = Listed {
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

pub(super) fn storage(archived: bool) -> &'static str {
    if archived { "ARCHIVED" } else { "AVAILABLE" }
}

fn shown(found: &Found<Spec>, last_run: Option<&str>) -> Value {
    let mut shown = json!({
        "experiment_id": found.uid,
        "display_name": found.spec.display_name,
        "created_at": found.created,
        "last_run_created_at": last_run.unwrap_or("1970-01-01T00:00:00Z"),
        "storage_state": storage(found.spec.archived),
    });
    put(&mut shown, "description", &found.spec.description);
    put(&mut shown, "namespace", &found.key.namespace);
    shown
}

/// Unset fields are left out.
pub(super) fn put(object: &mut Value, field: &str, text: &str) {
    if !text.is_empty() {
        object[field] = text.into();
    }
}

/// Of these runs, when the last one of an experiment was created.
fn last_run<'r>(runs: &'r [Found<Listing>], experiment: &str) -> Option<&'r str> {
    let runs = runs.iter().filter(|run| run.spec.experiment == experiment);
    runs.map(|run| &*run.created).max()
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let namespace = request.namespace()?;
    // It is there from the start.
    default(request, &namespace).await?;
    let runs = request.all::<Listing>(RUN, &namespace).await?;
    let all = request.all::<Spec>(EXPERIMENT, &namespace).await?;
    let rows = all.iter().map(|found| shown(found, last_run(&runs, &found.uid))).collect();
    page(&WHAT, rows, &request.query, |row| row)
}

/// The id of the experiment of runs that name none.
pub(super) async fn default(request: &Request<'_>, namespace: &Namespace) -> Result<String> {
    let state = request.state().await?;
    let all = super::stored::in_namespace::<Spec>(&state, EXPERIMENT, namespace)?;
    let found = all.into_iter().find(|one| one.spec.display_name == DEFAULT);
    match found {
        Some(found) => Ok(found.uid),
        None => make(request, namespace, DEFAULT, "").await,
    }
}

async fn make(
    request: &Request<'_>,
    namespace: &Namespace,
    name: &str,
    description: &str,
) -> Result<String> {
    let mut spec = json!({"displayName": name});
    put(&mut spec, "description", description);
    request.make(EXPERIMENT, namespace, &object_name(name), &spec).await
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let name = text(&body, "display_name");
    if name.is_empty() || name.chars().count() > 128 {
        return Err(muster_apimachinery::ApiStatus::bad_request(
            "display_name has to have 1 to 128 characters",
        ));
    }
    let namespace = match &*text(&body, "namespace") {
        "" => request.namespace()?,
        name => super::request::namespace(name)?,
    };
    let id = make(request, &namespace, &name, &text(&body, "description")).await?;
    get(request, &id).await
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<Spec>(EXPERIMENT, "get", id).await?;
    let namespace = super::request::namespace(&found.key.namespace)?;
    let state = request.state().await?;
    let runs = super::stored::in_namespace::<Listing>(&state, RUN, &namespace)?;
    let runs: Vec<_> = runs.collect();
    Ok(shown(&found, last_run(&runs, id)))
}

pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<Spec>(EXPERIMENT, "delete", id).await?;
    if found.spec.display_name == DEFAULT {
        let message =
            "the experiment Default cannot be deleted: runs belong to it that name no other";
        return Err(muster_apimachinery::ApiStatus::bad_request(message));
    }
    request.delete(EXPERIMENT, &found.key).await
}

/// Puts an experiment out of the way, with its runs, or brings it back. What starts runs again and again stops doing so.
pub(super) async fn archive(request: &Request<'_>, id: &str, archived: bool) -> Result {
    let found = request.find::<Spec>(EXPERIMENT, "patch", id).await?;
    request.patch(EXPERIMENT, &found.key, json!({"archived": archived})).await?;
    if archived {
        let namespace = super::request::namespace(&found.key.namespace)?;
        let state = request.state().await?;
        for (kind, spec) in
            [(RUN, json!({"archived": true})), (RECURRING, json!({"disabled": true}))]
        {
            let all = super::stored::in_namespace::<Listing>(&state, kind, &namespace)?;
            let all: Vec<_> = all.filter(|one| one.spec.experiment == id).collect();
            for one in all {
                request.patch(kind, &one.key, spec.clone()).await?;
            }
        }
    }
    Ok(json!({}))
}

/// The experiment of a new run: the one that it names, or the default one. Answers its id and its namespace.
pub(super) async fn of_new(request: &Request<'_>, body: &Value) -> Result<(String, Namespace)> {
    match &*text(body, "experiment_id") {
        "" => {
            let namespace = request.namespace()?;
            Ok((default(request, &namespace).await?, namespace))
        }
        id => {
            let found = request.find::<Spec>(EXPERIMENT, "get", id).await?;
            Ok((found.uid, super::request::namespace(&found.key.namespace)?))
        }
    }
}

/// The namespace and the experiment whose runs are wanted.
pub(super) async fn wanted(request: &Request<'_>) -> Result<(Namespace, Option<String>)> {
    match request.query.get("experiment_id") {
        None => Ok((request.namespace()?, None)),
        Some(id) => {
            let found = request.find::<Spec>(EXPERIMENT, "get", id).await?;
            Ok((super::request::namespace(&found.key.namespace)?, Some(found.uid)))
        }
    }
}
