use muster_model::RoleIndex;
use serde_json::{Value, json};

use crate::testing::{admitted, context, job, training_job, warnings, with};
use crate::{Resource, WarningKind};

const TEMPLATE: &str = "spec.pytorchReplicaSpecs.Worker.template.metadata";

fn annotated(annotations: Value) -> Value {
    with(job(), &[(&format!("{TEMPLATE}.annotations"), annotations)])
}

/// The warnings of any resource that are about `muster.dev/` keys.
fn key_warnings(manifest: &Value) -> Vec<String> {
    let admission = Resource::of_manifest(manifest).unwrap().admit(manifest, &context()).unwrap();
    let texts = admission.warnings().iter().map(ToString::to_string);
    texts.filter(|text| text.contains("muster.dev/")).collect()
}

#[test]
fn other_spellings_are_stored_canonically_in_the_gang_and_as_written_in_the_manifest() {
    let written = json!({
        "muster.dev/preflight": "True",
        "muster.dev/spread": " yes",
        "muster.dev/launcher": "Command",
        "muster.dev/lighthouse": " demo ",
    });
    let job = admitted(&annotated(written.clone()));
    assert_eq!(job.warnings, []);
    let options = job.gang.role(RoleIndex(1)).pod.options();
    assert!(options.preflight() && options.spread());
    assert_eq!(options.lighthouse().unwrap().unwrap().name, "demo");
    let template = &job.manifest["spec"]["pytorchReplicaSpecs"]["Worker"]["template"];
    assert_eq!(template["metadata"]["annotations"], written);

    let pod = admitted(&json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "a", "annotations": {"muster.dev/warm": "ON", "muster.dev/run": "a"}},
        "spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a", "command": ["a"]}]},
    }));
    assert_eq!(pod.warnings, []);
    assert_eq!(pod.gang.role(RoleIndex(0)).pod.annotations["muster.dev/warm"], "true");
}

#[test]
fn hang_after_needs_a_unit_and_observation() {
    let count = |time: &str, observe: &str| {
        let annotations = json!({"muster.dev/hang-after": time, "muster.dev/observe": observe});
        key_warnings(&annotated(annotations)).len()
    };
    assert_eq!([count("5m", "yes"), count("5", "yes"), count("5m", "No")], [0, 1, 1]);
}

#[test]
fn fail_on_needs_known_findings_and_observation() {
    let count = |kinds: &str, observe: &str| {
        let annotations = json!({"muster.dev/fail-on": kinds, "muster.dev/observe": observe});
        key_warnings(&annotated(annotations)).len()
    };
    assert_eq!(count("NotFinite, deadlock", "yes"), 0);
    assert_eq!([count("NotFinite,NaN", "yes"), count("", "yes"), count("Stalled", "no")], [1; 3]);
}

