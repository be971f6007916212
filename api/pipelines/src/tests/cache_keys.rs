//! The settings of a pod that are part of a step's cache key, and those that are not.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{new_run, pipeline, task};
use crate::{Platform, Run};

fn key_with(settings: &Value) -> String {
    let pipeline = pipeline(&json!({"dag": {"tasks": {"a": task("say", json!({}))}}}), &json!({}));
    let executors = json!({"executors": {"say": settings}});
    let platform =
        Platform::read(&json!({"platforms": {"kubernetes": {"deploymentSpec": executors}}}));
    let run = Run { platform: platform.into(), ..new_run(json!({})) };
    pipeline.progress(&run, &|_| None).start.remove(0).fingerprint
}

#[test]
fn each_setting_that_can_change_a_result_changes_the_key() {
    let mount = |path, sub_path| json!({"pvcMount": [{"constant": "sets", "mountPath": path, "subPath": sub_path}]});
    let init = |revision| json!({"initContainers": [{"name": "fetch", "args": [revision]}]});
    let label = |month| json!({"podMetadata": {"labels": {"month": month}}});
    let variants = [
        json!({}),
        mount("/data", "jan"),
        mount("/data", "feb"),
        mount("/other", "feb"),
        init("v1"),
        init("v2"),
        label("jan"),
        label("feb"),
        json!({"securityContext": {"runAsUser": 1000}}),
    ];
    let keys: BTreeSet<String> = variants.iter().map(key_with).collect();
    assert_eq!(keys.len(), variants.len());
}

#[test]
fn settings_for_the_placement_of_a_step_do_not_change_its_key() {
    let placed = json!({
        "nodeSelector": {"labels": {"disk": "ssd"}},
        "tolerations": [{"key": "gpu", "operator": "Exists"}],
        "nodeAffinity": [{"matchExpressions": [{"key": "zone", "operator": "Exists"}]}],
        "imagePullPolicy": "Always",
        "imagePullSecret": [{"secretName": "registry"}],
        "activeDeadlineSeconds": "60",
        "podMetadata": {"labels": {"kueue.x-k8s.io/queue-name": "night"}},
    });
    assert_eq!(key_with(&placed), key_with(&json!({})));
}
