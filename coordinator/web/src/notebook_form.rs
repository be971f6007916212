//! The form that creates a notebook: what it offers, and the manifest that it makes.

use std::collections::BTreeMap;

use muster_apimachinery::{ApiStatus, Query};
use muster_apiserver::{Caller, RestContext, has_only_amd_gpus};
use muster_kinds::notebooks::{DEFAULT_IMAGE, GPU_IMAGE, NotebookRequest};
use muster_model::annotations::MOUNTS;
use muster_model::{GpuVendor, ObjectMeta};
use serde::Deserialize;
use serde_json::{Value, json};

use super::subject::Result;
use super::view::{View, parse_object, truncate_text};
use super::{models, submit, volumes};

const IMAGES: [&str; 4] = [
    DEFAULT_IMAGE,
    GPU_IMAGE,
    "ghcr.io/kubeflow/kubeflow/notebook-servers/jupyter-tensorflow-full",
    "ghcr.io/kubeflow/kubeflow/notebook-servers/jupyter",
];
/// How many of the newest versions of each data set are offered.
const OFFERED_VERSIONS: usize = 10;

#[derive(Deserialize)]
struct Form {
    #[serde(flatten)]
    request: NotebookRequest,
    #[serde(default)]
    volumes: Vec<Mount>,
    /// The labels that select PodDefaults.
    #[serde(default)]
    labels: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Mount {
    /// The name of a claim, or `NAME@VERSION` of a data set.
    source: String,
    path: String,
}

impl Form {
    fn manifest(self, namespace: &str, vendor: GpuVendor) -> Value {
        let mut manifest = self.request.manifest(namespace, vendor);
        for (key, value) in self.labels {
            manifest.set_label(&key, value);
        }

        let mut data_sets = Vec::new();
        let mut claims = Vec::new();
        let mut mounts = Vec::new();
        for Mount { source, path } in self.volumes {
            if source.contains('@') {
                data_sets.push(format!("data://{source}:{path}"));
                continue;
            }
            let name = format!("volume-{}", claims.len() + 1);
            claims.push(json!({"name": name, "persistentVolumeClaim": {"claimName": source}}));
            mounts.push(json!({"name": name, "mountPath": path}));
        }

        if !data_sets.is_empty() {
            manifest.set_annotation(MOUNTS, data_sets.join(", "));
        }
        if !claims.is_empty() {
            let pod = &mut manifest["spec"]["template"]["spec"];
            pod["volumes"] = claims.into();
            pod["containers"][0]["volumeMounts"] = mounts.into();
        }
        manifest
    }
}

/// Returns what a new notebook in a namespace can have.
pub(super) fn choices(view: View<'_>, namespace: &str) -> Value {
    let objects = |kind| view.objects(kind).filter(move |(key, _)| key.namespace == namespace);
    let claims: Vec<&str> = objects(volumes::KIND).map(|(key, _)| key.name.as_str()).collect();

    let mut data_sets = Vec::new();
    for (key, object) in objects("DataSet") {
        // The list of data sets shows why one is unreadable.
        let Ok(spec) = models::read_spec(key, object) else { continue };
        for version in spec.versions.iter().rev().take(OFFERED_VERSIONS) {
            data_sets.push(format!("{}@{}", key.name, version.number));
        }
    }

    let mut configurations = Vec::new();
    for (key, object) in objects("PodDefault") {
        let Ok(pod_default) = parse_object(key, object) else { continue };
        let spec = &pod_default["spec"];
        // Setting labels is sure to satisfy only a selector without expressions.
        if let Some(labels) = spec["selector"]["matchLabels"].as_object()
            && !labels.is_empty()
            && spec["selector"]["matchExpressions"][0].is_null()
        {
            let description = spec["desc"].as_str().map(truncate_text);
            configurations
                .push(json!({"name": key.name, "description": description, "labels": labels}));
        }
    }

    json!({
        "namespace": namespace,
        "images": IMAGES,
        "volumes": claims,
        "dataSets": data_sets,
        "configurations": configurations,
    })
}

/// Creates a notebook from the form. Responds as [`submit::submit`] does.
pub(super) async fn create(
    context: &RestContext,
    caller: &Caller,
    query: &Query,
    body: &[u8],
) -> Result {
    let form: Form =
        serde_json::from_slice(body).map_err(|error| ApiStatus::bad_request(error.to_string()))?;
    let is_amd = context.driver.read_applied(has_only_amd_gpus);
    let vendor = if is_amd { GpuVendor::Amd } else { GpuVendor::Nvidia };
    let default = caller.default_namespace();
    let manifest = form.manifest(query.get("namespace").unwrap_or(default.as_str()), vendor);
    submit::submit(context, caller, query, manifest.to_string().as_bytes()).await
}
