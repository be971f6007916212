//! Generates the manifest for `muster run -- PROGRAM`: a PyTorchJob with one replica per node, in
//! which the agent starts the processes, an Indexed Job for an array, or a RayJob.

use muster_model::annotations::{
    AUTO_RESUME, FAIL_ON, FOLDER, GPU_FRACTION, HANG_AFTER, LAUNCHER, OBSERVE, ORIGIN,
    RESTART_ARGS, RUN, SIGNAL, SPREAD, SUBMIT_DIR, TMP_INPUTS, TORCHRUN_ENV, WARM, WORKSPACE,
    Workspace,
};
use muster_model::run_summary::{CONTINUED_SINCE, CONTINUES, SUBFOLDER};
use muster_model::{JobOrigin, Metadata, ObjectMeta, show_gpu_millis};
use serde_json::{Map, Value, json};

use crate::attachments::Attachments;
use crate::limits::Limits;
use crate::local_packages::LocalPackages;
use crate::scheduling::{Array, Scheduling};
use crate::selection::Selection;
use crate::shell::shell_line;

/// The image and annotations that select the program's environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Environment {
    pub(crate) image: String,
    /// Annotations of the pod template, by name.
    pub(crate) annotations: Vec<(&'static str, String)>,
}

/// The settings from which the manifest is generated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrainingSpec {
    pub name: String,
    /// See [`RUN`].
    pub run: String,
    /// The working directory.
    pub directory: String,
    /// The digest of the uploaded working directory, if the nodes do not share it.
    pub folder: Option<String>,
    /// Where the working directory is in that folder, if the folder is its repository.
    pub subfolder: Option<String>,
    /// When the run began whose files this one continues from.
    pub continued_since: Option<u64>,
    /// The lines of [`CONTINUES`].
    pub continues: Vec<String>,
    /// The user's choice, if any.
    pub workspace: Option<Workspace>,
    pub command: Vec<String>,
    /// Whether the command starts the processes of a node itself, as torchrun does.
    pub is_launcher: bool,
    /// Whether the command is the driver of a Ray cluster.
    pub is_ray_driver: bool,
    /// See [`TORCHRUN_ENV`].
    pub has_torchrun_env: bool,
    pub nodes: u32,
    /// The minimum number of nodes.
    pub min_nodes: u32,
    /// The number of processes per node. GPUs, cores and memory are also per node.
    pub processes: u32,
    pub gpus: u64,
    /// The thousandths of the one GPU in `gpus`, if it is shared.
    pub gpu_share: Option<u16>,
    pub cpus: Option<String>,
    pub memory: Option<String>,
    pub env: Vec<(String, String)>,
    pub environment: Environment,
    pub local_packages: LocalPackages,
    pub limits: Limits,
    pub selection: Selection,
    /// The nodes that the selection allows.
    pub node_sizes: Vec<crate::nodes::Node>,
    pub scheduling: Scheduling,
    pub attachments: Attachments,
    pub origin: JobOrigin,
}

impl TrainingSpec {
    /// Makes the node warn if a private `/tmp` hides these entries of the machine's.
    pub fn note_tmp_inputs(&mut self, names: &[String]) {
        self.environment.annotations.push((TMP_INPUTS, names.join(",")));
    }

    /// Keeps the node from observing what the program reads and writes.
    pub fn turn_file_records_off(&mut self) {
        let key = muster_model::annotations::RECORD_FILES;
        self.environment.annotations.push((key, "false".into()));
    }

    pub fn manifest(&self) -> Value {
        let mut metadata = Metadata(json!({"name": self.name}));
        metadata.set_annotation(RUN, self.run.as_str());
        metadata.set_annotation(SUBMIT_DIR, self.directory.as_str());
        if let Some(folder) = &self.folder {
            metadata.set_annotation(FOLDER, folder.as_str());
        }
        if let Some(workspace) = self.workspace {
            metadata.set_annotation(WORKSPACE, workspace.to_string());
        }
        if !self.continues.is_empty() {
            metadata.set_annotation(CONTINUES, self.continues.join("\n"));
        }
        self.scheduling.add_to_metadata(&mut metadata);
        match &self.scheduling.array {
            Some(array) => self.indexed_job(metadata, array),
            None if self.is_ray_driver => self.ray_job(metadata),
            None => self.pytorch_job(metadata),
        }
    }

    /// The head is one of the nodes, and has the same resources as the others.
    fn ray_job(&self, metadata: Metadata) -> Value {
        let mut template = self.template();
        let container = &mut template["spec"]["containers"][0];
        container["name"] = "ray".into();
        if let Some(fields) = container.as_object_mut() {
            fields.shift_remove("command");
        }

        let mut spec = json!({
            "entrypoint": shell_line(&self.command),
            "rayClusterSpec": {"headGroupSpec": {"template": template}},
        });
        if self.nodes > 1 {
            spec["rayClusterSpec"]["workerGroupSpecs"] =
                json!([{"groupName": "worker", "replicas": self.nodes - 1, "template": template}]);
        }

        if let Some(restarts) = self.limits.restarts {
            spec["backoffLimit"] = restarts.into();
        }
        if let Some(seconds) = self.limits.seconds {
            spec["activeDeadlineSeconds"] = seconds.into();
        }
        if let Some(seconds) = self.limits.ttl_seconds {
            let rule = |result: &str| {
                let condition = json!({"jobStatus": result, "ttlSeconds": seconds});
                json!({"policy": "DeleteSelf", "condition": condition})
            };
            spec["deletionStrategy"] =
                json!({"deletionRules": [rule("SUCCEEDED"), rule("FAILED")]});
        }
        json!({"apiVersion": "ray.io/v1", "kind": "RayJob", "metadata": metadata, "spec": spec})
    }

