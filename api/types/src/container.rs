//! The pod of a replica: containers, environment and volumes, with the fields that Muster's
//! runtimes support. Field names follow the Kubernetes `core/v1` PodSpec.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::annotations::{GPU_SHARING, PodOptions, STEP_NODE};
use crate::content::SourceRef;
use crate::model_source::ModelSource;
use crate::node_rules::{NodeRules, NodeTerm};
use crate::probe::Probes;
use crate::resources::{ResourceName, Resources};
use crate::security::SecurityContext;
use crate::service::ServiceSpec;
use crate::taint::Toleration;
use crate::time::Millis;

/// The pod template of a role.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PodSpec {
    /// Labels of the template.
    pub labels: BTreeMap<String, String>,
    /// Annotations of the template.
    pub annotations: BTreeMap<String, String>,
    /// The containers that run to completion, one after the other, before `containers` start.
    pub init_containers: Vec<ContainerSpec>,
    /// The containers that run together. The one at index `main` determines the replica's result.
    pub containers: Vec<ContainerSpec>,
    /// Index of the main container.
    pub main: usize,
    /// Directories that the containers share.
    pub volumes: Vec<Volume>,
    /// The time between SIGTERM and SIGKILL.
    pub termination_grace: Millis,
    /// Labels that the node must have.
    pub node_selector: BTreeMap<String, String>,
    /// `affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution`: one of these terms
    /// must hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_affinity: Option<Vec<NodeTerm>>,
    /// The node taints that the pod tolerates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Secrets with registry credentials, for images that a container engine pulls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pull_secrets: Vec<String>,
    /// The thousandths of a GPU that the main container shares with other pods. They are not part
    /// of [`Self::request`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_share: Option<u16>,
    /// Set if the pod is a replica of a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Box<ServiceSpec>>,
}

/// One container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// The name of the container, unique in the pod.
    pub name: String,
    /// The image; the process runtime maps it to an environment.
    pub image: String,
    /// The program and its first arguments. If it is empty, the image's entrypoint is used, which
    /// only the container runtime knows.
    pub command: Vec<String>,
    /// Further arguments.
    pub args: Vec<String>,
    /// The working directory. For the default, see [`crate::LaunchSpec::submit_dir`].
    pub working_dir: Option<String>,
    /// The environment, in the order of the manifest; a later duplicate wins.
    pub env: Vec<EnvVar>,
    /// ConfigMaps and Secrets whose entries become variables; `env` takes precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub env_from: Vec<EnvFrom>,
    /// The resources that the scheduler reserves. The default for a resource is its limit.
    pub requests: Resources,
    /// The resource limits that the runtime enforces.
    pub limits: Resources,
    /// The mounted volumes.
    pub mounts: Vec<VolumeMount>,
    /// Named ports.
    pub ports: Vec<PortSpec>,
    /// The container's health checks.
    #[serde(default, skip_serializing_if = "Probes::is_empty")]
    pub probes: Probes,
    /// When the image is pulled. For the default, see [`PullPolicy::default_for`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull: Option<PullPolicy>,
    /// The user and privileges of the container, if it runs from its image.
    #[serde(default, skip_serializing_if = "SecurityContext::is_empty")]
    pub security: SecurityContext,
    /// `terminationMessagePath`, if the manifest has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_path: Option<String>,
}

/// `imagePullPolicy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PullPolicy {
    /// Pulls the image before each start. Layers that the node already has are not transferred
    /// again.
    Always,
    /// Pulls the image only if the node does not have it.
    IfNotPresent,
    /// Never pulls the image, so the node must already have it.
    Never,
}

impl PullPolicy {
    /// Returns the default policy for an image: [`PullPolicy::Always`] if it has no tag or the
    /// mutable tag `latest`, otherwise [`PullPolicy::IfNotPresent`].
    pub fn default_for(image: &str) -> Self {
        let name = image.rsplit('/').next().unwrap_or(image);
        let has_mutable_tag = name.split_once(':').is_none_or(|(_, tag)| tag == "latest");
        if has_mutable_tag && !image.contains('@') { Self::Always } else { Self::IfNotPresent }
    }
}

/// One environment variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvVar {
    pub name: String,
    /// Where its value comes from.
    pub source: EnvSource,
}

/// Where the value of an environment variable comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EnvSource {
    /// A literal value, in which `$(NAME)` refers to a variable defined before it.
    Value(String),
    /// A field of the replica, such as `metadata.name` or `status.podIP`.
    Field(String),
    /// The node's capacity of a resource in multiples of `per`, rounded up.
    Capacity {
        resource: ResourceName,
        /// The divisor, in the resource's smallest unit. See [`ResourceName::amount`].
        per: u64,
    },
    /// An entry of a ConfigMap or a Secret.
    Key {
        /// The ConfigMap or Secret.
        source: SourceRef,
        /// The key of the entry.
        key: String,
        /// Whether the variable stays unset if the entry does not exist.
        optional: bool,
    },
}

/// An object whose entries become variables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvFrom {
    /// A ConfigMap or a Secret.
    pub source: SourceRef,
    /// The prefix of the variables' names.
    pub prefix: String,
    /// Whether the container may start if the object does not exist.
    pub optional: bool,
}

/// A named port of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortSpec {
    /// The name; may be empty.
    pub name: String,
    /// The port number.
    pub port: u16,
}

/// A directory that containers of one replica share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// The name by which mounts refer to it.
    pub name: String,
    pub source: VolumeSource,
}

