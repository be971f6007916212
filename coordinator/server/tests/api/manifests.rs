//! How applied manifests are read, checked and merged.

use muster_client::api::applied::Outcome;
use muster_model::ErrorCode;
use muster_tests::Job;
use serde_json::json;

use crate::fixture::{CONFIG_MAPS, JOBS, Server, config_map};

const JOB: &str = "
apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata: {name: good}
spec:
  pytorchReplicaSpecs:
    Master:
      replicas: 1
      template: {spec: {containers: [{name: pytorch, image: busybox, command: ['true']}]}}
";

const WRONG_EXPERIMENT: &str = r#"
apiVersion: kubeflow.org/v1beta1
kind: Experiment
metadata: {name: rate}
spec:
  objective: {type: less, objectiveMetricName: loss}
  algorithm: {algorithmName: rondom}
  parallelTrialCount: 3
  maxTrialCount: 8
  maxFailedTrialCount: 30
  parameters:
  - {name: lr, parameterType: double, feasibleSpace: {min: "0.01", max: "0.005"}}
  trialTemplate:
    primaryContainerName: main
    trialParameters:
    - {name: learningRate, reference: rate}
    trialSpec:
      apiVersion: batch/v1
      kind: Job
      spec:
        template:
          spec:
            restartPolicy: Sometimes
            containers:
            - {name: main, image: busybox, command: [echo, "${trialParameters.learningRate}"]}
"#;

#[test]
fn documents_that_cannot_be_read_safely_are_refused() {
    let server = Server::start();
    let owner = &server.owner;
    let mut bomb = "a: &a [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for (name, inner) in ('b'..='h').zip('a'..) {
        let all = format!("*{inner}, ").repeat(9);
        bomb.push_str(&format!("{name}: &{name} [{all}]\n"));
    }

    // All have one code, so only the message tells the limit or the place.
    for (text, detail) in [
        (format!("{JOB}# {}", "x".repeat(3 << 20)), "1.5 MiB"),
        (bomb, ""),
        ("a: [1, 2".into(), "line"),
        ("[".repeat(5000), ""),
        (String::new(), "empty"),
    ] {
        let error = owner.try_apply(text).expect_err("it is refused");
        assert_eq!(error.code(), Some(ErrorCode::UNREADABLE_MANIFEST), "{error}");
        assert!(error.to_string().contains(detail), "{error}");
    }
    assert_eq!(owner.get(JOBS).ok()["items"], json!([]));

    let anchored = JOB.replace("metadata: {name: good}", "metadata: &m {name: good}\nx: *m");
    let warnings = owner.apply(anchored).warnings;
    assert!(warnings.iter().any(|warning| warning.contains("unknown field")), "{warnings:?}");
}

#[test]
fn all_errors_of_an_experiment_are_reported_at_once() {
    let server = Server::start();
    let refused = server.owner.apply_refused(WRONG_EXPERIMENT, ErrorCode::INVALID_MANIFEST);
    for path in [
        "spec.objective.type",
        "spec.algorithm.algorithmName",
        "spec.parameters[0].feasibleSpace.max",
        "spec.trialTemplate.trialParameters[0].reference",
        "spec.trialTemplate.trialSpec.spec.template.spec.restartPolicy",
        "spec.maxFailedTrialCount",
    ] {
        assert!(refused.fields.iter().any(|field| field.path == path), "{path}: {refused:#?}");
    }

    let (without, _) = WRONG_EXPERIMENT.split_once("  trialTemplate:").expect("it has one");
    let refused = server.owner.apply_refused(without, ErrorCode::INVALID_MANIFEST);
    let missing = refused.fields.iter().find(|field| field.path == "spec.trialTemplate").unwrap();
    assert_eq!(missing.problem, "Required");
    assert!(refused.message.contains("trialTemplate:\n"), "it shows an example: {refused:#?}");
    assert_eq!(server.owner.object("experiment", "rate"), None);
}

#[test]
fn what_others_have_set_stays_when_a_manifest_is_applied() {
    let server = Server::start();
    let owner = &server.owner;
    let label = json!({"metadata": {"labels": {"team": "red"}}});
    let path = format!("{CONFIG_MAPS}/map");
    owner.apply(config_map("map", &json!({"a": "1", "b": "2"})));
    owner.patch(&path, &label).ok();
    owner.patch(&path, &json!({"data": {"a": "other"}})).ok();

    // Fields in the manifest win, fields removed from it are deleted, and other fields are kept.
    assert_eq!(owner.apply(config_map("map", &json!({"a": "3"}))).outcome(), Outcome::Configured);
    let map = owner.get(&path).ok();
    assert_eq!(map["data"], json!({"a": "3"}));
    assert_eq!(map["metadata"]["labels"], json!({"team": "red"}));
    let conflict = owner.apply_as("kubectl", &path, &config_map("map", &json!({"a": "4"})));
    let cause = &conflict.refused(409, "Conflict")["causes"][0];
    assert_eq!(cause["field"], ".data.a");
    assert!(cause["message"].as_str().unwrap().contains("\"muster\""), "{cause}");

    let job = Job::shell("labelled", 0, "true");
    let path = format!("{JOBS}/labelled");
    owner.apply(job.clone().with("/metadata/labels", json!({"mine": "1"})).manifest());
    owner.patch(&path, &label).ok();
    owner.apply(job.manifest());
    assert_eq!(owner.get(&path).ok()["metadata"]["labels"], json!({"team": "red"}));
    owner.remove("job", "labelled").unwrap();
}
