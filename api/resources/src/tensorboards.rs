//! Tensorboard (`tensorboard.kubeflow.org/v1alpha1`): a TensorBoard server for a folder of event
//! files, which the gateway serves like a notebook.

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::annotations::{PACKAGES, PIN_MODEL, Scope};
use muster_model::routes::notebook as route;
use muster_model::service::Endpoint;
use muster_model::{ObjectMeta, StorageUri, StorageUriError, is_dns1123_subdomain};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::notebooks::NotebookPhase;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Definition, InvalidName, Properties, check_label_name};
use crate::schema::Type::Text;
use crate::schema::{Object, used};
use crate::status::{Condition, ResourceStatus};

/// The resource, as the keys of objects name it.
pub const TENSORBOARDS: &str = "tensorboards.tensorboard.kubeflow.org";
pub const API_VERSION: &str = "tensorboard.kubeflow.org/v1alpha1";
/// Where the server sees a claim or the folder of a job.
pub const LOGS_DIR: &str = "/tensorboard_logs";
/// The gateway's paths name a Tensorboard by this prefix and its name. No notebook's name has a
/// dot.
pub const ROUTE_PREFIX: &str = "tensorboard.";

const IMAGE: &str = "python";
/// Some releases of TensorBoard import `pkg_resources`, which newer setuptools lack.
const SERVER_PACKAGES: [&str; 2] = ["tensorboard", "setuptools<82"];
const SERVER_PORT: u16 = 6006;
const START_TIMEOUT_SECS: u32 = 300;
const MAX_NAME_CHARS: usize = 63;

static SPEC: Object = Object { name: "TensorboardSpec", fields: &[used("logspath", Text)] };

pub(crate) struct Tensorboard;

impl Definition for Tensorboard {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "tensorboard.kubeflow.org",
                version: "v1alpha1",
                kind: "Tensorboard",
                plural: "tensorboards",
                singular: "tensorboard",
                subresources: &[Subresource::STATUS],
                ..ResourceInfo::NAMESPACED
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Status", "/status/phase"),
                    Column::at("Logs", "/spec/logspath"),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            // The pod gets the annotations of the Tensorboard.
            annotation_scopes: &[Scope::PodTemplate],
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        check_label_name(name, MAX_NAME_CHARS)
    }

    fn check(&self, tensorboard: &JsonCursor<'_>, findings: &mut Findings) {
        let path = tensorboard.field("spec").field("logspath");
        let Some(text) = path.nonempty() else {
            return findings.required(path.path(), InvalidLogsPath::Form.to_string());
        };
        if let Err(error) = LogsPath::parse(text) {
            findings.invalid(path.path(), text, error.to_string());
        }
    }
}

/// Where the event files are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogsPath<'a> {
    /// `pvc://CLAIM[/PATH]`.
    Claim { name: &'a str, path: &'a str },
    /// `job://JOB[/PATH]`. The path is absolute, or relative to the job's working directory.
    Job { name: &'a str, path: &'a str },
    /// `s3://` or `gs://`, with the Python package that reads it.
    Bucket { uri: &'a str, package: &'static str },
}

/// Why a text is not a [`LogsPath`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLogsPath {
    #[error("write pvc://CLAIM/PATH, job://JOB/PATH, s3://BUCKET/PATH or gs://BUCKET/PATH")]
    Form,
    #[error("write the path without `..` and without control characters")]
    Unsafe,
}

impl<'a> LogsPath<'a> {
    /// Parses `spec.logspath`.
    ///
    /// # Errors
    /// When it has none of the forms, or leaves its folder.
    pub fn parse(text: &'a str) -> Result<Self, InvalidLogsPath> {
        // `StorageUri` trims the slashes of a path, but here a leading one makes it absolute.
        let path = text.splitn(4, '/').nth(3).unwrap_or_default();
        match StorageUri::parse(text) {
            Ok(StorageUri::Claim { name, .. }) if is_dns1123_subdomain(name) => {
                Ok(Self::Claim { name, path })
            }
            Ok(StorageUri::JobFile { job: name, .. }) if is_dns1123_subdomain(name) => {
                Ok(Self::Job { name, path })
            }
            Ok(StorageUri::S3) => Ok(Self::Bucket { uri: text, package: "boto3" }),
            Ok(StorageUri::Gcs) => Ok(Self::Bucket { uri: text, package: "gcsfs" }),
            Err(StorageUriError::UnsafePath) => Err(InvalidLogsPath::Unsafe),
            _ => Err(InvalidLogsPath::Form),
        }
    }
}

/// Returns the server's port, which is private to its pod.
pub fn endpoint() -> Endpoint {
    Endpoint { name: route::ENDPOINT.into(), port: SERVER_PORT, is_socket: false }
}