/// The storage behind a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeSource {
    /// An empty directory that is deleted with the replica; in memory if `memory` is set.
    EmptyDir {
        /// Whether it is a tmpfs.
        memory: bool,
        /// Its size limit in bytes; enforced for tmpfs.
        size_limit: Option<u64>,
    },
    /// A path of the node.
    HostPath {
        /// The absolute path.
        path: String,
        /// The type of file that must exist at the path.
        kind: HostPathKind,
    },
    /// Read-only files that are created when the replica is prepared.
    Projected {
        /// The sources of the files. A later file with the same path wins.
        sources: Vec<Projection>,
        /// The default permission bits of the files.
        mode: u32,
    },
    /// A directory that outlives the replica and is shared by all replicas that use the same claim.
    Claim {
        /// The PersistentVolumeClaim, in the namespace of the job.
        name: String,
        /// Whether it is read-only.
        read_only: bool,
        /// Whether the claim belongs to the job, so that no PersistentVolumeClaim has to be
        /// created.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        of_job: bool,
    },
    /// A model. The agent fetches it, and gives the shim a volume of another kind in its place.
    Model(Box<ModelSource>),
}

/// A source of a volume's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Projection {
    /// Entries of a ConfigMap or a Secret.
    Object {
        /// The ConfigMap or Secret.
        source: SourceRef,
        /// The entries to project. If it is empty, every entry becomes a file named after its key.
        items: Vec<KeyPath>,
        /// Whether the replica may start if the object or the entries do not exist.
        optional: bool,
    },
    /// Fields of the replica (`downwardAPI`).
    Fields(Vec<FieldFile>),
}

/// Maps an entry of a ConfigMap or a Secret to a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPath {
    /// The key of the entry.
    pub key: String,
    /// The path of the file, relative to the root of the volume.
    pub path: String,
    /// The permission bits of the file. `None` means the volume's default.
    pub mode: Option<u32>,
}

/// Maps a field of the replica to a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldFile {
    /// The path of the file, relative to the root of the volume.
    pub path: String,
    /// The permission bits of the file. `None` means the volume's default.
    pub mode: Option<u32>,
    /// A literal value or a field. In addition to the fields that variables support,
    /// `metadata.labels` and `metadata.annotations` are available.
    pub source: EnvSource,
}

/// The `type` of a hostPath volume: what must be at the path before the replica starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostPathKind {
    /// Not checked.
    Any,
    /// A directory, created if it does not exist.
    DirectoryOrCreate,
    /// A directory.
    Directory,
    /// A file, created if it does not exist.
    FileOrCreate,
    /// A file.
    File,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// A volume that is mounted in a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct VolumeMount {
    /// The volume's name.
    pub volume: String,
    /// The absolute path in the container.
    pub path: String,
    /// A path below the volume's root, or empty.
    pub sub_path: String,
    /// Whether `$(NAME)` in `sub_path` refers to a variable of the container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expands: bool,
    /// Whether it is read-only.
    pub read_only: bool,
}

impl PodSpec {
    /// The container that determines the replica's result.
    ///
    /// # Panics
    /// If there is none; admission makes sure that there is.
    pub fn main_container(&self) -> &ContainerSpec {
        &self.containers[self.main]
    }

    /// Whether the pod has probes that can make a running replica unready.
    pub fn decides_readiness(&self) -> bool {
        self.containers.iter().any(|container| container.probes.decide_readiness())
    }

    /// Returns the options that the pod's annotations set.
    pub fn options(&self) -> PodOptions<'_> {
        PodOptions::new(&self.annotations)
    }

    /// The replica's scheduling constraints.
    pub fn node_rules(&self) -> NodeRules {
        let mut selector = self.node_selector.clone();
        if self.gpu_share.is_some() {
            // The pod requests no whole GPU, so only this keeps it off the nodes without any.
            selector.insert(GPU_SHARING.to_owned(), "true".to_owned());
        }
        NodeRules {
            selector,
            affinity: self.node_affinity.clone(),
            gpu_models: self.options().gpu_models(),
            cuda: None,
            tolerations: self.tolerations.clone(),
            avoided_nodes: Vec::new(),
            preferred_node: self.annotations.get(STEP_NODE).cloned(),
            is_guest: false,
        }
    }

    /// The resources that the replica needs: the sum of its containers, or the largest init
    /// container if that is more (Kubernetes' effective request).
    pub fn request(&self) -> Resources {
        let mut sum = Resources::new();
        for container in &self.containers {
            sum.add(&container.requests);
        }
        self.init_containers.iter().fold(sum, |largest, init| largest.max(&init.requests))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_without_a_version_are_moving() {
        for (name, moving) in [
            ("busybox", true),
            ("localhost:5000/a/b", true),
            ("a/b:latest", true),
            ("localhost:5000/a/b:1.2", false),
            ("a@sha256:00", false),
        ] {
            assert_eq!(PullPolicy::default_for(name) == PullPolicy::Always, moving, "{name}");
        }
    }

    #[test]
    fn a_large_init_container_raises_the_request() {
        let container = |cpu| ContainerSpec {
            requests: Resources::new().with("cpu", cpu),
            ..ContainerSpec::default()
        };
        let pod = PodSpec {
            containers: vec![container(1000), container(500)],
            init_containers: vec![container(4000), container(100)],
            ..PodSpec::default()
        };
        assert_eq!(pod.request(), Resources::new().with("cpu", 4000));
    }
}
