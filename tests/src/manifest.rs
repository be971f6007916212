//! Builds manifests for tests.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::orphans::MARKER_ENV_VAR;

/// A builder for a PyTorchJob manifest.
#[derive(Debug, Clone)]
pub struct Job {
    value: Value,
}

fn replicas(count: u32, command: &[&str]) -> Value {
    json!({
        "replicas": count,
        "restartPolicy": "OnFailure",
        "template": {
            "spec": {
                "containers": [{"name": "pytorch", "image": "busybox", "command": command}],
            },
        },
    })
}

impl Job {
    /// Creates a job with a master and `workers` workers that run `command` on the host.
    pub fn new(name: &str, workers: u32, command: &[&str]) -> Self {
        let mut specs = json!({"Master": replicas(1, command)});
        if workers > 0 {
            specs["Worker"] = replicas(workers, command);
        }
        let value = json!({
            "apiVersion": "kubeflow.org/v1",
            "kind": "PyTorchJob",
            "metadata": {"name": name},
            "spec": {"pytorchReplicaSpecs": specs},
        });
        Self { value }
    }

    /// Like [`Job::new`], but runs a shell script.
    pub fn shell(name: &str, workers: u32, script: &str) -> Self {
        Self::new(name, workers, &["sh", "-c", script])
    }

    /// Sets the value at a JSON pointer, creating missing parent objects.
    #[must_use]
    pub fn with(mut self, pointer: &str, value: Value) -> Self {
        let mut target = &mut self.value;
        for part in pointer.trim_start_matches('/').split('/') {
            let part = part.replace("~1", "/");
            if target.is_null() {
                *target = json!({});
            }
            target = match target {
                Value::Array(items) => {
                    let index: usize = part.parse().expect("an index into a list");
                    &mut items[index]
                }
                object => &mut object[&part],
            };
        }
        *target = value;
        self
    }

    /// Applies `change` to the pod template of every role.
    #[must_use]
    pub fn each_template(mut self, change: impl Fn(&mut Value)) -> Self {
        let specs = self.value["spec"]["pytorchReplicaSpecs"].as_object_mut();
        for (_, spec) in specs.expect("a job has roles") {
            change(&mut spec["template"]);
        }
        self
    }

    /// Sets the container image of every role.
    #[must_use]
    pub fn image(self, image: &str) -> Self {
        self.each_template(|template| template["spec"]["containers"][0]["image"] = image.into())
    }

    /// Adds an environment variable to the container of every role.
    #[must_use]
    pub fn env(self, name: &str, value: &str) -> Self {
        self.each_template(|template| {
            let env = &mut template["spec"]["containers"][0]["env"];
            if env.is_null() {
                *env = json!([]);
            }
            env.as_array_mut()
                .expect("a list of variables")
                .push(json!({"name": name, "value": value}));
        })
    }

    /// Sets the restart policy of every role.
    #[must_use]
    pub fn restart_policy(mut self, policy: &str) -> Self {
        let specs = self.value["spec"]["pytorchReplicaSpecs"].as_object_mut();
        for (_, spec) in specs.expect("a job has roles") {
            spec["restartPolicy"] = policy.into();
        }
        self
    }

    /// Removes the master, leaving only workers.
    #[must_use]
    pub fn without_master(mut self) -> Self {
        let specs = self.value["spec"]["pytorchReplicaSpecs"].as_object_mut();
        specs.expect("a job has roles").remove("Master");
        self
    }

    /// Returns the manifest.
    pub fn manifest(self) -> Value {
        self.value
    }

    /// Writes the manifest into `data` and returns its path. Adds the marker variable that
    /// identifies the test's processes. Unless the job names a workspace, it runs in `data` itself,
    /// so that the test can exchange files with it.
    pub fn write(self, data: &Path) -> PathBuf {
        let mut marked = self.env(MARKER_ENV_VAR, &data.to_string_lossy());
        let annotations = &marked.value["metadata"]["annotations"];
        if annotations["muster.dev/workspace"].is_null()
            && annotations["muster.dev/folder"].is_null()
        {
            marked = marked.with("/metadata/annotations/muster.dev~1workspace", json!("shared"));
        }
        let name = marked.value["metadata"]["name"].as_str().unwrap_or("job").to_owned();
        let path = data.join(format!("{name}.json"));
        std::fs::write(&path, marked.value.to_string()).expect("the manifest can be written");
        path
    }
}

/// Returns the absolute path of a script in `tests/scripts`.
pub fn script_path(name: &str) -> String {
    format!("{}/scripts/{name}", env!("CARGO_MANIFEST_DIR"))
}
