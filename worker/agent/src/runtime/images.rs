//! The interface through which the process runtime resolves images to execution environments.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use muster_agent_core::launch::Toolbox;
use muster_environments::{Cancel, Environment, JobHistory, Users};
use muster_files::Sources;
use muster_images::Image;
use muster_model::{PullPolicy, StartFailure};
use muster_privileges::{Confinement, ownership};
use muster_shim::record::{EnginePlan, ImagePlan};
use thiserror::Error;

/// Resolves images to execution environments, and builds those that are missing.
pub trait Images: Sources {
    /// Returns the environment for an image. The first call may take minutes, and reports its steps
    /// to `progress`. It is called on a thread that may block, and never concurrently for the same
    /// image.
    ///
    /// # Errors
    /// When the environment does not exist and cannot be built.
    fn environment_for(
        &self,
        image: &ImageRequest<'_>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError>;
}

/// A request for an image that containers of a pod use.
#[derive(Debug, Clone, Copy)]
pub struct ImageRequest<'a> {
    /// The image reference.
    pub image: &'a str,
    /// The annotations of the pod.
    pub annotations: &'a BTreeMap<String, String>,
    /// The directory that the job was submitted from.
    pub directory: Option<&'a str>,
    /// The pull policy of the first container that specifies one.
    pub pull: Option<PullPolicy>,
    /// Whether all of the containers specify a command. Otherwise the image's entry point is
    /// needed.
    pub has_command: bool,
    /// Whether a command refers to a script that can only be in the image.
    pub has_script: bool,
    /// The pod's credentials for private registries.
    pub logins: Logins<'a>,
    /// The gang, if other nodes need the image, too.
    pub gang: Option<Gang<'a>>,
    /// What the job has run with so far.
    pub history: Option<&'a JobHistory>,
    /// Cancelled when no replica is waiting for the image any more.
    pub cancel: Option<&'a Cancel>,
    /// The rights with which files that the job names are opened, if not the agent's.
    pub rights: Option<&'a Confinement>,
    /// Whether a container engine may run the image. Its containers are not confined.
    pub allows_engine: bool,
    /// Whether the pod is a replica of a service. It may get its image from an engine, but does not
    /// run in one, because the shim cannot make the ports of an engine's containers private.
    pub is_service: bool,
    /// Whether the pod holds GPUs.
    pub uses_gpus: bool,
}

const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(200);

impl<'a> ImageRequest<'a> {
    /// Creates a request with default settings, for containers that specify a command.
    pub(crate) fn new(image: &'a str, annotations: &'a BTreeMap<String, String>) -> Self {
        Self {
            image,
            annotations,
            directory: None,
            pull: None,
            has_command: true,
            has_script: false,
            logins: Logins::default(),
            gang: None,
            history: None,
            cancel: None,
            rights: None,
            allows_engine: true,
            is_service: false,
            uses_gpus: false,
        }
    }

    /// Runs `work` with the job's access to files.
    pub(crate) fn access_files<T: Send>(
        &self,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, ImageError> {
        muster_privileges::access_files(self.rights, work).map_err(|error| {
            ImageError::transient(format!("cannot open files as the job's account: {error}"))
        })
    }

    /// Waits until the request is cancelled.
    pub(crate) async fn cancelled(&self) {
        while !self.cancel.is_some_and(Cancel::is_cancelled) {
            tokio::time::sleep(CANCEL_POLL_INTERVAL).await;
        }
    }
}

/// Nodes that pull an image at the same time.
#[derive(Debug, Clone, Copy)]
pub struct Gang<'a> {
    /// An id that is the same on all nodes of the gang and differs between generations.
    pub id: &'a str,
    /// The address of an agent that has it earlier.
    pub fetch_from: Option<&'a str>,
}

/// Registry credentials, each in the format that `docker login` writes. `Debug` hides them.
#[derive(derive_more::Debug, Clone, Copy, Default)]
#[debug("Logins({})", self.0.len())]
pub struct Logins<'a>(pub &'a [String]);

/// The environment that an image resolves to on this machine.
#[derive(Debug, Clone, Default)]
pub struct ExecutionEnvironment {
    /// Where the containers' programs come from.
    pub source: Source,
    /// A short description, such as `virtualenv torch-2.4`.
    pub description: String,
    /// A warning for the owner of the job, for example that the image is not mapped.
    pub warning: Option<String>,
}

