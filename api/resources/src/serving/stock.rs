//! The built-in ClusterServingRuntimes. They have KServe's names, and all run Muster's own server.

use muster_model::{MODEL_DIR, MODEL_SERVER_IMAGE};
use serde_json::{Value, json};

/// A runtime's name, and the formats that it serves with the version that manifests give them.
struct Runtime {
    name: &'static str,
    formats: &'static [(&'static str, &'static str)],
    /// Of two runtimes for a format, the one with the higher priority is chosen.
    priority: u8,
}

const RUNTIMES: [Runtime; 11] = [
    Runtime { name: "kserve-sklearnserver", formats: &[("sklearn", "1")], priority: 2 },
    Runtime { name: "kserve-xgbserver", formats: &[("xgboost", "2")], priority: 2 },
    Runtime { name: "kserve-lgbserver", formats: &[("lightgbm", "4")], priority: 2 },
    Runtime {
        name: "kserve-mlserver",
        formats: &[
            ("sklearn", "0"),
            ("sklearn", "1"),
            ("xgboost", "1"),
            ("xgboost", "2"),
            ("lightgbm", "3"),
            ("lightgbm", "4"),
            ("mlflow", "1"),
            ("mlflow", "2"),
        ],
        priority: 1,
    },
    Runtime {
        name: "kserve-predictiveserver",
        formats: &[("sklearn", "1"), ("xgboost", "2"), ("lightgbm", "4")],
        priority: 1,
    },
    Runtime {
        name: TENSORFLOW_SERVING,
        formats: &[("tensorflow", "1"), ("tensorflow", "2")],
        priority: 2,
    },
    Runtime { name: "kserve-torchserve", formats: &[("pytorch", "1")], priority: 2 },
    Runtime {
        name: "kserve-tritonserver",
        formats: &[
            ("onnx", "1"),
            ("tensorflow", "1"),
            ("tensorflow", "2"),
            ("pytorch", "1"),
            ("triton", "2"),
        ],
        priority: 1,
    },
    Runtime { name: "kserve-huggingfaceserver", formats: &[("huggingface", "1")], priority: 1 },
    Runtime { name: "kserve-vllmserver", formats: &[("vLLM", "1")], priority: 1 },
    // The format is found from the files.
    Runtime { name: UNIVERSAL_RUNTIME, formats: &[("auto", "1")], priority: 1 },
];

/// The runtime that serves any format if a service names it. It sets no resources, as `muster run`
/// sets none.
pub(super) const UNIVERSAL_RUNTIME: &str = "muster-model-server";

/// The runtimes that give the library's result where KServe's own servers give another.
pub(super) const LIBRARY_RESULT_RUNTIMES: [&str; 2] = [UNIVERSAL_RUNTIME, "kserve-mlserver"];

/// The only runtime whose image tag is the version of a framework.
pub(super) const TENSORFLOW_SERVING: &str = "kserve-tensorflow-serving";

/// Returns the manifests of the built-in runtimes.
pub(super) fn runtimes() -> Vec<Value> {
    RUNTIMES.iter().map(Runtime::manifest).collect()
}

impl Runtime {
    fn manifest(&self) -> Value {
        let formats = self.formats.iter().map(|(name, version)| {
            json!({"name": name, "version": version, "autoSelect": true, "priority": self.priority})
        });
        let mut container = container(json!([
            "--format={{.Annotations.modelFormat}}",
            "--model_name={{.Name}}",
            format!("--model_dir={MODEL_DIR}"),
            "--http_port=8080",
        ]));
        if self.name == TENSORFLOW_SERVING {
            container["image"] = format!("{MODEL_SERVER_IMAGE}/tensorflow").into();
        }
        json!({
            "apiVersion": "serving.kserve.io/v1alpha1",
            "kind": "ClusterServingRuntime",
            "metadata": {"name": self.name},
            "spec": {
                "supportedModelFormats": formats.collect::<Value>(),
                "protocolVersions": ["v1", "v2", "grpc-v1", "grpc-v2"],
                "containers": [container],
            },
        })
    }
}

/// Returns the container of an `alibi` explainer, without the arguments that name its predictor.
pub(super) fn alibi_container() -> Value {
    container(json!(["--format=alibi", format!("--model_dir={MODEL_DIR}")]))
}

fn container(args: Value) -> Value {
    json!({
        "name": "kserve-container",
        "image": MODEL_SERVER_IMAGE,
        "command": ["python", "-m", "muster_serving"],
        "args": args,
        // The server listens only once its model has loaded. A busy model may delay the answer.
        "readinessProbe": {
            "httpGet": {"path": "/v2/health/ready", "port": 8080},
            "timeoutSeconds": 30,
        },
    })
}

/// Leaves only the arguments that KServe's own servers take, for a manifest that replaces the
/// image.
pub(super) fn adapt_to_other_image(container: &mut Value) {
    let Some(fields) = container.as_object_mut() else { return };
    fields.retain(|name, _| name != "command" && name != "readinessProbe");
    if let Some(args) = fields.get_mut("args").and_then(Value::as_array_mut) {
        args.retain(|arg| !arg.as_str().is_some_and(|arg| arg.starts_with("--format=")));
    }
}
