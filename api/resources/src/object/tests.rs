use muster_model::{FieldError, JobKind, ResourceName};
use serde_json::{Value, json};

use super::*;
use crate::admit::{Admission, Rejection};
use crate::registry::Resource;
use crate::testing::{context, with};

fn secret() -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "data": {"a": "YQ=="}})
}

fn config_map() -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}, "data": {"a": "1"}})
}

fn claim() -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "p"}, "spec": {
        "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}},
    }})
}

fn quota(hard: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q"}, "spec": {"hard": hard}})
}

fn binding() -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": {"name": "system:ada"}, "roleRef": {"kind": "ClusterRole", "name": "view"},
        "subjects": [{"kind": "User", "name": "ada"}],
    })
}

fn admit(object: &Value) -> Result<Admission, Rejection> {
    Resource::of_manifest(object)?.admit(object, &context())
}

fn stored(object: &Value) -> Value {
    admit(object).unwrap().manifest().clone()
}

fn errors(rejection: Option<Rejection>) -> Vec<FieldError> {
    match rejection {
        Some(Rejection::Invalid { errors, .. } | Rejection::Immutable { errors, .. }) => errors,
        Some(Rejection::Kind(unknown)) => panic!("{unknown}"),
        None => Vec::new(),
    }
}

fn problems(object: &Value) -> Vec<String> {
    errors(admit(object).err()).iter().map(ToString::to_string).collect()
}

#[test]
fn the_texts_of_a_secret_join_its_data_and_the_rest_is_written_out() {
    let object = stored(&with(secret(), &[("stringData", json!({"b": "hä", "a": "new"}))]));
    assert_eq!(object["data"], json!({"a": "bmV3", "b": "aMOk"}));
    assert_eq!((&object["type"], object.get("stringData")), (&json!("Opaque"), None));
    let broken_in_lines = with(secret(), &[("data", json!({"a": "YW\nFh\n"}))]);
    assert_eq!(stored(&broken_in_lines)["data"]["a"], "YWFh");
}

#[test]
fn each_rule_names_its_field_and_no_message_shows_what_a_secret_holds() {
    let long = "x".repeat((1 << 20) + 1);
    for (object, expected) in [
        (
            with(secret(), &[("data", json!({"a": "hunter2!"}))]),
            "data.a: invalid value (not shown)",
        ),
        (
            with(secret(), &[("data", json!({"a": 112_358}))]),
            "data.a: must be a string, found a number",
        ),
        (with(secret(), &[("data", json!("hunter2"))]), "data: must be an object of texts"),
        (with(secret(), &[("stringData", json!({"a/b": "x"}))]), "stringData[a/b]: invalid"),
        (with(secret(), &[("stringData", json!({"..": "x"}))]), "stringData[..]: invalid"),
        (with(secret(), &[("stringData", json!({"a": long}))]), "data: too long, at most 1048576"),
        (with(secret(), &[("type", json!("kubernetes.io/tls"))]), "data[tls.crt]: required"),
        (with(secret(), &[("type", json!("kubernetes.io/basic-auth"))]), "data: required"),
        (with(secret(), &[("immutable", json!("yes"))]), "immutable: must be true or false"),
        (with(config_map(), &[("data", json!({"a": 5}))]), "data.a: must be a string"),
        (with(config_map(), &[("binaryData", json!({"b": "?"}))]), "binaryData.b: invalid"),
        (with(config_map(), &[("binaryData", json!({"a": "YQ=="}))]), "binaryData.a: duplicate"),
        (with(config_map(), &[("metadata.name", json!("A_b"))]), "metadata.name: invalid"),
        (
            with(config_map(), &[("metadata.ownerReferences", json!([{"kind": "Pod"}]))]),
            "metadata.ownerReferences[0].apiVersion: required",
        ),
        (with(claim(), &[("spec", Value::Null)]), "spec: required"),
        (with(claim(), &[("spec.accessModes", json!([]))]), "spec.accessModes: required"),
        (
            with(claim(), &[("spec.accessModes.0", json!("RWX"))]),
            "spec.accessModes[0]: unsupported",
        ),
        (with(claim(), &[("spec.resources", Value::Null)]), "spec.resources.requests.storage: req"),
        (with(claim(), &[("spec.resources.requests.storage", json!("0"))]), "spec.resources.reque"),
        (with(claim(), &[("spec.volumeMode", json!("Block"))]), "spec.volumeMode: unsupported"),
        (with(claim(), &[("spec.dataSource", json!({"kind": "x"}))]), "spec.dataSource: forbidden"),
        (quota(json!({"services": 2})), "spec.hard.services: invalid"),
        (quota(json!({"pods": -1})), "spec.hard.pods: invalid"),
        (with(quota(json!({})), &[("spec.scopes", json!(["x"]))]), "spec.scopes: forbidden"),
        (with(binding(), &[("roleRef.kind", json!("Role"))]), "roleRef.kind: unsupported"),
        (with(binding(), &[("subjects.0.name", json!(""))]), "subjects[0].name: required"),
        (with(binding(), &[("metadata.name", json!("a/b"))]), "metadata.name: invalid"),
    ] {
        let problems = problems(&object);
        assert!(
            problems.iter().any(|problem| problem.starts_with(expected)),
            "{expected}: {problems:?}"
        );
        let text = problems.concat();
        assert!(!text.contains("hunter2") && !text.contains("112358"), "{text}");
    }

    for good in [claim(), binding(), quota(json!({"pods": 3, "cpu": "2", "memory": "1Gi"}))] {
        assert_eq!(problems(&good), [""; 0]);
    }
    let unknown = admit(&with(config_map(), &[("dta", json!({}))])).unwrap();
    let warning = unknown.warnings()[0].to_string();
    assert_eq!(warning, "unknown field \"dta\"; did you mean \"data\"?");
}

