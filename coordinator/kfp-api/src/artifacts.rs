//! Artifacts, and which tasks made and took them.

use std::collections::{BTreeMap, BTreeSet};

use muster_apimachinery::{ApiStatus, StatusReason};
use muster_controllers::run_progress;
use muster_model::{Namespace, ObjectKey};
use muster_pipelines::{ArtifactLink, Attempt, Direction, Lineage, StepId, TaskArtifacts};
use muster_state::State;
use serde_json::{Value, json};

use super::listing::{Listed, page};
use super::request::{Request, Result, text};
use super::stored::{Found, Nothing, RUN};

const ARTIFACTS: Listed = Listed {
    key: "artifacts",
    id: "artifact_id",
    fields: &["name", "type", "uri", "created_at", "namespace"],
};

const LINKS: Listed = Listed {
    key: "artifact_tasks",
    id: "id",
    fields: &["artifact_id", "run_id", "task_id", "type", "key", "created_at"],
};

/// Upstream's words for the types of artifacts.
const TYPES: [(&str, &str); 7] = [
    ("system.Model", "Model"),
    ("system.Dataset", "Dataset"),
    ("system.HTML", "HTML"),
    ("system.Markdown", "Markdown"),
    ("system.Metrics", "Metric"),
    ("system.ClassificationMetrics", "ClassificationMetric"),
    ("system.SlicedClassificationMetrics", "SlicedClassificationMetric"),
];

/// What is known of artifacts.
#[derive(Default)]
struct Known {
    artifacts: BTreeMap<String, Value>,
    links: Vec<Value>,
}

/// Those of some runs, or of all in a namespace.
async fn known(
    request: &Request<'_>,
    namespace: &Namespace,
    runs: &BTreeSet<&str>,
) -> Result<Known> {
    let mut all = request.all::<Nothing>(RUN, namespace).await?;
    all.retain(|run| runs.is_empty() || runs.contains(&*run.uid));
    let state = request.state().await?;
    let work = move || {
        let mut known = Known::default();
        all.iter().for_each(|run| known.add(&state, run));
        known
    };
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| ApiStatus::new(StatusReason::InternalError, error.to_string()))
}

impl Known {
    fn add(&mut self, state: &State, run: &Found<Nothing>) {
        let Some(progress) = run_progress(state, &run.key) else { return };
        let lineage = Lineage::new(progress.progress.tasks.iter().map(TaskArtifacts::from));
        for link in lineage.links() {
            self.link(run, link);
        }
    }

    fn link(&mut self, run: &Found<Nothing>, link: ArtifactLink<'_>) {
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
        let ObjectKey { namespace, .. } = &run.key;
        self.artifacts.entry(id.clone()).or_insert_with(|| {
            let title = artifact.r#type["schemaTitle"].as_str().unwrap_or_default();
            let known = TYPES.iter().find(|(schema, _)| *schema == title);
            json!({
                "artifact_id": id,
                "name": artifact.name,
                "type": known.map_or("Artifact", |(_, word)| word),
                "uri": artifact.uri,
                "metadata": (!artifact.metadata.is_empty()).then_some(&artifact.metadata),
                "created_at": run.created,
                "namespace": namespace,
            })
        });
    }
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let known = known(request, &request.namespace()?, &BTreeSet::new()).await?;
    page(&ARTIFACTS, known.artifacts.into_values().collect(), &request.query, |row| row)
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    let known = known(request, &request.namespace()?, &BTreeSet::new()).await?;
    known.artifacts.get(id).cloned().ok_or_else(|| {
        ApiStatus::new(StatusReason::NotFound, format!("there is no artifact with the id {id}"))
    })
}

pub(super) async fn links(request: &Request<'_>) -> Result {
    let given = |name: &str| request.query.all(name).collect::<BTreeSet<&str>>();
    let mut known = known(request, &request.namespace()?, &given("run_ids")).await?;
    for (names, field) in
        [("task_ids", "task_id"), ("artifact_ids", "artifact_id"), ("type", "type")]
    {
        let wanted = given(names);
        known.links.retain(|link| wanted.is_empty() || wanted.contains(&*text(link, field)));
    }
    page(&LINKS, known.links, &request.query, |row| row)
}