/// Where the programs of an image's containers come from.
#[derive(Debug, Clone)]
pub enum Source {
    /// From the host.
    Machine {
        /// The directories to prepend to `PATH`. Empty for the host's default environment.
        path_prefix: Vec<PathBuf>,
        /// The environment variables that those programs need.
        variables: Vec<(String, String)>,
    },
    /// From an environment shared with other replicas. Each container gets its own layer on top, so
    /// the packages that it installs stay private.
    Shared(Environment),
    /// From the image itself, which a container engine runs.
    Engine {
        /// The engine's socket.
        socket: PathBuf,
        /// The image's id.
        image: String,
    },
    /// From the image itself, which is the container's root file system.
    Image(Arc<Image>),
}

impl Default for Source {
    fn default() -> Self {
        Self::Machine { path_prefix: Vec::new(), variables: Vec::new() }
    }
}

/// Why an image has no environment.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{reason}")]
pub struct ImageError {
    /// A sentence that states the cause and what to do.
    pub reason: String,
    /// Whether a retry would fail in the same way.
    pub permanent: bool,
    /// The cause as data, if it is one that the coordinator acts on.
    pub cause: Option<StartFailure>,
}

impl ImageError {
    /// An error that a retry would repeat.
    pub(crate) fn permanent(reason: impl Into<String>) -> Self {
        Self { reason: reason.into(), permanent: true, cause: None }
    }

    /// An error that a retry may overcome.
    pub(crate) fn transient(reason: impl Into<String>) -> Self {
        Self { permanent: false, ..Self::permanent(reason) }
    }
}

impl Source {
    /// Returns the search path and variables for a container. If the container needs its own layer,
    /// this creates it at `layer`, which must not exist yet, with the packages of `sent_folder`,
    /// which are read with `rights`.
    pub(crate) fn toolbox(
        &self,
        layer: &Path,
        sent_folder: Option<&Path>,
        rights: Option<&Confinement>,
    ) -> io::Result<Toolbox> {
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        Ok(match self {
            Self::Machine { path_prefix, variables } => Toolbox {
                path_prefix: path_prefix.iter().map(text).collect(),
                variables: variables.clone(),
                ..Toolbox::default()
            },
            Self::Engine { .. } => Toolbox { in_container: true, ..Toolbox::default() },
            Self::Image(image) => {
                let variables = image.configuration.environment.iter();
                let variables = variables.filter_map(|entry| entry.split_once('='));
                Toolbox {
                    variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
                    is_root: true,
                    ..Toolbox::default()
                }
            }
            Self::Shared(environment) => {
                let layer = environment.layer(layer).map_err(io::Error::other)?;
                if let Some(folder) = sent_folder {
                    let mut rights = rights.cloned();
                    if let Some(rights) = &mut rights {
                        ownership::give(&layer.path, &rights.account)?;
                        rights.paths.push(layer.path.clone());
                    }
                    let add = || layer.add_local_packages(folder);
                    muster_privileges::access_files(rights.as_ref(), add)?
                        .map_err(io::Error::other)?;
                }

                Toolbox {
                    path_prefix: layer.bin.iter().map(text).collect(),
                    variables: layer.variables.into_iter().collect(),
                    ..Toolbox::default()
                }
            }
        })
    }

    /// Returns the engine and the image id, if an engine runs the image.
    pub(crate) fn engine(&self) -> Option<EnginePlan> {
        match self {
            Self::Engine { socket, image } => {
                Some(EnginePlan { socket: socket.clone(), image: image.clone() })
            }
            Self::Machine { .. } | Self::Shared(_) | Self::Image(_) => None,
        }
    }

    /// Returns the image to mount as the container's root, if it runs without an engine.
    pub(crate) fn image(&self) -> Option<ImagePlan> {
        let Self::Image(image) = self else { return None };
        let configuration = &image.configuration;
        Some(ImagePlan {
            layers: image.layers.clone(),
            lock: image.lock().to_owned(),
            entry_point: configuration.entrypoint.clone(),
            command: configuration.command.clone(),
            working_dir: configuration.working_directory.clone(),
            user: configuration.user.clone(),
            stop_signal: configuration.stop_signal.clone(),
            volumes: configuration.volumes.clone(),
            submit_dir: None,
            variables: Vec::new(),
        })
    }

    /// Returns the registry of the environment's users, if the environment is shared.
    pub(crate) fn users(&self) -> Option<Users> {
        match self {
            Self::Machine { .. } | Self::Engine { .. } | Self::Image(_) => None,
            Self::Shared(environment) => Some(environment.users()),
        }
    }
}