    fn indexed_job(&self, metadata: Metadata, array: &Array) -> Value {
        let mut spec = json!({
            "completionMode": "Indexed",
            "completions": array.count,
            "parallelism": array.parallelism,
            "template": self.template(),
        });
        spec["template"]["spec"]["restartPolicy"] = "Never".into();
        // The limits apply to each index. A Job with only one is not an array, and has them itself.
        let is_array = array.count > 1;
        let restarts = if is_array { "backoffLimitPerIndex" } else { "backoffLimit" };
        spec[restarts] = self.limits.restarts.unwrap_or(0).into();
        if let Some(seconds) = self.limits.seconds {
            let limited = if is_array { &mut spec["template"]["spec"] } else { &mut spec };
            limited["activeDeadlineSeconds"] = seconds.into();
        }
        // The policy keeps the Job an array, whatever its parallelism is changed to.
        if is_array {
            spec["scheduling"] = json!({"schedulingPolicy": {"basic": {}}});
        }
        if let Some(seconds) = self.limits.ttl_seconds {
            spec["ttlSecondsAfterFinished"] = seconds.into();
        }
        json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec})
    }

    fn pytorch_job(&self, mut metadata: Metadata) -> Value {
        if !self.is_launcher {
            metadata.set_annotation(LAUNCHER, "agent");
        }
        if !self.has_torchrun_env {
            metadata.set_annotation(TORCHRUN_ENV, "false");
        }

        // A number would be multiplied into the world size, even for a launcher that starts no
        // further processes.
        let processes = if self.is_launcher && self.gpus > 0 {
            "gpu".to_owned()
        } else {
            self.processes.to_string()
        };

        let restart = match self.limits.restarts {
            // An error in the program ends the job. A rank that was killed, or lost with its node,
            // is restarted.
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
            "metadata": metadata,
            "spec": {
                "nprocPerNode": processes,
                "pytorchReplicaSpecs": {"Worker": worker},
            },
        });

        if self.min_nodes < self.nodes {
            manifest["spec"]["elasticPolicy"] =
                json!({"minReplicas": self.min_nodes, "maxReplicas": self.nodes});
        }

        if let Some(restarts) = self.limits.restarts {
            manifest["spec"]["runPolicy"]["backoffLimit"] = restarts.into();
        }
        if let Some(seconds) = self.limits.seconds {
            manifest["spec"]["runPolicy"]["activeDeadlineSeconds"] = seconds.into();
        }
        if let Some(seconds) = self.limits.ttl_seconds {
            manifest["spec"]["runPolicy"]["ttlSecondsAfterFinished"] = seconds.into();
        }

        manifest
    }

    fn template(&self) -> Value {
        let command: Vec<String> = self.command.iter().map(|word| escape(word)).collect();
        let mut container = json!({
            "name": "pytorch",
            "image": self.environment.image,
            "command": command,
        });

        let variable =
            |(name, value): &(String, String)| json!({"name": name, "value": escape(value)});
        if !self.env.is_empty() {
            container["env"] = self.env.iter().map(variable).collect();
        }

        let mut limits = Map::new();
        if self.gpus > 0 && self.gpu_share.is_none() {
            limits.insert(self.selection.gpu_vendor.resource().0, self.gpus.into());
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
        if let Some(subfolder) = &self.subfolder {
            container["workingDir"] = subfolder.as_str().into();
            template.set_annotation(SUBFOLDER, subfolder.as_str());
        }
        if let Some(since) = self.continued_since {
            template.set_annotation(CONTINUED_SINCE, since.to_string());
        }
        for (name, text) in &self.environment.annotations {
            template.set_annotation(name, text.as_str());
        }
        if let Some(signal) = &self.limits.signal {
            template.set_annotation(SIGNAL, signal.to_string());
        }
        if let Some(line) = &self.limits.restart_arguments {
            template.set_annotation(RESTART_ARGS, escape(line));
        }
        if let Some(time) = &self.limits.hang_after {
            template.set_annotation(HANG_AFTER, time.as_str());
        }
        if let Some(kinds) = &self.limits.fail_on {
            template.set_annotation(FAIL_ON, kinds.as_str());
        }
        if self.limits.auto_resumes {
            template.set_annotation(AUTO_RESUME, "true");
        }
        if self.limits.restarts_cold {
            template.set_annotation(WARM, "false");
        }
        if self.limits.is_unobserved {
            template.set_annotation(OBSERVE, "false");
        }
        if self.origin == JobOrigin::CommandLine {
            template.set_annotation(ORIGIN, JobOrigin::COMMAND_LINE);
        }

        if let Some(share) = self.gpu_share {
            template.set_annotation(GPU_FRACTION, show_gpu_millis(share.into()));
        }

        if self.nodes > 1 {
            template.set_annotation(SPREAD, "true");
        }
        template["spec"] = json!({"containers": [container]});
        if let Some(seconds) = self.limits.grace_seconds {
            template["spec"]["terminationGracePeriodSeconds"] = seconds.into();
        }
        self.selection.add_to(&mut template);
        self.attachments.add_to(&mut template);
        self.scheduling.add_to_template(&mut template);
        template
    }
}

/// Escapes a word for a manifest, in which `$(NAME)` would be expanded and `$$` would become `$`.
pub fn escape(word: &str) -> String {
    let needs_escaping = word.contains("$(") || word.contains("$$");
    if needs_escaping { word.replace('$', "$$") } else { word.to_owned() }
}
