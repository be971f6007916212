//! What a revision keeps while newer ones and newer versions of Muster arrive.

use muster_model::EnvSource;
use serde_json::{Value, json};

use super::World;
use crate::member::key;

fn served(model: &str) -> Value {
    json!({"model": {
        "modelFormat": {"name": "auto"},
        "runtime": "muster-model-server",
        "storageUri": format!("s3://models/{model}"),
    }})
}

/// Returns the results that each replica is told to give.
fn results(world: &World) -> Vec<EnvSource> {
    let jobs = world.jobs();
    let variables = jobs.iter().flat_map(|job| &job.gang.roles[0].pod.containers[0].env);
    let results = variables.filter(|variable| variable.name == "MUSTER_MODEL_RESULTS");
    results.map(|variable| variable.source.clone()).collect()
}

#[test]
fn the_server_of_a_revision_answers_as_its_library_does() {
    let mut world = World::new(false);
    world.apply(served("a"));
    let results = results(&world);
    assert!(!results.is_empty());
    assert!(results.iter().all(|it| *it == EnvSource::Value("library".into())), "{results:?}");
}

#[test]
fn the_secret_of_a_command_is_deleted_once_no_revision_needs_it() {
    let mut world = World::new(false);
    let secret = |name: &str, labels: Value| {
        let owner = json!({
            "apiVersion": "serving.kserve.io/v1beta1",
            "kind": "InferenceService",
            "name": "iris",
            "uid": "inferenceservices-iris",
        });
        let metadata = json!({"name": name, "labels": labels, "ownerReferences": [owner]});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata})
    };

    let commands = [("s1", "a"), ("s2", "b"), ("s3", "c"), ("s4", "broken"), ("s5", "broken")];
    for (name, model) in commands {
        let mut predictor = served(model);
        predictor["model"]["envFrom"] = json!([{"secretRef": {"name": name}}]);
        world.put(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}}));
        world.apply(predictor);
        world.put(&secret(name, json!({"serving.muster.dev/variables": "true"})));
        world.put(&secret("other", json!({})));
    }

    let objects = &world.member.state.tables().objects;
    let mut names = vec!["s1", "s2", "s3", "s4", "s5", "other"];
    names.retain(|name| objects.get(&key("secrets", "default", name)).is_some());
    // A lower canary percentage brings back the revision before the stable one.
    assert_eq!(names, ["s2", "s3", "s5", "other"]);
}
