//! What the owners of Kubeflow's files are told to change.

use std::fs;

use muster_tests::Instance;
use serde_json::{Value, json};

/// Returns a pipeline with two tasks that run one script.
fn pipeline(image: &str, script: &str) -> Value {
    let container = json!({"image": image, "command": ["sh", "-c", script]});
    let task = json!({"componentRef": {"name": "work"}});
    json!({
        "pipelineInfo": {"name": "steps"},
        "schemaVersion": "2.1.0",
        "deploymentSpec": {"executors": {"exec-work": {"container": container}}},
        "components": {"work": {"executorLabel": "exec-work"}},
        "root": {"dag": {"tasks": {"a": task, "b": task}}},
    })
}

fn write(instance: &Instance, documents: &[&Value]) -> String {
    let path = instance.data().join("file.json");
    let texts: Vec<String> = documents.iter().map(ToString::to_string).collect();
    fs::write(&path, texts.join("\n")).unwrap();
    path.to_string_lossy().into_owned()
}

fn assert_once(text: &str, parts: &[&str]) {
    for part in parts {
        assert_eq!(text.matches(part).count(), 1, "{part:?} in:\n{text}");
    }
}

#[test]
fn a_dry_run_lists_all_obstacles_and_creates_nothing() {
    let instance = Instance::up();
    let mut spec = pipeline("python:3.7", "load_incluster_config(); get http://mlflow.tools.svc");
    spec["defaultPipelineRoot"] = "minio://mlpipeline".into();
    let executors = json!({"exec-work": {
        "nodeSelector": {"labels": {"pool": "old"}},
        "secretAsVolume": [{"secretName": "keys", "mountPath": "/keys"}],
        "pvcMount": [{"constant": "sets", "mountPath": "/sets"}],
    }});
    let platform =
        json!({"platforms": {"kubernetes": {"deploymentSpec": {"executors": executors}}}});
    let warnings = [
        "Python 3.7",
        "load_config()",
        "mlflow.tools.svc",
        "--root",
        "pool=old",
        "Secret \"keys\" not found",
        "Claim \"sets\" not found",
    ];

    let file = write(&instance, &[&spec, &platform]);
    for command in [&["pipeline", "run"][..], &["run"]] {
        let words = [command, &[file.as_str(), "--dry-run"]].concat();
        assert_once(&instance.muster(&words).ok().stderr, &warnings);
    }
    assert_ne!(instance.muster(&["apply", "--dry-run", "-f", &file]).code, 0);
    assert_eq!(instance.muster(&["get", "pipelineruns", "-o", "name"]).ok().stdout, "");

    let refusal = |documents: &[&Value], command: &[&str]| {
        let file = write(&instance, documents);
        let outcome = instance.muster(&[command, &["--dry-run", file.as_str()]].concat());
        assert_ne!(outcome.code, 0, "{outcome:#?}");
        outcome.stderr
    };
    spec["root"]["inputDefinitions"] = json!({"parameters": {"day": {"parameterType": "STRING"}}});
    let text = refusal(&[&spec, &platform], &["pipeline", "run", "-pdya=1"]);
    assert_once(&text, &warnings);
    assert_once(&text, &["-p dya", "parameters.day"]);

    let argo = json!({"apiVersion": "argoproj.io/v1alpha1", "kind": "Workflow"});
    assert_once(&refusal(&[&argo], &["pipeline", "run"]), &["Kubeflow Pipelines 1"]);
    assert_once(&refusal(&[&argo], &["run"]), &["Kubeflow Pipelines 1"]);

    let head = json!({"template": {"spec": {"containers": [{"name": "ray", "image": "python"}]}}});
    let ray = json!({
        "apiVersion": "ray.io/v1alpha1",
        "kind": "RayJob",
        "metadata": {"name": "old"},
        "spec": {"entrypoint": "true", "rayClusterSpec": {"rayVersion": "2.0.0", "headGroupSpec": head}},
    });
    assert_once(&refusal(&[&ray], &["run"]), &["not ray.io/v1alpha1", "rayClusterSpec.rayVersion"]);
}

#[test]
#[ignore = "verify: builds an environment"]
fn an_uploaded_pipeline_runs_by_name_and_shows_the_warnings_of_its_steps() {
    let instance = Instance::up();
    for image in ["python:3.7", "python"] {
        let file = write(&instance, &[&pipeline(image, "true")]);
        instance.muster(&["pipeline", "upload", &file]).ok();
    }

    let warning = ["Python 3.7 is too old", "muster.dev/runtime: container"];
    let old = instance.muster(&["pipeline", "run", "pipeline/steps@v1", "--name=old"]).ok();
    assert_once(&old.stderr, &warning);
    for command in ["describe", "explain"] {
        assert_once(&instance.muster(&[command, "old"]).ok().stdout, &warning);
    }

    let new =
        instance.muster(&["pipeline", "run", "pipeline/steps", "--queue=night", "-ojson"]).ok();
    assert_once(&new.stderr, &["warning", "queue \"night\" does not exist"]);
    let job = new.json()["tasks"][0]["job"].take();
    let job = instance.muster(&["get", job.as_str().unwrap(), "-o", "json"]).ok().json();
    assert_eq!(job["metadata"]["labels"]["kueue.x-k8s.io/queue-name"], "night");
}
