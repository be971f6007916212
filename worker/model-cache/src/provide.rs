//! Replaces the model volumes of a replica with paths of the node.

mod cached;
mod data_set;
mod job;
mod local;
mod remote;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::{Digest, Source};
use muster_disk::{FileSystem, human_size};
use muster_model::annotations::{PACKAGES, PIN_MODEL};
use muster_model::{
    HostPathKind, LaunchSpec, ModelLocation, ModelPin, ModelSource, OutputsSource, PodSpec,
    RunPath, StartFailure, StorageUri, Uid, VolumeSource, without_query,
};
use muster_privileges::{Account, Confinement, ownership};
use muster_proto::v1::DataSetId;
use serde::{Deserialize, Serialize};

pub use self::local::InPlaceModel;
use crate::child::{Child, TaskError};
use crate::content::Content;
use crate::format::Format;
use crate::inspect::{BaseWeights, Inspection};
use crate::language::VLLM_CUDA;
use crate::server::{self, Request};
use crate::store::{CacheLock, Store};
use crate::task::{Destination, Purpose, Task};

/// How a user replaces the pin of a revision.
const ROLL_OUT_ADVICE: &str = "To roll out what is there now, run `muster serve` again, or apply \
    the service with a new value in the annotation serving.muster.dev/requested-at";

/// Fetches the sent folder with a digest, and writes it to an empty directory.
type UnpackFolder<'a> = dyn Fn(&LaunchSpec, &str, &Path) -> Result<(), String> + 'a;

/// Copies a path in the copies of a job's folder from all its nodes to an empty directory, and
/// returns warnings.
type Gather<'a> = dyn Fn(&OutputsSource, &str, &Path) -> Result<Vec<String>, TaskError> + 'a;

/// Returns the node's copy of a data set, which stays as long as the replica's directory.
type FetchDataSet<'a> = dyn Fn(&DataSetId, &Node<'_>) -> Result<CacheLock, TaskError> + 'a;

/// The lists of the outputs of the runs whose files a replica mounts. Its methods block.
pub trait RunLists {
    /// Returns where a run's files are, and a warning for the replica's owner.
    ///
    /// # Errors
    /// If they are lost, or are not known to be the run's.
    fn find(&self, run: &RunPath) -> Result<(RunSource, Option<String>), TaskError>;

    /// Copies the files of [`RunSource::Node`] into an empty directory.
    ///
    /// # Errors
    /// If their node does not deliver all of them.
    fn copy(&self, run: &RunPath, folder: &Path) -> Result<(), TaskError>;
}

/// Where a replica gets the files that a run has written in the user's folders.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunSource {
    /// At the path that was asked for.
    Folder,
    /// From the node with the run's list, which has a copy, or finds them at another path.
    Node,
}

/// What the node offers for the models of one replica.
pub struct Node<'a> {
    pub store: &'a Store,
    /// The directory that the replica will have.
    pub replica: &'a Path,
    /// The parent directory of PersistentVolumeClaims.
    pub claims: &'a Path,
    /// Returns the directory with a job's copy of its folder.
    pub copies_of: &'a dyn Fn(&Uid) -> PathBuf,
    /// The jobs whose outputs are gathered, instead of read from this node's copy.
    pub outputs: &'a [OutputsSource],
    pub gather: &'a Gather<'a>,
    pub runs: &'a dyn RunLists,
    /// See [`crate::node_variables`].
    pub variables: &'a [(String, String)],
    /// Whether downloads run under temporary accounts.
    pub isolates_users: bool,
    /// The rights with which the job's paths are opened, if not the agent's.
    pub rights: Option<&'a Confinement>,
    /// The newest major version of CUDA that its GPUs run, unless its owner has chosen the vLLM.
    pub cuda_for_vllm: Option<u32>,
    /// The same, unless its owner has chosen the ONNX Runtime.
    pub cuda_for_onnx: Option<u32>,
    /// Another node that probably has the models.
    pub peer: Option<Arc<dyn Source>>,
    pub unpack_folder: &'a UnpackFolder<'a>,
    pub fetch_data_set: &'a FetchDataSet<'a>,
    pub is_cancelled: &'a dyn Fn() -> bool,
    pub progress: &'a dyn Fn(String),
}