/// Renders the pod template of an admitted Tensorboard. The folder of a job is not part of it.
pub fn pod_template(tensorboard: &Value, logs: LogsPath<'_>) -> Value {
    let namespace = tensorboard.namespace().unwrap_or_default();
    let name = tensorboard.name();
    let prefix = route::path(namespace, &format!("{ROUTE_PREFIX}{name}"));
    let directory = match logs {
        LogsPath::Claim { path, .. } => format!("{LOGS_DIR}/{path}"),
        LogsPath::Job { .. } => LOGS_DIR.to_owned(),
        LogsPath::Bucket { uri, .. } => uri.to_owned(),
    };

    let request = json!({"path": format!("{prefix}/data/environment"), "port": SERVER_PORT});
    let mut spec = json!({"containers": [{
        "name": "tensorboard",
        "image": IMAGE,
        "command": [
            "python", "-m", "tensorboard.main",
            // `$(NAME)` would be expanded.
            format!("--logdir={}", directory.replace('$', "$$")),
            format!("--path_prefix={prefix}"),
            format!("--window_title={name}"),
            "--host=127.0.0.1",
            format!("--port={SERVER_PORT}"),
            // The fast loader listens on a port that the kernel chooses, which is not private.
            "--load_fast=false",
        ],
        "resources": {"requests": {"cpu": "50m", "memory": "256Mi"}},
        "startupProbe": {"httpGet": request, "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": START_TIMEOUT_SECS},
        "readinessProbe": {"httpGet": request, "periodSeconds": 10, "timeoutSeconds": 10},
    }]});
    if let LogsPath::Claim { name, .. } = logs {
        spec["volumes"] = json!([{"name": "logs", "persistentVolumeClaim": {"claimName": name}}]);
        spec["containers"][0]["volumeMounts"] =
            json!([{"name": "logs", "mountPath": LOGS_DIR, "readOnly": true}]);
    }

    json!({"metadata": pod_metadata(tensorboard, logs), "spec": spec})
}

fn pod_metadata(tensorboard: &Value, logs: LogsPath<'_>) -> Value {
    let mut labels = tensorboard.labels().clone();
    labels.insert("app".into(), tensorboard.name().into());

    let mut packages = SERVER_PACKAGES.to_vec();
    if let LogsPath::Bucket { package, .. } = logs {
        packages.push(package);
    }
    packages.extend(tensorboard.annotation(PACKAGES).filter(|own| !own.is_empty()));

    let mut annotations = tensorboard.annotations().clone();
    annotations.retain(|key, _| !key.contains("kubectl"));
    annotations.insert(PACKAGES.into(), packages.join(", ").into());
    if let LogsPath::Job { .. } = logs {
        // The folder is mounted like a model, but keeps changing.
        annotations.insert(PIN_MODEL.into(), "false".into());
    }
    json!({"labels": labels, "annotations": annotations})
}

/// The `status` of a Tensorboard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TensorboardStatus {
    pub conditions: Vec<Condition<ConditionType>>,
    pub ready_replicas: u32,
    pub phase: NotebookPhase,
    /// Why the server is not ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// The server's path at the gateway.
    pub path: String,
}

impl ResourceStatus for TensorboardStatus {}

/// The conditions of a Tensorboard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConditionType {
    Ready,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Resource;
    use crate::testing::context;

    fn tensorboard(logspath: &str) -> Value {
        json!({
            "apiVersion": API_VERSION, "kind": "Tensorboard",
            "metadata": {"name": "curves", "namespace": "team"}, "spec": {"logspath": logspath},
        })
    }

    fn is_admitted(manifest: &Value) -> bool {
        Resource::of_manifest(manifest).unwrap().admit(manifest, &context()).is_ok()
    }

    #[test]
    fn every_form_of_the_path_gives_a_valid_pod() {
        for (path, directory) in [
            ("pvc://data/a b/$(HOME)", "/tensorboard_logs/a b/$$(HOME)"),
            ("job://train//data/logs", "/tensorboard_logs"),
            ("s3://bucket/logs", "s3://bucket/logs"),
        ] {
            let manifest = tensorboard(path);
            assert!(is_admitted(&manifest), "{path}");

            let mut pod = pod_template(&manifest, LogsPath::parse(path).unwrap());
            assert_eq!(pod["spec"]["containers"][0]["command"][3], format!("--logdir={directory}"));
            pod["apiVersion"] = "v1".into();
            pod["kind"] = "Pod".into();
            pod["metadata"]["name"] = "curves-0".into();
            pod["spec"]["restartPolicy"] = "Never".into();
            assert!(is_admitted(&pod), "{path}");
        }
    }

    #[test]
    fn the_path_in_a_job_keeps_its_slashes() {
        for path in ["", "logs/", "/data/logs"] {
            let text = format!("job://train/{path}");
            assert_eq!(LogsPath::parse(&text), Ok(LogsPath::Job { name: "train", path }));
        }
    }

    #[test]
    fn other_paths_are_refused() {
        for path in ["", "/logs", "pvc://", "pvc://data/../x", "job://A/x", "hdfs://a/b", "s3://"] {
            assert!(!is_admitted(&tensorboard(path)), "{path}");
        }
    }
}
