//! The manifest that a command line stands for: a PyTorchJob with one replica for each node, in which the agent starts the
//! processes.

use muster_model::JobOrigin;
use muster_model::annotations::{FOLDER, LAUNCHER, ORIGIN, RUN, SIGNAL, SPREAD, SUBMIT_DIR};
use serde_json::{Map, Value, json};

use super::limits::Limits;

/// What the program runs in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Environment {
    pub(super) image: String,
    /// Annotations of the pod template, by name.
    pub(super) annotations: Vec<(&'static str, String)>,
}

/// Everything that the manifest says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Training {
    pub(super) name: String,
    /// See [`RUN`].
    pub(super) run: String,
    /// The working directory.
    pub(super) directory: String,
    /// What was sent of it, where nodes do not see it.
    pub(super) folder: Option<String>,
    pub(super) command: Vec<String>,
    /// Whether the command starts the processes of a node itself, as torchrun does.
    pub(super) is_launcher: bool,
    pub(super) nodes: u32,
    /// The fewest nodes that it runs on.
    pub(super) least_nodes: u32,
    /// On each node, like all that follows.
    pub(super) processes: u32,
    pub(super) gpus: u64,
    pub(super) cpus: Option<String>,
    pub(super) memory: Option<String>,
    pub(super) env: Vec<(String, String)>,
    pub(super) environment: Environment,
    pub(super) limits: Limits,
    pub(super) origin: JobOrigin,
}

impl Training {
    pub(super) fn manifest(&self) -> Value {
        let mut annotations = Map::new();
        annotations.insert(RUN.to_owned(), self.run.as_str().into());
        annotations.insert(SUBMIT_DIR.to_owned(), self.directory.as_str().into());
        if let Some(folder) = &self.folder {
            annotations.insert(FOLDER.to_owned(), folder.as_str().into());
        }
        if !self.is_launcher {
            annotations.insert(LAUNCHER.to_owned(), "agent".into());
        }
        // As a number it would count for the world size of what runs without further processes.
        let processes = match self.is_launcher && self.gpus > 0 {
            true => "gpu".to_owned(),
            false => self.processes.to_string(),
        };
        let restart = match self.limits.restarts {
            // An error of the program ends the job. What was killed, or lost with its node, is started again.
            None => "ExitCode",
            Some(0) => "Never",
            Some(_) => "OnFailure",
        };
        let worker = json!({
            "replicas": self.nodes,
            "restartPolicy": restart,
            "template": self.template(),
        });
        let mut manifest = json!({
            "apiVersion": "kubeflow.org/v1",
            "kind": "PyTorchJob",
            "metadata": {"name": self.name, "annotations": annotations},
            "spec": {
                "nprocPerNode": processes,
                "pytorchReplicaSpecs": {"Worker": worker},
            },
        });
        if self.least_nodes < self.nodes {
            manifest["spec"]["elasticPolicy"] =
                json!({"minReplicas": self.least_nodes, "maxReplicas": self.nodes});
        }
        if let Some(restarts) = self.limits.restarts {
            manifest["spec"]["runPolicy"]["backoffLimit"] = restarts.into();
        }
        if let Some(seconds) = self.limits.seconds {
            manifest["spec"]["runPolicy"]["activeDeadlineSeconds"] = seconds.into();
        }
        if let Some(seconds) = self.limits.kept_seconds {
            manifest["spec"]["runPolicy"]["ttlSecondsAfterFinished"] = seconds.into();
        }
        manifest
    }

    fn template(&self) -> Value {
        let command: Vec<String> = self.command.iter().map(|word| literal(word)).collect();
        let mut container = json!({
            "name": "pytorch",
            "image": self.environment.image,
            "command": command,
        });
        let variable =
            |(name, value): &(String, String)| json!({"name": name, "value": literal(value)});
        if !self.env.is_empty() {
            container["env"] = self.env.iter().map(variable).collect();
        }
        let mut limits = Map::new();
        if self.gpus > 0 {
            limits.insert("nvidia.com/gpu".into(), self.gpus.into());
        }
        let sizes = [("cpu", &self.cpus), ("memory", &self.memory)];
        for (name, size) in sizes {
            if let Some(size) = size {
                limits.insert(name.into(), size.as_str().into());
            }
        }
        if !limits.is_empty() {
            container["resources"] = json!({"limits": limits});
        }
        let mut template = json!({});
        for (name, text) in &self.environment.annotations {
            template["metadata"]["annotations"][name] = text.as_str().into();
        }
        if let Some(signal) = &self.limits.signal {
            template["metadata"]["annotations"][SIGNAL] = signal.to_string().into();
        }
        if self.origin == JobOrigin::CommandLine {
            template["metadata"]["annotations"][ORIGIN] = JobOrigin::COMMAND_LINE.into();
        }
        if self.nodes > 1 {
            template["metadata"]["annotations"][SPREAD] = "true".into();
        }
        template["spec"] = json!({"containers": [container]});
        template
    }
}

/// A word that a manifest leaves as it is, where `$(NAME)` would be replaced and `$$` would be one `$`.
fn literal(word: &str) -> String {
    let is_changed = word.contains("$(") || word.contains("$$");
    if is_changed { word.replace('$', "$$") } else { word.to_owned() }
}
