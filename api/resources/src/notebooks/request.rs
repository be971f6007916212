//! The manifest of a notebook that is created without one, on the command line or the web page.

use muster_model::GpuVendor;
use muster_model::annotations::{IDLE_TIMEOUT, PACKAGES};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{DEFAULT_IMAGE, GPU_IMAGE, SERVER_COMMAND};
use crate::queues::scheduling::QUEUE_LABEL;

/// The options of `muster notebook create`.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotebookRequest {
    pub name: String,
    #[serde(default)]
    pub gpus: u32,
    pub cpus: String,
    pub memory: String,
    /// The default depends on whether there are GPUs.
    pub image: Option<String>,
    pub packages: Option<String>,
    pub queue: Option<String>,
    /// A duration, or `never`.
    pub idle_timeout: Option<String>,
}

impl NotebookRequest {
    /// Returns the manifest of the notebook.
    pub fn manifest(&self, namespace: &str, vendor: GpuVendor) -> Value {
        let default_image = if self.gpus > 0 { GPU_IMAGE } else { DEFAULT_IMAGE };
        let mut container = json!({
            "name": self.name,
            "image": self.image.as_deref().unwrap_or(default_image),
            "command": SERVER_COMMAND,
            "resources": {"requests": {"cpu": self.cpus, "memory": self.memory}},
        });
        if self.gpus > 0 {
            container["resources"]["limits"] = json!({vendor.resource().0: self.gpus});
        }
        let mut metadata = json!({"name": self.name, "namespace": namespace});
        let idle_timeout = self.idle_timeout.as_ref().filter(|timeout| *timeout != "never");
        for (map, key, value) in [
            ("annotations", PACKAGES, self.packages.as_ref()),
            ("annotations", IDLE_TIMEOUT, idle_timeout),
            ("labels", QUEUE_LABEL, self.queue.as_ref()),
        ] {
            if let Some(value) = value {
                metadata[map][key] = value.as_str().into();
            }
        }
        json!({
            "apiVersion": "kubeflow.org/v1", "kind": "Notebook", "metadata": metadata,
            "spec": {"template": {"spec": {"containers": [container]}}},
        })
    }
}
