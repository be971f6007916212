//! PodDefault (`kubeflow.org/v1alpha1`): additions to the new pods of a namespace whose labels it
//! selects.

use muster_apimachinery::{Column, ResourceInfo, selects};
use muster_model::{FieldPath, MetaField, ObjectMeta};
use serde_json::{Value, json};

use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;
use crate::resource::{Definition, Properties};
use crate::schema::Type::{Flag, List, Map, Object as Obj, Text};
use crate::schema::core::{CONTAINER, ENV, ENV_FROM, LOCAL_REF, MOUNT, VOLUME};
use crate::schema::{LABEL_SELECTOR, Object, TOLERATION, ignored, used};

/// The resource, as the keys of objects name it.
pub const POD_DEFAULTS: &str = "poddefaults.kubeflow.org";
const EXCLUDE_ANNOTATION: &str = "poddefault.admission.kubeflow.org/exclude";
const APPLIED_ANNOTATION_PREFIX: &str = "poddefault.admission.kubeflow.org/poddefault-";

/// The lists that go into a pod's spec: their name in a PodDefault, their name in a pod, and the
/// field that identifies an item.
const POD_LISTS: [(&str, &str, Option<&str>); 5] = [
    ("volumes", "volumes", Some("name")),
    ("initContainers", "initContainers", Some("name")),
    ("sidecars", "containers", Some("name")),
    ("tolerations", "tolerations", Some("key")),
    ("imagePullSecrets", "imagePullSecrets", Some("name")),
];
/// The lists that go into each container, with the field that identifies an item.
const CONTAINER_LISTS: [(&str, Option<&str>); 3] =
    [("env", Some("name")), ("envFrom", None), ("volumeMounts", Some("mountPath"))];

static SPEC: Object = Object {
    name: "PodDefaultSpec",
    fields: &[
        used("selector", Obj(&LABEL_SELECTOR)),
        used("desc", Text),
        used("env", List(&Obj(&ENV))),
        used("envFrom", List(&Obj(&ENV_FROM))),
        used("volumes", List(&Obj(&VOLUME))),
        used("volumeMounts", List(&Obj(&MOUNT))),
        used("initContainers", List(&Obj(&CONTAINER))),
        used("sidecars", List(&Obj(&CONTAINER))),
        used("tolerations", List(&Obj(&TOLERATION))),
        used("imagePullSecrets", List(&Obj(&LOCAL_REF))),
        used("labels", Map(&Text)),
        used("annotations", Map(&Text)),
        used("command", List(&Text)),
        used("args", List(&Text)),
        ignored("serviceAccountName", Text),
        ignored("automountServiceAccountToken", Flag),
    ],
};

const COLUMNS: &[Column] = &[Column::NAME, Column::at("Description", "/spec/desc"), Column::AGE];

pub(crate) struct PodDefault;

impl Definition for PodDefault {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "kubeflow.org",
                version: "v1alpha1",
                kind: "PodDefault",
                plural: "poddefaults",
                singular: "poddefault",
                ..ResourceInfo::NAMESPACED
            },
            columns: COLUMNS,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, object: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = object.field("spec");
        if !spec.field("selector").is_set() {
            findings.required(
                spec.field("selector").path(),
                "select pods by their labels; {} selects all",
            );
        }
        for volume in
            spec.field("volumes").items().filter(|volume| volume.value().is_some_and(is_token))
        {
            findings
                .note(volume.path(), "is left out; the clients in a notebook need no token file");
        }
    }
}

/// Whether a volume projects the token of a service account, as the usual PodDefault for Kubeflow
/// Pipelines does.
fn is_token(volume: &Value) -> bool {
    items(&volume["projected"]["sources"])
        .iter()
        .any(|source| source["serviceAccountToken"].is_object())
}

/// Returns a job's manifest with `defaults`, which are manifests, applied to its pod templates.
pub(crate) fn apply(manifest: &Value, defaults: &[Value], findings: &mut Findings) -> Value {
    let mut manifest = manifest.clone();
    visit(&mut manifest, &FieldPath::root(), defaults, findings);
    manifest
}

fn visit(value: &mut Value, path: &FieldPath, defaults: &[Value], findings: &mut Findings) {
    if value["spec"]["containers"].is_array() {
        return apply_to_pod(value, path, defaults, findings);
    }
    for (name, child) in value.as_object_mut().into_iter().flatten() {
        let path = path.field(name);
        match child {
            // The groups of a RayJob. Other lists hold patches of templates, not whole ones.
            Value::Array(groups) if name == "workerGroupSpecs" => {
                for (index, group) in groups.iter_mut().enumerate() {
                    visit(group, &path.index(index), defaults, findings);
                }
            }
            _ => visit(child, &path, defaults, findings),
        }
    }
}

/// Applies `defaults` to a well-formed pod template.
pub(crate) fn apply_to_pod(
    pod: &mut Value,
    path: &FieldPath,
    defaults: &[Value],
    findings: &mut Findings,
) {
    if pod.annotation(EXCLUDE_ANNOTATION) == Some("true") {
        return;
    }
    let labels = pod.meta(MetaField::Labels).clone();
    for default in defaults.iter().filter(|default| selects(&default["spec"]["selector"], &labels))
    {
        let name = default.name();
        let mut additions = without_tokens(&default["spec"]);
        additions["annotations"][format!("{APPLIED_ANNOTATION_PREFIX}{name}")] = "applied".into();
        for conflict in merge(pod, &additions) {
            findings.forbidden(
                path,
                format!(
                    "PodDefault {name} sets {conflict} differently; remove one of them, or the \
                    label that selects it"
                ),
            );
        }
    }
}

