//! Steps that succeed without writing an artifact that they declare.

use super::*;
use crate::StepId;

/// Returns a pipeline in which `train` declares a model, and `serve` takes it if `is_used`.
fn training(is_used: bool) -> Pipeline {
    let model = json!({"artifacts": {"model": {"artifactType": {"schemaTitle": "system.Model"}}}});
    let source =
        json!({"taskOutputArtifact": {"producerTask": "train", "outputArtifactKey": "model"}});
    let mut tasks = json!({"train": task("writer", json!({}))});
    if is_used {
        tasks["serve"] = task("reader", json!({"inputs": {"artifacts": {"model": source}}}));
    }
    let mut components = json!({"writer": program("say"), "reader": program("say")});
    components["writer"]["outputDefinitions"] = model.clone();
    components["reader"]["inputDefinitions"]["artifacts"] = model["artifacts"].clone();
    pipeline(&json!({"dag": {"tasks": tasks}}), &components)
}

/// Returns the files of a step whose folder has `listing`, and which reports `model` as given.
fn files(listing: &str, model: &Value) -> BTreeMap<String, String> {
    let reported = json!({"artifacts": {"model": {"artifacts": [model]}}});
    [("/".into(), listing.into()), (String::new(), reported.to_string())].into()
}

fn after(pipeline: &Pipeline, retries: u32, files: &BTreeMap<String, String>) -> Progress {
    let record = Record::Succeeded { files: files.clone() };
    let latest = |path: &str| (path == "train").then(|| (Attempt::default(), record.clone()));
    pipeline.progress(&Run { retries, ..new_run(json!({})) }, &latest)
}

#[test]
fn an_artifact_without_a_file_or_metadata_is_neither_handed_on_nor_cached() {
    let pipeline = training(true);
    let train = pipeline.progress(&new_run(json!({})), &|_| None).start.remove(0);
    let StepId(id) = &train.id;
    let uri = format!("{}/model", train.folder);
    for (listing, model, is_written) in [
        ("", json!({}), false),
        ("executor_output.json/notes", json!({"uri": uri}), false),
        ("model", json!({"uri": uri}), true),
        ("model.pt", json!({"uri": uri}), true),
        ("", json!({"uri": uri, "metadata": {"name": "in-a-registry"}}), true),
        ("", json!({"uri": "s3://elsewhere/model"}), true),
    ] {
        let files = files(listing, &model);
        assert_eq!(train.can_reuse(id, &files), is_written, "{listing} {model}");

        let Progress { start, error, .. } = after(&pipeline, 0, &files);
        assert_eq!(start.len(), usize::from(is_written), "{listing} {model}");
        let is_named = error.is_some_and(|it| it.contains("train did not write its output model"));
        assert_eq!(is_named, !is_written, "{listing} {model}");
    }
}

#[test]
fn a_retry_repeats_the_step_only_if_its_missing_artifact_is_used() {
    let nothing = files("", &json!({}));
    assert_eq!(after(&training(true), 1, &nothing).start[0].path, "train");
    assert_eq!(after(&training(false), 1, &nothing).state, TaskState::Succeeded);
}
