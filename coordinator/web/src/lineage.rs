//! The lineage page of a run: what each artifact was made from, and what was made from it.

use muster_controllers::run_progress;
use muster_model::Uid;
use muster_pipelines::{Artifact, ArtifactHistory, Direction, Lineage, TaskArtifacts};
use serde_json::{Value, json};

use super::subject::{Result, Subject, not_found};
use super::view::{PAGE_ROWS, View, truncate_text};
use super::{models, run};

/// A version of a model that was added from the run.
struct AddedVersion {
    /// The id of its artifact, if the run still has it.
    artifact: Option<String>,
    link: Value,
}

pub(super) fn page(view: View<'_>, subject: &Subject) -> Result {
    let key = subject.key();
    let object = subject.object(view.state)?;
    let progress = run_progress(view.state, &key)?.ok_or_else(|| subject.missing())?.progress;
    let tasks: Vec<TaskArtifacts> = progress.tasks.iter().map(TaskArtifacts::from).collect();
    let lineage = Lineage::new(tasks.iter().cloned());
    let histories = lineage.artifacts();
    let links = lineage.links();
    let versions = added_versions(view, subject, &object.uid, &tasks)?;

    let step = |path: &str| {
        let task = progress.tasks.iter().find(|task| task.path == path);
        json!({"path": path, "label": task.map(muster_run_records::pipeline_values::task_label), "phase": task.map(|it| it.state)})
    };
    let row = |history: &ArtifactHistory<'_>| {
        let id = Some(&history.artifact.id);
        let added = versions.iter().filter(|version| version.artifact.as_ref() == id);
        let mut row = describe(history.artifact);
        row["producer"] = json!(history.producer.map(|link| step(&link.step.path)));
        row["consumerCount"] = history.consumers.len().into();
        row["versions"] = added.take(PAGE_ROWS).map(|version| version.link.clone()).collect();
        row
    };

    // Artifacts are listed in the order in which the steps have made them.
    let made = links.iter().filter(|link| link.direction == Direction::Output);
    let made = made.map(|link| &histories[link.artifact.id.as_str()]);
    let foreign = histories.values().filter(|history| history.producer.is_none());
    let mut listed: Vec<&ArtifactHistory<'_>> = foreign.chain(made).collect();

    let missing = || not_found(format!("Run {:?} has no such artifact.", subject.name));
    let shown = if let Some(id) = view.query.get("artifact") {
        Some(histories.get(id).ok_or_else(missing)?)
    } else if let Some(source) = view.query.get("source") {
        let named = artifact_at(source, &subject.name, &tasks);
        Some(named.and_then(|it| histories.get(it.id.as_str())).ok_or_else(missing)?)
    } else {
        listed.first().copied()
    };
    let details = shown.map(|history| {
        let products = |path: &&str| {
            let of_step = links.iter().filter(|link| link.step.path == *path);
            let outputs = of_step.filter(|link| link.direction == Direction::Output);
            let mut consumer = step(path);
            consumer["outputs"] = outputs.take(PAGE_ROWS).map(|it| describe(it.artifact)).collect();
            consumer
        };
        let mut details = row(history);
        details["sources"] = history.sources().take(PAGE_ROWS).map(describe).collect();
        details["sourceCount"] = history.sources().count().into();
        details["consumers"] = history.consumers.iter().take(PAGE_ROWS).map(products).collect();
        details
    });

    let matches = view.filter();
    listed.retain(|history| {
        let path = history.producer.map_or("", |link| link.step.path.as_str());
        matches(&[&history.artifact.name, type_name(history.artifact), path])
    });
    Ok(json!({
        "run": run::row(view, &key, object),
        "count": histories.len(),
        "artifact": details,
        "artifacts": view.rows(&listed, |history| Some(row(history))),
    }))
}

/// Finds the artifact that `muster model add` takes for `run://RUN/TASK/OUTPUT`. The task may be a
/// group, which passes on the artifact of one of its steps.
fn artifact_at<'t>(source: &str, run: &str, tasks: &'t [TaskArtifacts]) -> Option<&'t Artifact> {
    let (path, output) = source.strip_prefix(&format!("run://{run}/"))?.rsplit_once('/')?;
    let task = tasks.iter().find(|task| task.path.trim_start_matches('/') == path)?;
    task.outputs.get(output)?.iter().find(|artifact| !artifact.no_file)
}

/// Returns the type of an artifact as users see it, such as `Model`.
pub(super) fn type_name(artifact: &Artifact) -> &str {
    artifact.r#type["schemaTitle"].as_str().unwrap_or("Artifact").trim_start_matches("system.")
}

fn describe(artifact: &Artifact) -> Value {
    json!({
        "id": artifact.id,
        "name": truncate_text(&artifact.name),
        "type": truncate_text(type_name(artifact)),
        "uri": (!artifact.no_file).then(|| truncate_text(&artifact.uri)),
        "bytes": artifact.size,
    })
}

fn added_versions(
    view: View<'_>,
    run: &Subject,
    uid: &Uid,
    tasks: &[TaskArtifacts],
) -> Result<Vec<AddedVersion>> {
    let mut added = Vec::new();
    let models = view.objects("Model").filter(|(key, _)| key.namespace == run.namespace.as_str());
    // Searching the text spares the parsing of models that do not mention the run.
    for (key, object) in models.filter(|(_, object)| object.json.contains(&uid.0)) {
        for version in models::read_spec(key, object)?.versions {
            if version.origin.run.as_ref().is_some_and(|maker| maker.uid == uid.0) {
                let link = json!({
                    "kind": "Model",
                    "namespace": key.namespace,
                    "name": key.name,
                    "number": version.number,
                });
                let artifact = artifact_at(&version.origin.source, &run.name, tasks);
                added.push(AddedVersion { artifact: artifact.map(|it| it.id.clone()), link });
            }
        }
    }
    Ok(added)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_the_output_of_a_step_or_of_its_group() {
        let task = |path: &str, id: &str| {
            let artifact = json!({"id": id, "name": "model", "type": {}, "uri": "/model"});
            let outputs = json!({"artifacts": {"model": [artifact]}});
            TaskArtifacts::from_json(path, &Value::Null, &outputs)
        };
        let tasks = [task("first", "a"), task("group", "b"), task("group/train", "b")];
        for (source, expected) in [
            ("run://daily/group/train/model", Some("b")),
            ("run://daily/group/model", Some("b")),
            ("run://daily/first/absent", None),
            ("run://other/first/model", None),
        ] {
            let found = artifact_at(source, "daily", &tasks);
            assert_eq!(found.map(|artifact| artifact.id.as_str()), expected, "{source}");
        }
    }
}