fn without_tokens(spec: &Value) -> Value {
    let tokens: Vec<&Value> = items(&spec["volumes"])
        .iter()
        .filter(|volume| is_token(volume))
        .map(|volume| &volume["name"])
        .collect();
    let mut spec = spec.clone();
    for list in ["volumes", "volumeMounts"] {
        if let Some(Value::Array(entries)) = spec.get_mut(list) {
            entries.retain(|entry| !tokens.contains(&&entry["name"]));
        }
    }
    spec
}

/// Adds the contents of a PodDefault's spec to a pod, and describes the conflicts.
fn merge(pod: &mut Value, additions: &Value) -> Vec<String> {
    let mut conflicts = Vec::new();
    for field in [MetaField::Labels, MetaField::Annotations] {
        let map = field.key();
        for (key, value) in additions[map].as_object().into_iter().flatten() {
            match &mut pod.meta_mut(field)[key] {
                own @ Value::Null => *own = value.clone(),
                own if *own != *value => conflicts.push(format!("{key:?} in {map}")),
                _ => {}
            }
        }
    }

    let mut extend = |target: &mut Value, list: &str, added: &Value, key: Option<&str>| {
        for item in items(added) {
            let has_same_key = |own: &&Value| key.map_or(*own == item, |key| own[key] == item[key]);
            let is_equal = items(&target[list]).iter().find(has_same_key).map(|own| own == item);
            match is_equal {
                Some(true) => {}
                Some(false) => {
                    conflicts.push(format!("{} in {list}", item[key.unwrap_or_default()]))
                }
                None => match &mut target[list] {
                    Value::Array(own) => own.push(item.clone()),
                    own => *own = json!([item]),
                },
            }
        }
    };

    for container in pod["spec"]["containers"].as_array_mut().into_iter().flatten() {
        for (list, key) in CONTAINER_LISTS {
            extend(container, list, &additions[list], key);
        }
        for field in ["command", "args"] {
            if container[field].is_null() && !additions[field].is_null() {
                container[field] = additions[field].clone();
            }
        }
    }

    for (source, list, key) in POD_LISTS {
        extend(&mut pod["spec"], list, &additions[source], key);
    }
    conflicts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::context;
    use crate::{Admission, AdmitContext, Rejection, Resource};

    fn admit(metadata: Value, env: Value) -> Result<Admission, Rejection> {
        let default = json!({"metadata": {"name": "data"}, "spec": {
            "selector": {"matchLabels": {"data": "true"}},
            "env": [{"name": "DATA", "value": "/data"}],
            "volumes": [
                {"name": "data", "emptyDir": {}},
                {"name": "token", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
            ],
            "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "token", "mountPath": "/token"}],
            "sidecars": [{"name": "side", "image": "busybox"}],
            "command": ["train"],
        }});
        let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": "python", "env": env}]});
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "job"},
            "spec": {"template": {"metadata": metadata, "spec": pod}},
        });
        let context = AdmitContext { pod_defaults: vec![default], ..context() };
        let admission = Resource::of_manifest(&job).unwrap().admit(&job, &context)?;
        assert_eq!(
            admission.manifest()["spec"],
            job["spec"],
            "the manifest stays as it was written"
        );
        Ok(admission)
    }

    #[test]
    fn the_pods_of_a_runtime_get_the_additions() {
        let default = json!({"metadata": {"name": "data"}, "spec": {
            "selector": {"matchLabels": {"data": "true"}},
            "env": [{"name": "DATA", "value": "/data"}],
        }});
        let context = AdmitContext { pod_defaults: vec![default], ..context() };
        for label in ["true", "false"] {
            let patch =
                json!({"targetJobs": [{"name": "node"}], "metadata": {"labels": {"data": label}}});
            let job = json!({
                "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob", "metadata": {"name": "job"},
                "spec": {
                    "runtimeRef": {"name": "torch-distributed"},
                    "trainer": {"command": ["torchrun", "train.py"]},
                    "podTemplateOverrides": [patch],
                },
            });
            let gang = crate::testing::admit(&job, &context).unwrap().gang;
            let variables = &gang.roles[0].pod.containers[0].env;
            assert_eq!(variables.iter().any(|variable| variable.name == "DATA"), label == "true");
        }
    }

    #[test]
    fn selected_pods_get_the_additions_and_conflicts_are_refused() {
        let labels = json!({"data": "true"});
        let pod_of = |metadata: Value| match admit(metadata, json!([])).unwrap() {
            Admission::Job(job) => job.gang.roles[0].pod.clone(),
            Admission::Object(_) => unreachable!(),
        };
        let pod = pod_of(json!({"labels": labels}));
        assert_eq!((pod.containers.len(), pod.volumes.len()), (2, 1));
        assert_eq!(pod.containers[0].command, ["train"]);
        assert_eq!(pod.containers[0].env[0].name, "DATA");
        for other in
            [json!({}), json!({"labels": labels, "annotations": {EXCLUDE_ANNOTATION: "true"}})]
        {
            assert_eq!(pod_of(other).containers.len(), 1);
        }
        let conflict = admit(json!({"labels": labels}), json!([{"name": "DATA", "value": "mine"}]))
            .unwrap_err();
        assert!(
            conflict.to_string().contains(r#"PodDefault data sets "DATA" in env"#),
            "{conflict}"
        );
    }
}
