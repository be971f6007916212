//! The protocol between a test and the testbed's agent, and the runtime options that both use.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_agent::agent::{
    Containers, EnvironmentOptions, ImagePuller, MappedImages, RuntimeChoice,
};
use muster_agent::runtime::{
    Config, ExecutionEnvironment, ImageError, ImageRequest, Images, ShimCommand, Source,
};
use muster_agent_core::launch::NodeFacts;
use muster_environments::Gpu;
use muster_images::Registries;
use muster_machine::{CgroupOptions, GpuOffer};
use muster_model::{
    Exit, Fence, GenerationContext, GpuVendor, LaunchSpec, Millis, ReplicaId, Resources,
};
use serde::{Deserialize, Serialize};

/// Options for opening a runtime.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Options {
    pub(crate) data: PathBuf,
    /// The directory of the environments. `None` maps every image to the host.
    pub(crate) environments: Option<PathBuf>,
    /// The socket of the engine that runs all images. `None`: every container is a process.
    pub(crate) engine: Option<PathBuf>,
    /// Whether all images run without an engine.
    pub(crate) images: bool,
    pub(crate) shim: PathBuf,
    pub(crate) gpus: Vec<u32>,
    pub(crate) log_limit: u64,
    pub(crate) cgroups: bool,
    /// In milliseconds.
    pub(crate) stop_timeout: u64,
    pub(crate) isolates_users: bool,
}

impl Options {
    pub(crate) fn config(&self) -> Config {
        Config {
            data: self.data.clone(),
            claims: self.data.join("claims"),
            model_variables: Vec::new(),
            private_indexes: Vec::new(),
            shim: ShimCommand { program: self.shim.clone(), arguments: vec!["shim".into()] },
            node: NodeFacts {
                name: "node-a".into(),
                address: "127.0.0.1".into(),
                capacity: Resources::new().with("cpu", 2000),
                has_gpus: false,
                gpu_vendor: GpuVendor::default(),
                shows_single_slice: false,
                slices: BTreeMap::new(),
                path: std::env::var("PATH").ok(),
                portable: vec![("HOME".into(), "/tmp".into())],
                host: Vec::new(),
                agent: Vec::new(),
                inherited: Vec::new(),
            },
            inheritance: None,
            gpus: GpuOffer {
                indices: (!self.gpus.is_empty())
                    .then(|| ("nvidia.com/gpu".into(), self.gpus.clone()))
                    .into_iter()
                    .collect(),
                ..GpuOffer::default()
            },
            log_limit: self.log_limit,
            cgroups: CgroupOptions { disabled: !self.cgroups, parent: None },
            stop_timeout: Duration::from_millis(self.stop_timeout),
            isolates_users: self.isolates_users,
            leaves_gpus_open: false,
        }
    }
}

impl Options {
    /// Returns the image resolver for these options.
    pub(crate) fn images(&self) -> Arc<dyn Images> {
        let Some(root) = &self.environments else { return Arc::new(TestImages) };
        let options = EnvironmentOptions { root: root.clone(), map: None };
        let images = MappedImages::open(&options, Gpu::None).expect("the folder is usable");
        let runtime = if self.engine.is_some() || self.images {
            RuntimeChoice::Container
        } else {
            RuntimeChoice::Process
        };
        let logins = self.data.with_file_name("logins").to_string_lossy().into_owned();
        let variables = [("DOCKER_CONFIG".to_owned(), logins)];
        let containers = Containers::new(runtime, self.engine.clone(), &variables);
        let image_store = self.images.then(|| self.data.with_file_name("images"));
        Arc::new(images.with_containers(match image_store {
            Some(folder) => containers.with_images(ImagePuller::new(folder, Registries::default())),
            None => containers,
        }))
    }
}

/// A call of the runtime.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Call {
    Prepare(Box<LaunchSpec>),
    Start(ReplicaId, Fence, GenerationContext),
    Stop(ReplicaId, Fence, Millis),
    Remove(ReplicaId, Fence),
}

/// A replica's state, as the testbed's agent reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReplicaState {
    Preparing,
    Ready,
    Running,
    Exited(Exit),
}

/// A message from the testbed's agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AgentMessage {
    Adopted(ReplicaId, Fence, ReplicaState),
    /// All adopted replicas have been reported.
    Open,
    State(ReplicaId, Fence, ReplicaState),
}

/// Maps every image to the host environment. Images whose names start with `broken:` fail, and
/// those that start with `unmapped` produce a warning.
#[derive(Debug, Default)]
pub(crate) struct TestImages;

impl muster_files::Sources for TestImages {}

impl Images for TestImages {
    fn environment_for(
        &self,
        request: &ImageRequest<'_>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        let ImageRequest { image, annotations, .. } = *request;
        progress(format!("looking for {image}"));
        if let Some(reason) = image.strip_prefix("broken:") {
            return Err(ImageError {
                reason: format!("no environment for image {image}: {reason}"),
                permanent: false,
                cause: None,
            });
        }
        let mut found = ExecutionEnvironment {
            description: "the machine's own".into(),
            ..ExecutionEnvironment::default()
        };
        if image.starts_with("unmapped") {
            found.warning = Some(format!("image {image} is not mapped"));
        }
        if let Some(path) = annotations.get("test/path-prefix") {
            let path_prefix = vec![path.into()];
            found.source = Source::Machine { path_prefix, variables: Vec::new() };
        }
        Ok(found)
    }
}