#[test]
fn mistakes_get_a_suggestion() {
    for (key, value, expected) in [
        (
            "muster.dev/prefligth",
            "true",
            r#"unknown annotation; did you mean "muster.dev/preflight"?"#,
        ),
        ("muster.dev/env", "host", r#"unknown annotation; did you mean "muster.dev/environment"?"#),
        ("muster.io/warm", "true", r#"unknown annotation; did you mean "muster.dev/warm"?"#),
        (
            "muster.dev/colour",
            "red",
            "unknown annotation; docs/reference/annotations.md lists the known ones",
        ),
        ("muster.dev/spread", "ture", r#""ture" cannot be used; did you mean "true"?"#),
        (
            "muster.dev/runtime",
            "docker",
            r#""docker" cannot be used; use auto, process or container"#,
        ),
        ("muster.dev/signal", "KILL@5", r#""KILL@5" cannot be used; there is no signal KILL"#),
        ("muster.dev/minimize", "loss", "has no effect here; it is an annotation of an Experiment"),
        ("muster.dev/spare", "true", "has no effect here; it is a taint of a node"),
    ] {
        let found = admitted(&annotated(json!({key: value, "example.com/warm": "x"}))).warnings;
        let [warning] = &found[..] else { panic!("{key}: {found:?}") };
        // Strict field validation would refuse an unknown field.
        assert!(!matches!(warning.kind, WarningKind::UnknownField { .. }));
        let expected = format!("{TEMPLATE}.annotations[{key}]: {expected}");
        assert!(warning.to_string().starts_with(&expected), "{warning}");
    }
}

#[test]
fn an_option_of_pods_has_no_effect_on_the_job_or_as_a_label() {
    let warm = json!({"muster.dev/warm": "true"});
    for place in ["metadata.annotations".to_owned(), format!("{TEMPLATE}.labels")] {
        assert_eq!(
            warnings(&with(job(), &[(&place, warm.clone())])),
            [format!(
                "{place}[muster.dev/warm]: has no effect here; it is an annotation of a pod \
                 template"
            )]
        );
    }
}

#[test]
fn the_launcher_has_no_effect_in_other_kinds() {
    let job = training_job("JAXJob", "jaxReplicaSpecs", "jax", &[("Worker", 1)]);
    for place in ["metadata", "spec.jaxReplicaSpecs.Worker.template.metadata"] {
        let change = (&*format!("{place}.annotations"), json!({"muster.dev/launcher": "agent"}));
        let found = key_warnings(&with(job.clone(), &[change]));
        assert!(matches!(&found[..], [only] if only.contains("PyTorchJob")), "{found:?}");
    }
}

#[test]
fn other_resources_and_the_templates_of_runtimes_are_checked() {
    let metadata = json!({"name": "a", "annotations": {"muster.dev/wram": "true"}});
    let pod = json!({"metadata": metadata});
    let jobs = json!([{"name": "node", "template": {"spec": {"template": pod}}}]);
    for manifest in [
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}),
        json!({
            "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainingRuntime",
            "metadata": {"name": "a"}, "spec": {"template": {"spec": {"replicatedJobs": jobs}}},
        }),
    ] {
        let found = key_warnings(&manifest);
        assert!(matches!(&found[..], [only] if only.ends_with("muster.dev/warm\"?")), "{found:?}");
    }
}

#[test]
fn a_submission_is_refused_only_for_values_that_have_no_effect() {
    let submit = |manifest: &Value| {
        let result =
            Resource::of_manifest(manifest).unwrap().admit_submission(manifest, &context());
        result.err().map(|rejection| rejection.to_string())
    };
    let limit = json!({"kueue.x-k8s.io/max-exec-time-seconds": "1h"});
    let class = json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": "a"},
        "value": 1, "preemptionPolicy": "never",
    });
    for (manifest, expected) in [
        (annotated(json!({"muster.dev/spread": "ture"})), r#"did you mean "true"?"#),
        (annotated(json!({"muster.dev/hang-after": "5"})), "a time with a unit"),
        (annotated(json!({"gpu-fraction": "half"})), "a number between 0 and 1"),
        (with(job(), &[("metadata.labels", limit)]), "a whole number of seconds"),
        (with(job(), &[("W.schedulingGates.0", json!({}))]), "give the gate a name"),
        (class, "use PreemptLowerPriority or Never"),
    ] {
        let refusal = submit(&manifest).unwrap_or_else(|| panic!("{manifest} is accepted"));
        assert!(refusal.contains(expected), "{refusal}");
    }
    for accepted in [
        json!({"muster.dev/colour": "red"}),
        json!({"muster.dev/minimize": "loss"}),
        json!({"muster.dev/virtual-environment": ".venv"}),
    ] {
        assert_eq!(submit(&annotated(accepted)), None);
    }
}

#[test]
fn an_update_may_keep_an_unusable_value_but_not_add_one() {
    let stored = annotated(json!({"muster.dev/spread": "ture"}));
    let stored = with(stored, &[("metadata.annotations", json!({"muster.dev/workspace": "x"}))]);
    let stored = admitted(&stored).manifest;
    let resource = Resource::of_manifest(&stored).unwrap();
    let update = |path: &str, value: Value| {
        let new = with(stored.clone(), &[(path, value)]);
        resource.admit_change(&stored, &Value::Null, &new, &context()).is_ok()
    };
    assert!(update("spec.runPolicy.suspend", json!(true)));
    assert!(update("spec.runPolicy.backoffLimit", json!(2)));
    assert!(!update("metadata.annotations.muster!dev/preemptible", json!("ture")));
}