#[test]
fn what_is_fixed_stays() {
    let changed = |old: Value, new: Value| -> Vec<String> {
        let resource = Resource::of_manifest(&old).unwrap();
        let refused = resource.admit_change(&stored(&old), &Value::Null, &new, &context()).err();
        errors(refused).into_iter().map(|error| error.path.to_string()).collect()
    };
    let other = json!({"a": "Yg=="});
    assert_eq!(changed(secret(), with(secret(), &[("data", other.clone())])), [""; 0]);
    assert_eq!(changed(secret(), with(secret(), &[("type", json!("mine"))])), ["type"]);
    let fixed = with(secret(), &[("immutable", json!(true))]);
    assert_eq!(changed(fixed.clone(), with(fixed.clone(), &[("data", other)])), ["data"]);
    assert_eq!(changed(fixed, secret()), ["immutable"]);
    let larger = with(claim(), &[("spec.resources.requests.storage", json!("2Gi"))]);
    assert_eq!(changed(claim(), larger), [""; 0]);
    let other = with(claim(), &[("spec.accessModes.0", json!("ReadWriteOnce"))]);
    assert_eq!(changed(claim(), other), ["spec.accessModes"]);
    let other = with(binding(), &[("roleRef.name", json!("edit"))]);
    assert_eq!(changed(binding(), other), ["roleRef"]);
}

#[test]
fn a_runtime_must_say_what_it_is() {
    let runtime = |spec: Value| {
        json!({
            "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainingRuntime",
            "metadata": {"name": "r"}, "spec": spec,
        })
    };
    assert_eq!(problems(&runtime(json!({"mlPolicy": {}}))), Vec::<String>::new());
    assert_eq!(problems(&runtime(Value::Null)), ["spec: required: describe the runtime"]);
    assert_eq!(problems(&runtime(json!([]))), ["spec: must be an object, found a list"]);
}

#[test]
fn a_quota_says_what_it_limits_and_shows_what_is_used() {
    let hard = json!({"cpu": "2", "pods": 3, "count/pytorchjobs.kubeflow.org": "1"});
    let stored = stored(&quota(hard));
    let resource = Resource::of_manifest(&stored).unwrap();
    let limits = resource.limits(&stored).unwrap();
    assert!(limits.contains(&(QuotaResource::Requests(ResourceName::cpu()), 2000)), "{limits:?}");
    assert!(limits.contains(&(QuotaResource::Jobs(JobKind("PyTorchJob".into())), 1)));
    let view = ObjectView {
        manifest: &stored,
        uid: &Uid("u".into()),
        created: Timestamp(0),
        deleting: None,
        generation: 1,
        status: None,
        used: &|limited| if matches!(limited, QuotaResource::Requests(_)) { 500 } else { 1 },
        owned_by: &|_| Vec::new(),
    };
    let shown = view.show(resource);
    assert_eq!(shown["status"]["used"]["cpu"], "500m");
    let cell = resource.columns()[1].cell(&shown, 0);
    assert_eq!(cell, "cpu: 500m/2, pods: 1/3, count/pytorchjobs.kubeflow.org: 1/1");
}

#[test]
fn an_address_with_capitals_gets_a_warning_wherever_a_user_is_named() {
    for (user, expected) in [("Ada@example.org", 1), ("ada@example.org", 0), ("Ada", 0)] {
        let subject = json!({"kind": "User", "name": user});
        let class = json!({"name": "high", "annotations": {"muster.dev/allowed-users": user}});
        for object in [
            with(binding(), &[("subjects", json!([subject]))]),
            json!({
                "apiVersion": "kubeflow.org/v1", "kind": "Profile",
                "metadata": {"name": "vision"}, "spec": {"owner": subject},
            }),
            json!({
                "apiVersion": "muster.dev/v1", "kind": "UnixAccount",
                "metadata": {"name": user}, "spec": {"account": "ada", "uid": 2000},
            }),
            json!({
                "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
                "metadata": class, "value": 1,
            }),
            json!({
                "apiVersion": "kueue.x-k8s.io/v1beta2", "kind": "WorkloadPriorityClass",
                "metadata": class, "value": 1,
            }),
        ] {
            let admission = admit(&object).unwrap();
            let warnings = admission.warnings().iter().map(ToString::to_string);
            let count = warnings.filter(|text| text.contains("write ada@example.org")).count();
            assert_eq!(count, expected, "{object}");
        }
    }
}
