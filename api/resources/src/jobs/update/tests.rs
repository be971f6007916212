use serde_json::json;

use super::*;
use crate::testing::{admitted, context, job, with};
use crate::{Admission, Rejection, Resource};

fn admit_change(stored: &Value, new: &Value) -> Result<Option<Admission>, Rejection> {
    Resource::of_manifest(stored)?.admit_change(stored, &Value::Null, new, &context())
}

fn update(changes: &[(&str, Value)]) -> Result<Option<Admission>, Vec<String>> {
    let stored = admitted(&job()).manifest;
    let new = with(stored.clone(), changes);
    admit_change(&stored, &new).map_err(|rejection| match rejection {
        Rejection::Immutable { errors, .. } => errors.iter().map(ToString::to_string).collect(),
        other => vec![other.to_string()],
    })
}

#[test]
fn what_says_the_same_is_no_change() {
    for changes in [
        &[][..],
        &[("status", json!({"conditions": []}))],
        &[
            ("metadata.uid", json!("u")),
            ("metadata.resourceVersion", json!("7")),
            ("metadata.managedFields", json!([])),
        ],
        &[("metadata.namespace", Value::Null)],
    ] {
        assert_eq!(update(changes), Ok(None), "{changes:?}");
    }
}

#[test]
fn policies_and_metadata_may_change() {
    for (path, value, is_expanded) in [
        ("spec.runPolicy.suspend", json!(true), false),
        ("spec.runPolicy.ttlSecondsAfterFinished", json!(5), true),
        ("spec.runPolicy.backoffLimit", json!(5), true),
        ("spec.runPolicy.activeDeadlineSeconds", json!(5), true),
        ("spec.runPolicy.cleanPodPolicy", json!("All"), true),
        ("spec.runPolicy.schedulingPolicy.minAvailable", json!(2), true),
        ("spec.runPolicy", json!({}), false),
        ("metadata.labels.a", json!("b"), false),
        ("metadata.annotations.a", json!("b"), false),
        ("metadata.annotations.muster!dev/submit-dir", json!("/x"), false),
        ("metadata.finalizers", json!(["a.b/c"]), false),
    ] {
        match update(&[(path, value)]) {
            // A suspension keeps the gang, like a change of the metadata.
            Ok(Some(Admission::Job(_))) => assert!(is_expanded, "{path}"),
            Ok(Some(Admission::Object(_))) => assert!(!is_expanded, "{path}"),
            other => panic!("{path}: {other:?}"),
        }
    }
    let Ok(Some(admission)) = update(&[("spec.runPolicy.suspend", json!(true))]) else {
        panic!("suspend may change");
    };
    let manifest = admission.manifest();
    assert!(crate::Resource::of_manifest(manifest).unwrap().suspends(manifest));
}

#[test]
fn everything_else_is_immutable() {
    for (path, value, place) in [
        ("metadata.name", json!("other"), "metadata.name"),
        ("metadata.namespace", json!("other"), "metadata.namespace"),
        (
            "metadata.annotations.muster!dev/launcher",
            json!("agent"),
            "metadata.annotations[muster.dev/launcher]",
        ),
        ("spec.nprocPerNode", json!("2"), "spec.nprocPerNode"),
        ("spec.elasticPolicy", json!({}), "spec.elasticPolicy"),
        (
            "spec.runPolicy.managedBy",
            json!("kubeflow.org/training-operator"),
            "spec.runPolicy.managedBy",
        ),
        (
            "spec.pytorchReplicaSpecs.Worker.replicas",
            json!(3),
            "spec.pytorchReplicaSpecs.Worker.replicas",
        ),
        ("spec.pytorchReplicaSpecs.Worker", Value::Null, "spec.pytorchReplicaSpecs.Worker"),
        (
            "C.command.1",
            json!("other.py"),
            "spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].command[1]",
        ),
        (
            "C.command.2",
            json!("--more"),
            "spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].command",
        ),
        (
            "C.env",
            json!([{"name": "A"}]),
            "spec.pytorchReplicaSpecs.Worker.template.spec.containers[0].env",
        ),
    ] {
        let why = if !place.starts_with("spec.pytorchReplicaSpecs") {
            "is immutable"
        } else if place.ends_with(".replicas") {
            "can change only while the job is suspended, or within the range of an \
                 elasticPolicy"
        } else {
            "can change only while the job is suspended"
        };
        let expected = format!("{place}: forbidden: {why}");
        assert_eq!(update(&[(path, value)]), Err(vec![expected]), "{path}");
    }
}

