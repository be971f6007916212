//! Images, as the process runtime sees them: names of environments of this machine.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_agent_core::launch::Toolbox;
use muster_environments::{Cancel, Environment, Users};
use muster_images::Image;
use muster_model::{LaunchSpec, PullPolicy};
use muster_shim::record::{EnginePlan, ImagePlan};
use thiserror::Error;
use tokio::sync::Mutex;

/// Finds, and makes where it is missing, the environment that an image stands for.
pub trait Images: Send + Sync + 'static {
    /// The environment of an image. May take minutes the first time, and tells meanwhile what goes on. It is
    /// called on a thread that may block, and for one image only once at a time.
    ///
    /// # Errors
    /// When there is none and none can be made.
    fn environment_for(
        &self,
        image: &ImageRequest<'_>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError>;

    /// Writes the folder that was sent for a replica's job to a directory, which has another one already if `before` names it.
    /// Likewise called on a thread that may block.
    ///
    /// # Errors
    /// When it cannot be had.
    fn folder(
        &self,
        _for: &LaunchSpec,
        _folder: &str,
        _before: Option<&str>,
        _to: &Path,
    ) -> Result<(), ImageError> {
        Err(ImageError { why: "this agent brings no folders".into(), permanent: true })
    }
}

/// An image that containers of a pod name.
#[derive(Debug, Clone, Copy)]
pub struct ImageRequest<'a> {
    /// Its name.
    pub image: &'a str,
    /// The annotations of the pod.
    pub annotations: &'a BTreeMap<String, String>,
    /// The directory that the job was submitted from.
    pub directory: Option<&'a str>,
    /// When it is fetched, as the first of the containers says that says anything.
    pub pull: Option<PullPolicy>,
    /// Whether all of the containers say what they run. What others run only the image itself knows.
    pub has_command: bool,
    /// Whether they name a script that can only be in the image.
    pub has_script: bool,
    /// What the pod brings along for private registries.
    pub logins: Logins<'a>,
    /// The gang, if other nodes need the image, too.
    pub gang: Option<Gang<'a>>,
    /// Switched on when nobody waits for it any more.
    pub cancel: Option<&'a Cancel>,
}

/// How often is asked whether somebody still waits.
const GIVEN_UP: Duration = Duration::from_millis(200);

impl<'a> ImageRequest<'a> {
    /// For containers that say what they run, and bring nothing along.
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
            cancel: None,
        }
    }

    /// Returns once nobody waits for the image any more.
    pub(crate) async fn given_up(&self) {
        while !self.cancel.is_some_and(Cancel::is_cancelled) {
            tokio::time::sleep(GIVEN_UP).await;
        }
    }
}

/// Nodes that pull an image at the same time.
#[derive(Debug, Clone, Copy)]
pub struct Gang<'a> {
    /// The same text on all of them, and another for each generation.
    pub id: &'a str,
    /// The address of an agent that has it earlier.
    pub fetch_from: Option<&'a str>,
}

/// Logins at registries, each a text as `docker login` writes it. `Debug` does not show them.
#[derive(Clone, Copy, Default)]
pub struct Logins<'a>(pub &'a [String]);

impl fmt::Debug for Logins<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Logins({})", self.0.len())
    }
}

/// What an image stands for on this machine.
#[derive(Debug, Clone, Default)]
pub struct ExecutionEnvironment {
    /// What its containers find first.
    pub source: Source,
    /// What it is, as a phrase, such as `virtualenv torch-2.4`.
    pub description: String,
    /// What the owner of the job should know, such as that the image is not mapped.
    pub warning: Option<String>,
}

/// Where the programs of an image's containers come from.
#[derive(Debug, Clone)]
pub enum Source {
    /// From the machine, or from folders of it.
    Machine {
        /// Folders that come first in `PATH`. None: the machine's own environment.
        path_prefix: Vec<PathBuf>,
        /// Variables that they need.
        variables: Vec<(String, String)>,
    },
    /// From an environment that other replicas use too. Each container is given a layer over it: what it
    /// installs stays its own.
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
#[error("{why}")]
pub struct ImageError {
    /// Why, and what to do, as a sentence.
    pub why: String,
    /// Whether trying again without a change is pointless.
    pub permanent: bool,
}

impl Source {
    /// What a container finds first; its own layer, if it has one, is made in a folder that does not exist yet.
    pub(crate) fn toolbox(&self, layer: &Path) -> Result<Toolbox, muster_environments::Error> {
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
                let variables = variables.filter_map(|one| one.split_once('='));
                Toolbox {
                    variables: variables.map(|(name, value)| (name.into(), value.into())).collect(),
                    is_root: true,
                    ..Toolbox::default()
                }
            }
            Self::Shared(environment) => {
                let layer = environment.layer(layer)?;
                Toolbox {
                    path_prefix: layer.bin.iter().map(text).collect(),
                    variables: layer.variables.into_iter().collect(),
                    ..Toolbox::default()
                }
            }
        })
    }

    /// Who runs the image.
    pub(crate) fn engine(&self) -> Option<EnginePlan> {
        match self {
            Self::Engine { socket, image } => {
                Some(EnginePlan { socket: socket.clone(), image: image.clone() })
            }
            Self::Machine { .. } | Self::Shared(_) | Self::Image(_) => None,
        }
    }

    /// The image that is the container's root.
    pub(crate) fn image(&self) -> Option<ImagePlan> {
        let Self::Image(image) = self else { return None };
        let told = &image.configuration;
        Some(ImagePlan {
            layers: image.layers.clone(),
            lock: image.lock().to_owned(),
            entry_point: told.entrypoint.clone(),
            command: told.command.clone(),
            working_dir: told.working_directory.clone(),
            user: told.user.clone(),
            stop_signal: told.stop_signal.clone(),
            volumes: told.volumes.clone(),
            submit_dir: None,
            variables: Vec::new(),
        })
    }

    /// Where the environment's users are noted.
    pub(crate) fn users(&self) -> Option<Users> {
        match self {
            Self::Machine { .. } | Self::Engine { .. } | Self::Image(_) => None,
            Self::Shared(environment) => Some(environment.users()),
        }
    }
}

type Wanted = (String, BTreeMap<String, String>);

/// Lets one replica at a time ask for an image; the others wait and then find it made.
#[derive(Debug, Default)]
pub(crate) struct Turns(parking_lot::Mutex<BTreeMap<Wanted, Queue>>);

/// What those share who want the same image.
#[derive(Debug, Default)]
struct Queue {
    lock: Arc<Mutex<()>>,
    waiting: Weak<Waiting>,
}

/// A replica that waits for an image.
#[derive(Debug)]
pub(crate) struct Turn {
    /// Held by the one that asks.
    pub(crate) lock: Arc<Mutex<()>>,
    /// Held as long as the replica waits.
    pub(crate) waiting: Arc<Waiting>,
}

/// The replicas that wait for an image. What is done for them ends with the last.
#[derive(Debug, Default)]
pub(crate) struct Waiting(pub(crate) Cancel);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Turns {
    /// Waits for an image, together with others that do. Images that nobody waits for are forgotten.
    pub(crate) fn of(&self, image: &str, annotations: &BTreeMap<String, String>) -> Turn {
        let mut turns = self.0.lock();
        turns.retain(|_, queue| Arc::strong_count(&queue.lock) > 1);
        let wanted = (image.to_owned(), annotations.clone());
        let queue = turns.entry(wanted).or_default();
        let waiting = queue.waiting.upgrade().unwrap_or_default();
        queue.waiting = Arc::downgrade(&waiting);
        Turn { lock: Arc::clone(&queue.lock), waiting }
    }
}