/// What a replica needs besides its changed specification.
#[derive(Debug, Default)]
pub struct Provided {
    /// The folders of the cache, and of other jobs, that its account must reach.
    pub paths: Vec<PathBuf>,
    /// They must be kept until the replica's directory exists.
    pub leases: Vec<CacheLock>,
    /// The models that may still change before the replica has loaded them.
    pub in_place: Vec<InPlaceModel>,
    /// Warnings for the owner.
    pub notices: Vec<String>,
    /// Whether the cache has a new model.
    pub has_grown: bool,
}

/// Why a replica does not get its model.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the model {uri} cannot be fetched from {server} {credentials}: {source}")]
    Remote { uri: String, server: String, credentials: String, source: TaskError },
    #[error("the model {uri} cannot be read at {}: {source}", path.display())]
    Local { uri: String, path: PathBuf, source: TaskError },
    #[error("{uri} cannot be mounted: {source}")]
    Outputs { uri: String, source: TaskError },
    #[error(
        "{0} can be mounted only by jobs and trials; a service names it in storageUri, and a \
         notebook fetches it with `muster cp`"
    )]
    NotLocated(String),
    #[error(
        "the model {} has changed: this revision serves {pinned} with {}, but the source has \
         {found} with {}. {ROLL_OUT_ADVICE}",
        pinned.uri,
        human_size(pinned.bytes),
        human_size(found.bytes)
    )]
    Changed { pinned: Box<ModelPin>, found: Box<ModelPin> },
    #[error(
        "the model {uri} has changed while it was loaded; if other programs keep writing there, \
         set the annotation {PIN_MODEL} to \"false\""
    )]
    ChangedWhileLoading { uri: String },
    #[error("{uri} cannot be downloaded from {server} {credentials}: {source}")]
    Download { uri: String, server: String, credentials: String, source: TaskError },
    #[error(
        "{} has changed since the job began: the job has read {pinned}, which no reachable node \
         still has, and the source has {found}. Restore the files, or submit the job again",
        pinned.uri
    )]
    DownloadChanged { pinned: Box<ModelPin>, found: Box<ModelPin> },
    #[error("the model {uri} cannot be served: {source}")]
    Unusable { uri: String, source: TaskError },
    #[error("the built-in server does not know the format {0:?}")]
    UnknownFormat(String),
    #[error("the built-in server has no model; set storageUri")]
    NoModel,
    #[error(
        "{argument} needs vLLM, which needs CUDA {VLLM_CUDA}, and the GPUs of this node run only \
         CUDA {cuda}; update the driver, remove the argument, or name a vllm for CUDA {cuda} in \
         the annotation {PACKAGES}"
    )]
    NoVllm { argument: String, cuda: u32 },
}

impl Error {
    /// Returns what the coordinator needs to know to find a better node.
    pub fn cause(&self) -> Option<StartFailure> {
        matches!(self, Self::NoVllm { .. }).then_some(StartFailure::NeedsCuda(VLLM_CUDA))
    }

    /// Whether another start of the replica would fail in the same way.
    pub fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Outputs { source: TaskError::Permanent(_), .. }
                | Self::Download { source: TaskError::Permanent(_), .. }
                | Self::DownloadChanged { .. }
        )
    }
}

/// Whether a pod has to pass through [`provide`].
pub fn is_needed(pod: &PodSpec) -> bool {
    pod.models().next().is_some() || pod.containers.iter().any(server::is_unconfigured)
}

/// Fetches the models of a replica, and sets up the built-in servers for them. Blocks.
///
/// # Errors
/// When a model cannot be fetched, or is not what its server needs.
pub fn provide(spec: &mut LaunchSpec, node: &Node<'_>) -> Result<Provided, Error> {
    let is_for_job = !spec.role.pod.is_service() || spec.role.pod.is_notebook();
    let is_pinning = !is_for_job && spec.role.pod.options().pins_models();
    let required = match &spec.role.pod.service {
        Some(service) if is_pinning => service.model_pins.clone(),
        _ => Vec::new(),
    };
    let mut provider = Provider {
        node,
        provided: Provided::default(),
        is_pinning,
        required,
        pins: Vec::new(),
        purpose: Purpose::Model,
    };
    if is_for_job {
        provider.provide_for_job(spec)?;
    }
    for index in 0..spec.role.pod.volumes.len() {
        if let VolumeSource::Model(model) = spec.role.pod.volumes[index].source.clone() {
            provider.provide(spec, index, &model)?;
        }
    }
    if let Some(service) = &mut spec.role.pod.service {
        service.model_pins = provider.pins;
    }

    if spec.role.pod.containers.iter().any(server::is_unconfigured) {
        Err(Error::NoModel)
    } else {
        Ok(provider.provided)
    }
}

