//! Every field of a job kind changes the gang, or causes a warning or a refusal.

use serde_json::{Value, json};

use super::core::{BARE_POD, ENV, RESOURCES};
use super::coverage::Coverage;
use crate::testing::{admit, admitted, context};
use crate::{AdmitContext, Resource, Runtimes, parse_documents};

/// Returns the examples, with the run policy and the pod template that the training kinds share.
fn examples() -> Vec<Value> {
    let documents = parse_documents(include_bytes!("../../testdata/every_field.yaml")).unwrap();
    let mut examples: Vec<Value> = documents.into_iter().map(|document| document.value).collect();
    for example in &mut examples {
        let container = example["metadata"]["name"].clone();
        let Some(spec) = example["spec"].as_object_mut() else { continue };
        let roles = spec.iter_mut().find(|(field, _)| field.ends_with("ReplicaSpecs"));
        let Some((_, Value::Object(roles))) = roles else { continue };
        for role in roles.values_mut() {
            role["template"] = json!({
                "metadata": {"labels": {"team": "a"}, "annotations": {"note": "b"}},
                "spec": {
                    "containers": [{
                        "name": container,
                        "image": "python:3.12",
                        "command": ["torchrun", "train.py"],
                    }],
                },
            });
        }
        spec.entry("runPolicy").or_insert(json!({
            "activeDeadlineSeconds": 60,
            "backoffLimit": 2,
            "cleanPodPolicy": "All",
            "managedBy": "kueue.x-k8s.io/multikueue",
            "schedulingPolicy": {"priorityClass": "high", "queue": "fast"},
            "suspend": true,
            "ttlSecondsAfterFinished": 30,
        }));
    }
    examples
}

#[test]
fn every_used_field_of_every_job_kind_has_an_effect() {
    let (runtimes, examples): (Vec<Value>, Vec<Value>) =
        examples().into_iter().partition(Runtimes::is_runtime);
    let context = AdmitContext { runtimes: Runtimes::with(runtimes), ..context() };
    let outcome = |manifest: &Value| {
        let job = admit(manifest, &context).ok()?;
        Some((job.gang, job.warnings, job.managed_by_other))
    };

    let mut problems = Vec::new();
    for resource in Resource::all() {
        let Some(kind) = resource.job() else { continue };
        let mut coverage = Coverage::default();
        if resource.info().kind != "Pod" {
            for shared in [&BARE_POD, &ENV, &RESOURCES] {
                coverage.skip(shared);
            }
        }

        let mut count = 0;
        for example in &examples {
            if Resource::of_manifest(example).ok() != Some(resource) {
                continue;
            }
            count += 1;
            match admit(example, &context) {
                Ok(_) => coverage.examine(kind.kind_info().spec, example, outcome),
                Err(rejection) => problems.push(rejection.to_string()),
            }
        }

        let info = resource.info();
        let missing = coverage.missing();
        if count == 0 || !missing.is_empty() {
            problems.push(format!("{} {}, {count} examples: {missing:?}", info.kind, info.version));
        }
    }

    assert!(problems.is_empty(), "every_field.yaml shows no effect of:\n{}", problems.join("\n"));
}

#[test]
fn a_field_without_effect_warns_unless_it_asks_for_what_happens_anyway() {
    let warnings = |field: &str, value: Value| {
        let mut pod = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"},
            "spec": {"containers": [{"name": "main", "image": "busybox"}]},
        });
        pod["spec"][field] = value;
        admitted(&pod).warnings.len()
    };
    for (field, harmless, ignored) in [
        ("hostNetwork", json!(true), json!(false)),
        ("hostUsers", json!(true), json!(false)),
        ("dnsPolicy", json!("ClusterFirst"), json!("None")),
        ("schedulerName", json!("default-scheduler"), json!("volcano")),
        ("serviceAccountName", json!("default"), json!("robot")),
    ] {
        assert_eq!((warnings(field, harmless), warnings(field, ignored)), (0, 1), "{field}");
    }
}