#[test]
fn all_immutable_fields_are_named_at_once_with_the_stored_name() {
    let stored = admitted(&job()).manifest;
    let new = with(
        stored.clone(),
        &[
            ("metadata.name", json!("other")),
            ("spec.nprocPerNode", json!("2")),
            ("spec.runPolicy.suspend", json!(true)),
        ],
    );
    let error = admit_change(&stored, &new).unwrap_err().to_string();
    insta::assert_snapshot!(error, @"
    PyTorchJob team-a/ddp cannot be changed in these fields after its creation; delete it and create it again:
      metadata.name: forbidden: is immutable
      spec.nprocPerNode: forbidden: is immutable
    ");
}

#[test]
fn a_change_to_something_invalid_says_what_is_wrong() {
    let error = update(&[("spec.runPolicy.backoffLimit", json!(-1))]).unwrap_err();
    insta::assert_snapshot!(error[0], @"
    PyTorchJob ddp is invalid:
      spec.runPolicy.backoffLimit: invalid value -1: must not be negative
    ");
}

#[test]
fn pods_of_a_suspended_job_may_change_also_with_its_resume() {
    let node = ("spec.pytorchReplicaSpecs.Worker.template.spec.nodeSelector", json!({"a": "b"}));
    let stored = admitted(&with(job(), &[("spec.runPolicy.suspend", json!(true))])).manifest;
    let resumed = with(stored.clone(), &[node.clone(), ("spec.runPolicy.suspend", json!(false))]);
    let Ok(Some(Admission::Job(new))) = admit_change(&stored, &resumed) else {
        panic!("a queue says where the pods run");
    };
    let resource = Resource::of_manifest(&stored).expect("it is a job");
    assert!(!resource.keeps_gang(&stored, &new.manifest));
    assert!(!new.gang.run_policy.suspend);
    let only_resumed = with(stored.clone(), &[("spec.runPolicy.suspend", json!(false))]);
    assert!(resource.keeps_gang(&stored, &only_resumed));
    let refused = update(&[node]).expect_err("it is not suspended");
    assert!(refused[0].ends_with("can change only while the job is suspended"), "{refused:?}");
}

#[test]
fn a_suspended_job_goes_on_with_the_folder_that_was_sent_last() {
    let folder = |text: &str| ("metadata.annotations.muster!dev/folder", json!(text));
    let first = [folder("sha256:1"), ("spec.runPolicy.suspend", json!(true))];
    let stored = admitted(&with(job(), &first)).manifest;
    let new = with(stored.clone(), &[folder("sha256:2"), ("spec.runPolicy.suspend", json!(false))]);
    let Ok(Some(Admission::Job(new))) = admit_change(&stored, &new) else {
        panic!("a folder may change meanwhile");
    };
    assert!(!Resource::of_manifest(&stored).unwrap().keeps_gang(&stored, &new.manifest));
    let folders = new.gang.roles.iter().map(|role| &*role.pod.annotations[FOLDER]);
    assert!(folders.eq(new.gang.roles.iter().map(|_| "sha256:2")));
    let refused = update(&[folder("sha256:2")]).expect_err("it is not suspended");
    assert!(refused[0].ends_with("can change only while the job is suspended"), "{refused:?}");
}