struct Provider<'a> {
    node: &'a Node<'a>,
    provided: Provided,
    /// Whether the revision keeps its models' content.
    is_pinning: bool,
    /// What the files that are being obtained are for.
    purpose: Purpose,
    /// The pins of the revision, if it has served before.
    required: Vec<ModelPin>,
    /// The pins of the models that have been obtained so far.
    pins: Vec<ModelPin>,
}

/// A model on this node.
struct Located {
    path: PathBuf,
    is_file: bool,
    is_cached: bool,
    /// The job's rights, with access to the model.
    rights: Option<Confinement>,
}

impl<'a> Provider<'a> {
    fn provide(
        &mut self,
        spec: &mut LaunchSpec,
        index: usize,
        model: &ModelSource,
    ) -> Result<(), Error> {
        let volume = spec.role.pod.volumes[index].name.clone();
        let request = Request::of(&spec.role.pod, &volume)?;
        let is_for_transformers = request.as_ref().is_some_and(Request::may_use_transformers);
        let located = self.obtain(spec, model, is_for_transformers)?;

        let uri = without_query(&model.uri);
        if let Some(request) = request {
            let unusable = |source| Error::Unusable { uri: uri.to_owned(), source };
            let inside = if located.is_file { Path::new("") } else { request.inside.as_path() };
            let task = Task::Inspect {
                path: located.path.iter().chain(inside).collect(),
                format: request.format,
            };
            let child = self.child(located.rights.clone(), format!("reading the model {uri}"));
            let mut inspection: Inspection = child.run(&task).map_err(unusable)?;
            self.pin_in_place(spec, model, &located, Some(&inspection))?;
            if let Some(address) = inspection.libraries.base_model.clone() {
                let weights = inspection.libraries.transformers.base_weights.take();
                inspection.set_base(self.obtain_base(spec, model, address, weights)?);
            }

            let package =
                server::install(self.node.store).map_err(|error| unusable(error.into()))?;
            let runtime = request.onnx_runtime(&inspection, self.node.cuda_for_onnx);
            inspection.libraries.packages.extend(runtime);
            let pod = &mut spec.role.pod;
            let (engine, warning) = request.engine(pod, &inspection, self.node.cuda_for_vllm)?;
            self.provided.notices.extend(warning);
            self.provided.notices.extend(request.configure(pod, &inspection, engine, &package));
            self.provided.paths.push(package);
        } else {
            self.pin_in_place(spec, model, &located, None)?;
        }

        let (source, sub_path) = match &model.location {
            ModelLocation::Claim { name, path, of_job } if !located.is_cached => (
                VolumeSource::Claim { name: name.clone(), read_only: true, of_job: *of_job },
                &**path,
            ),
            _ => {
                let path = located.path.display().to_string();
                (VolumeSource::HostPath { path, kind: HostPathKind::Any }, "")
            }
        };
        let pod = &mut spec.role.pod;
        pod.volumes[index].source = source;

        let mounts = pod.containers.iter_mut().flat_map(|container| &mut container.mounts);
        for mount in mounts.filter(|mount| mount.volume == volume) {
            sub_path.clone_into(&mut mount.sub_path);
            if let Some(name) = located.path.file_name()
                && located.is_file
            {
                mount.path = Path::new(&mount.path).join(name).display().to_string();
            }
        }

        Ok(())
    }

    /// Brings a model to this node. A cached one has the content that the revision has pinned.
    fn obtain(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        is_for_transformers: bool,
    ) -> Result<Located, Error> {
        match &model.location {
            ModelLocation::Remote { uri, .. }
                if StorageUri::parse(uri).is_ok_and(StorageUri::is_in_cluster) =>
            {
                Err(Error::NotLocated(uri.clone()))
            }
            ModelLocation::Remote { .. } => self.fetch(spec, model, is_for_transformers),
            _ => self.locate(spec, model),
        }
    }

