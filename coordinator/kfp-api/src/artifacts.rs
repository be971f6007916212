//! Artifacts, and the tasks that produced and consumed them.

use std::collections::{BTreeMap, BTreeSet};

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_controllers::run_progress;
use muster_model::{Namespace, ObjectKey};
use muster_pipelines::{
    ArtifactLink, Attempt, Direction, Lineage, StepFolder, StepId, TaskArtifacts,
};
use muster_sessions::FolderSurvey;
use muster_state::State;
use serde_json::{Value, json};

use super::listing::{ListSchema, page};
use super::request::{Request, Result, text};
use super::stored::{IgnoredSpec, RUN, StoredObject};

const ARTIFACTS: ListSchema = ListSchema {
    key: "artifacts",
    id: "artifact_id",
    fields: &["name", "type", "uri", "created_at", "namespace"],
};

const LINKS: ListSchema = ListSchema {
    key: "artifact_tasks",
    id: "id",
    fields: &["artifact_id", "run_id", "task_id", "type", "key", "created_at"],
};

/// Maps schema titles to the artifact type names of Kubeflow Pipelines.
const TYPE_NAMES: [(&str, &str); 7] = [
    ("system.Model", "Model"),
    ("system.Dataset", "Dataset"),
    ("system.HTML", "HTML"),
    ("system.Markdown", "Markdown"),
    ("system.Metrics", "Metric"),
    ("system.ClassificationMetrics", "ClassificationMetric"),
    ("system.SlicedClassificationMetrics", "SlicedClassificationMetric"),
];

/// The artifacts of a set of runs, and their links to tasks.
#[derive(Default)]
struct ArtifactIndex {
    artifacts: BTreeMap<String, Value>,
    links: Vec<Value>,
    /// The URI of each artifact that has files, by its id.
    files: BTreeMap<String, String>,
}

/// Indexes the artifacts of `run_ids`, or of all runs in the namespace if it is empty.
async fn build_index(
    request: &Request<'_>,
    namespace: &Namespace,
    run_ids: &BTreeSet<&str>,
) -> Result<ArtifactIndex> {
    let mut runs = request.list::<IgnoredSpec>(RUN, namespace).await?;
    runs.retain(|run| run_ids.is_empty() || run_ids.contains(&*run.uid));
    let state = request.state().await?;
    let is_of_all_runs = run_ids.is_empty();
    let work = move || {
        let mut index = ArtifactIndex::default();
        for run in &runs {
            match index.add(&state, run) {
                Err(error) if is_of_all_runs => {
                    tracing::warn!(error = %error.message, "the artifacts of a run are not listed");
                }
                added => added?,
            }
        }
        Ok(index)
    };
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| ApiStatus::new(StatusReason::InternalError, error.to_string()))?
}

impl ArtifactIndex {
    fn add(&mut self, state: &State, run: &StoredObject<IgnoredSpec>) -> Result<()> {
        let Some(progress) = run_progress(state, &run.key)? else { return Ok(()) };
        let lineage = Lineage::new(progress.progress.tasks.iter().map(TaskArtifacts::from));
        for link in lineage.links() {
            self.link(run, link);
        }
        Ok(())
    }

    fn link(&mut self, run: &StoredObject<IgnoredSpec>, link: ArtifactLink<'_>) {
        let ArtifactLink { step, direction, key, artifact } = link;
        let kind = match direction {
            Direction::Input => "TASK_OUTPUT_INPUT",
            Direction::Output => "OUTPUT",
        };
        let id = &artifact.id;

        let task_id = StepId::new(&run.uid, &step.path, Attempt::default()).0;
        self.links.push(json!({
            "id": StepId::new(&task_id, &format!("{kind}/{key}/{id}"), Attempt::default()).0,
            "artifact_id": id,
            "run_id": run.uid,
            "task_id": task_id,
            "type": kind,
            "key": key,
            "created_at": run.created,
        }));

        if !artifact.no_file {
            self.files.insert(id.clone(), artifact.uri.clone());
        }

        let ObjectKey { namespace, .. } = &run.key;
        self.artifacts.entry(id.clone()).or_insert_with(|| {
            let title = artifact.r#type["schemaTitle"].as_str().unwrap_or_default();
            let type_name = TYPE_NAMES.iter().find(|(schema, _)| *schema == title);
            json!({
                "artifact_id": id,
                "name": artifact.name,
                "type": type_name.map_or("Artifact", |(_, name)| name),
                "uri": artifact.uri,
                "metadata": (!artifact.metadata.is_empty()).then_some(&artifact.metadata),
                "created_at": run.created,
                "namespace": namespace,
            })
        });
    }
}

/// Says in the description of each artifact whose files are missing why they are.
async fn mark_missing(
    request: &Request<'_>,
    files: &BTreeMap<String, String>,
    rows: &mut [Value],
) -> Result<()> {
    let folder_of = |row: &Value| StepFolder::of_artifact(files.get(row["artifact_id"].as_str()?)?);
    let state = request.state().await?;
    let namespace = request.namespace()?;
    let folders = rows.iter().filter_map(folder_of);
    let mut survey = FolderSurvey::new(&request.context.calls, &state, namespace.as_str(), folders);
    survey.search().await;

    for row in rows {
        let Some(folder) = folder_of(row) else { continue };
        let missing = survey.place(folder).missing;
        if !missing.is_empty() {
            row["description"] = format!("missing: {missing}").into();
        }
    }
    Ok(())
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let index = build_index(request, &request.namespace()?, &BTreeSet::new()).await?;
    let rows = index.artifacts.into_values().collect();
    let mut page = page(&ARTIFACTS, rows, &request.query, |row| row)?;
    if let Some(rows) = page.get_mut(ARTIFACTS.key).and_then(Value::as_array_mut) {
        mark_missing(request, &index.files, rows).await?;
    }
    Ok(page)
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let mut index = build_index(request, &request.namespace()?, &BTreeSet::new()).await?;
    let mut artifact = index.artifacts.remove(id).ok_or_else(|| {
        ApiStatus::new(StatusReason::NotFound, format!("there is no artifact with the id {id}"))
    })?;
    mark_missing(request, &index.files, std::slice::from_mut(&mut artifact)).await?;
    Ok(artifact)
}

pub(super) async fn links(request: &Request<'_>) -> Result {
    let query_values = |name: &str| request.query.all(name).collect::<BTreeSet<&str>>();
    let mut index = build_index(request, &request.namespace()?, &query_values("run_ids")).await?;
    for (names, field) in
        [("task_ids", "task_id"), ("artifact_ids", "artifact_id"), ("type", "type")]
    {
        let allowed = query_values(names);
        index.links.retain(|link| allowed.is_empty() || allowed.contains(&*text(link, field)));
    }
    page(&LINKS, index.links, &request.query, |row| row)
}