    /// Obtains the base model of an adapter, with the adapter's Secret.
    fn obtain_base(
        &mut self,
        spec: &LaunchSpec,
        adapter: &ModelSource,
        uri: String,
        weights: Option<BaseWeights>,
    ) -> Result<Inspection, Error> {
        let location = if let Some(path) = uri.strip_prefix("file://") {
            ModelLocation::Path(path.to_owned())
        } else {
            let secret = match &adapter.location {
                ModelLocation::Remote { secret, secret_key: None, .. } => secret.clone(),
                _ => None,
            };
            let settings = BTreeMap::new();
            ModelLocation::Remote { uri: uri.clone(), secret, secret_key: None, settings }
        };
        let base =
            ModelSource { revision: adapter.revision.clone(), ..ModelSource::at(uri, location) };
        let located = self.obtain(spec, &base, true)?;

        let task = Task::Inspect { path: located.path.clone(), format: Some(Format::HuggingFace) };
        let child = self.child(located.rights.clone(), format!("reading the model {}", base.uri));
        let unusable = |source| Error::Unusable { uri: base.uri.clone(), source };
        let inspection = child.run(&task).map_err(unusable)?;
        // A pin is that of a replica that has passed this check.
        let is_checked = self.required_pin().is_some();
        self.pin_in_place(spec, &base, &located, Some(&inspection))?;
        if let Some(weights) = weights
            && !is_checked
        {
            let task = Task::CheckBase { folder: located.path, weights };
            child.run::<()>(&task).map_err(unusable)?;
        }
        Ok(inspection)
    }

    /// The pin of the model that is being obtained.
    fn required_pin(&self) -> Option<&ModelPin> {
        self.required.get(self.pins.len())
    }

    /// Returns the pin of the model that is being obtained, unless the revision has another one.
    fn check_pin(
        &self,
        model: &ModelSource,
        content: Content,
        version: Option<String>,
    ) -> Result<ModelPin, Error> {
        let found = ModelPin {
            uri: without_query(&model.uri).to_owned(),
            digest: content.digest.to_string(),
            bytes: content.bytes,
            version,
        };
        match self.required_pin().cloned() {
            None => Ok(found),
            Some(pinned) if pinned.digest == found.digest => Ok(pinned),
            Some(pinned) => Err(Error::Changed { pinned: pinned.into(), found: found.into() }),
        }
    }

    /// Names what is being obtained, for a progress message.
    fn subject(&self, uri: &str) -> String {
        let kind = if self.purpose == Purpose::Mount { "" } else { "the model " };
        format!("{kind}{}", without_query(uri))
    }

    fn child(&self, confinement: Option<Confinement>, activity: String) -> Child<'a> {
        Child { node: self.node, confinement, activity }
    }

    /// The job's rights with one more path.
    fn rights_with(&self, path: Option<PathBuf>) -> Option<Confinement> {
        let mut rights = self.node.rights?.clone();
        rights.paths.extend(path);
        Some(rights)
    }

    /// Lets a child fill a staging folder, and takes the folder from its account afterwards.
    fn write<T>(
        &self,
        folder: PathBuf,
        mut confinement: Option<Confinement>,
        activity: String,
        fill: impl FnOnce(&Child<'_>, Destination) -> Result<T, TaskError>,
    ) -> Result<T, TaskError> {
        let max_bytes = FileSystem::of(&folder)?.spare();
        if let Some(confinement) = &mut confinement {
            ownership::give(&folder, &confinement.account)?;
            confinement.paths.push(folder.clone());
        }
        let child = self.child(confinement, activity);
        let result = fill(&child, Destination { folder: folder.clone(), max_bytes });
        if let Some(confinement) = &child.confinement {
            if self.node.rights.is_none_or(|job| job.account != confinement.account) {
                confinement.kill_processes()?;
            }
            ownership::publish(&folder)?;
        }
        result
    }

    /// A temporary account, on a node that isolates users.
    fn temporary_account(&self, paths: Vec<PathBuf>) -> Option<Confinement> {
        self.node.isolates_users.then(|| Confinement::new(Account::of_this_thread(), paths))
    }
}

fn digest(value: serde_json::Value) -> Digest {
    Digest::of(value.to_string().as_bytes())
}
