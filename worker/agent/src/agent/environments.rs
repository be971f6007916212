//! Maps images to environments on this machine.

use std::path::{Path, PathBuf};

use muster_environments::{
    BuildContext, Environment, EnvironmentRequest, EnvironmentStore, Error as BuildError, Gpu,
    ImageMap, MapError, Phase, Resolution, Target,
};
use muster_files::Sources;
use muster_machine::Machine;
use muster_model::LaunchSpec;
use muster_model::annotations::PodOptions;
use muster_models::{CacheLock, Node, TaskError};
use muster_proto::v1::DataSetId;
use muster_shim::Failure;
use parking_lot::Mutex;
use thiserror::Error;
use tracing::warn;

use super::caches::NodeCaches;
use super::containers::{self, Containers, RunFrom};
use super::sent_folders::{self, SentFolders};
use super::step_inputs::StepInputs;
use crate::runtime::{ExecutionEnvironment, ImageError, ImageRequest, Images, Source};

/// Where environments are stored and how images map to them.
#[derive(Debug, Clone)]
pub struct EnvironmentOptions {
    /// The directory of the environment store.
    pub root: PathBuf,
    /// The user's image map, if there is one.
    pub map: Option<PathBuf>,
}

/// Why images cannot be mapped.
#[derive(Debug, Error)]
pub enum Error {
    /// The image map is unreadable or invalid.
    #[error(transparent)]
    Map(#[from] MapError),
    /// The environment store cannot be opened.
    #[error(transparent)]
    Store(#[from] BuildError),
}

/// Returns the GPU target for which environments are built. It is [`Gpu::None`] unless at least one
/// detected GPU is offered to replicas: capacity overrides can hide real GPUs or declare GPUs that
/// do not exist.
pub fn gpu_target(machine: &Machine) -> Gpu {
    if let Some(first) = machine.amd_gpus.first() {
        let architecture = first.architecture.clone();
        return if first.is_supported() { Gpu::Rocm { architecture } } else { Gpu::None };
    }

    let offered = machine.gpu_indices();
    if !machine.gpus.iter().any(|gpu| offered.contains(&gpu.index)) {
        return Gpu::None;
    }
    let Some(cuda) = machine.cuda else {
        warn!("the NVIDIA driver reports no version; environments are built without CUDA");
        return Gpu::None;
    };
    let is_before_turing = machine.gpus.iter().any(|gpu| gpu.is_before_turing);
    Gpu::Cuda { major: cuda.major, is_before_turing }
}

/// Maps images to environments and builds missing environments.
#[derive(Debug)]
pub struct MappedImages {
    map: ImageMap,
    store: EnvironmentStore,
    gpu: Mutex<Gpu>,
    containers: Containers,
    folders: Option<SentFolders>,
    caches: Option<NodeCaches>,
    inputs: Option<StepInputs>,
}

impl MappedImages {
    /// Opens the store and reads the image map. Environments are built for `gpu`.
    ///
    /// # Errors
    /// When the map is invalid or the store cannot be opened.
    pub fn open(options: &EnvironmentOptions, gpu: Gpu) -> Result<Self, Error> {
        let map = match &options.map {
            Some(path) => ImageMap::load(path)?,
            None => ImageMap::builtin(),
        };
        let store = EnvironmentStore::open(&options.root)?;
        let gpu = Mutex::new(gpu);
        let containers = Containers::none();
        Ok(Self { map, store, gpu, containers, folders: None, caches: None, inputs: None })
    }

    /// Changes the GPU for which environments are built from now on.
    pub(super) fn set_gpu(&self, gpu: Gpu) {
        *self.gpu.lock() = gpu;
    }

    /// Lets jobs run in folders that were sent, and keeps the caches within the node's budget.
    #[must_use]
    pub(super) fn on_node(self, folders: SentFolders, caches: NodeCaches) -> Self {
        Self { folders: Some(folders), caches: Some(caches), ..self }
    }

    /// Lets pipeline steps get their inputs from other nodes.
    pub(super) fn with_inputs(self, inputs: StepInputs) -> Self {
        Self { inputs: Some(inputs), ..self }
    }

    /// Builds each environment under an account of its own.
    pub fn confine_installers(&mut self) {
        self.store.confine_installers();
    }

    /// Lets containers run from their images.
    #[must_use]
    pub fn with_containers(self, containers: Containers) -> Self {
        Self { containers, ..self }
    }

    fn sent_folders(&self) -> Result<&SentFolders, Failure> {
        self.folders.as_ref().ok_or_else(|| Failure::permanent("this agent has no cluster"))
    }
}

impl From<sent_folders::Error> for Failure {
    fn from(error: sent_folders::Error) -> Self {
        Self { reason: error.to_string(), permanent: error.is_permanent(), cause: None }
    }
}

impl Sources for MappedImages {
    fn data_set(&self, id: &DataSetId, node: &Node<'_>) -> Result<CacheLock, TaskError> {
        let unable = || TaskError::Permanent("this agent cannot fetch data sets".into());
        self.folders.as_ref().ok_or_else(unable)?.data_sets.provide(id, node)
    }

    fn peer(&self, address: &str) -> Option<std::sync::Arc<dyn muster_blobs::Source>> {
        Some(self.folders.as_ref()?.agent(address))
    }

    fn inputs(&self) -> Option<&dyn muster_files::Inputs> {
        Some(self.inputs.as_ref()?)
    }

    fn enforce_budget(&self) {
        if let Some(caches) = &self.caches {
            caches.enforce_budget();
        }
    }

    fn materialize_folder(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        previous: Option<&str>,
        target: &Path,
    ) -> Result<(), Failure> {
        Ok(self.sent_folders()?.materialize(spec, folder, previous, target)?)
    }

    fn with_folder(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        work: &mut dyn FnMut(&muster_folders::Store, muster_folders::Digest),
    ) -> Result<(), Failure> {
        let Some(folders) = &self.folders else { return Ok(()) };
        Ok(folders.with_folder(spec, folder, work)?)
    }

    fn folder_store(&self) -> Option<muster_folders::Store> {
        self.folders.as_ref()?.store().ok()
    }

    fn cuda_for_builtin_rule(&self, image: &str) -> Option<u32> {
        let cuda = self.gpu.lock().usable_cuda()?;
        self.map.has_only_builtin_rule(image).then_some(cuda)
    }

    fn has_engine(&self) -> bool {
        self.containers.has_engine()
    }

    fn sent_files(&self, folder: &str) -> Option<muster_folders::List> {
        self.folders.as_ref()?.list(folder)
    }

    fn fetch_parent_folder(&self, spec: &LaunchSpec, to: &std::path::Path) -> Result<(), Failure> {
        Ok(self.sent_folders()?.fetch_parent(spec, to)?)
    }
}

impl Images for MappedImages {
    fn environment_for(
        &self,
        request: &ImageRequest<'_>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        // Only builds and downloads report progress, and only they make a cache grow.
        let mut may_have_grown = false;
        let environment = self.resolve(request, &mut |text| {
            may_have_grown = true;
            progress(text);
        })?;
        if may_have_grown {
            self.enforce_budget();
        }
        Ok(environment)
    }
}

impl MappedImages {
    /// Compiles the modules that have no bytecode yet. If that fails or the agent stops, the next
    /// use of the environment continues it.
    fn compile_in_background(&self, environment: &Environment) -> std::io::Result<()> {
        // A busy node gives compilers almost no time, so their processes would accumulate.
        static TURN: Mutex<()> = Mutex::new(());

        let claimed = self.store.claim_compilation(environment).map_err(std::io::Error::other)?;
        let Some(compilation) = claimed else {
            return Ok(());
        };

        let caches = self.caches.clone();
        std::thread::Builder::new().name("bytecode".into()).spawn(move || {
            let _turn = TURN.lock();
            if let Err(error) = compilation.run() {
                warn!(%error, "jobs may start slowly until their environment is compiled");
            }
            if let Some(caches) = caches {
                caches.enforce_budget();
            }
        })?;
        Ok(())
    }

    fn resolve(
        &self,
        request: &ImageRequest<'_>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        let ImageRequest { image, annotations, directory, .. } = *request;
        let origin = PodOptions::new(annotations).origin();
        let read = || EnvironmentRequest::from_annotations(annotations, directory.map(Path::new));
        let options = PodOptions::new(annotations);

        // A list of packages may name files.
        let has_packages = options.packages().or(options.process_packages()).is_some();
        let wishes = if has_packages { request.access_files(read)? } else { read() };
        let wishes = wishes.map_err(|error| ImageError::permanent(error.describe(origin)))?;
        let resolved = self
            .map
            .resolve(image, &wishes)
            .map_err(|error| ImageError::permanent(error.describe(origin)))?;
        let mut warning = resolved.warning;
        let is_plain_system = wishes.environment.is_none()
            && matches!(resolved.target, Target::Host { .. })
            && self.map.has_only_builtin_rule(image);
        let replaces_image = warning.is_some() || is_plain_system;
        let mut selected =
            self.containers.select_source(request, warning.is_some(), replaces_image)?;

        let lacks_libraries = selected == RunFrom::Environment
            && wishes.environment.is_none()
            && matches!(*self.gpu.lock(), Gpu::Cuda { .. })
            && self.map.approximates_nvidia_image(image);
        if lacks_libraries
            && wishes.packages.is_empty()
            && self.containers.may_prefer_image(request)
        {
            selected = RunFrom::ImageIfPossible;
        }

        if selected != RunFrom::Environment {
            let unreachable = "its registry cannot be reached from this node";
            let text = match self.containers.fetch(request, selected == RunFrom::Image, progress) {
                Ok(Some(found)) => return Ok(found),
                Ok(None) if replaces_image => {
                    return Err(containers::unavailable(request, unreachable));
                }
                Ok(None) => unreachable.to_owned(),
                // The mapped environment may work even though a script seems to be missing.
                Err(error) if !replaces_image && request.has_command && request.has_script => {
                    error.reason
                }
                Err(error) if lacks_libraries => error.reason,
                Err(error) => return Err(error),
            };
            warning = Some(format!("{text}; the environment that stands for the image is used"));
        }

        if lacks_libraries {
            let text = format!(
                "an environment stands for image {image}, without NVIDIA's further libraries such \
                 as Transformer Engine"
            );
            warning = Some(warning.map_or(text.clone(), |earlier| format!("{earlier}; {text}")));
        }

        self.provide(request, Resolution { warning, ..resolved }, progress)
    }

    /// Finds or builds the environment that an image maps to.
    fn provide(
        &self,
        request: &ImageRequest<'_>,
        resolved: Resolution,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        let ImageRequest { image, annotations, .. } = *request;
        let origin = PodOptions::new(annotations).origin();
        let mut warning = resolved.warning;
        match resolved.target {
            Target::None => Ok(ExecutionEnvironment {
                description: "the machine's own environment".into(),
                warning,
                ..ExecutionEnvironment::default()
            }),
            Target::Host { variables } => {
                let mut variables: Vec<(String, String)> = variables.into_iter().collect();
                let mut path_prefix = Vec::new();
                if let Some(active) = PodOptions::new(annotations).virtual_environment() {
                    if request.access_files(|| Path::new(active).join("bin/python").exists())? {
                        path_prefix.push(Path::new(active).join("bin"));
                        variables.push(("VIRTUAL_ENV".into(), active.to_owned()));
                    } else {
                        warning = Some(format!(
                            "the environment {active}, which was active where the job was \
                             submitted, is not on this node; the node's own programs are used"
                        ));
                    }
                }

                Ok(ExecutionEnvironment {
                    source: Source::Machine { path_prefix, variables },
                    description: format!("the machine's programs ({})", resolved.origin),
                    warning,
                })
            }
            Target::Environment(spec) => {
                let context = BuildContext {
                    gpu: self.gpu.lock().clone(),
                    uses_gpus: request.uses_gpus,
                    cancel: request.cancel.cloned().unwrap_or_default(),
                    history: request.history.cloned().unwrap_or_default(),
                    skips_failing_build: true,
                };

                // A notice, such as that of another Python, may explain a failure.
                let mut notes = String::new();
                let mut report_progress = |update: muster_environments::Progress| {
                    if let Phase::Notice(notice) = &update.phase {
                        notes.push_str(&format!("\nnote: {notice}"));
                    }
                    if !matches!(update.phase, Phase::Done) {
                        progress(format!("environment of {image}: {}", update.phase));
                    }
                };

                let built =
                    self.store.ensure(&spec, &context, &mut report_progress).map_err(|error| {
                        let reason = format!(
                            "the environment of image {image} could not be built: {}{notes}",
                            error.describe(origin)
                        );
                        ImageError { reason, permanent: error.is_permanent(), cause: None }
                    })?;
                if warning.is_none() {
                    warning = built.notices.first().cloned();
                }
                if let Err(error) = self.compile_in_background(&built) {
                    warn!(%error, "cannot start to compile the modules of an environment");
                }

                Ok(ExecutionEnvironment {
                    description: format!("virtualenv {} ({})", built.key, resolved.origin),
                    source: Source::Shared(built),
                    warning,
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use muster_model::{CudaVersion, Resources};

    use super::*;
    use muster_machine as machine;

    /// Returns a machine that has the GPUs `indices` and offers `offered` GPUs.
    fn machine(indices: &[u32], offered: u64, cuda: Option<u32>) -> Machine {
        let gpu = |index: &u32| machine::Gpu {
            index: *index,
            card: *index,
            model: "NVIDIA H200".into(),
            uuid: String::new(),
            memory: 0,
            is_before_turing: false,
        };
        Machine {
            capacity: Resources::new().with("nvidia.com/gpu", offered),
            labels: BTreeMap::new(),
            boot_id: String::new(),
            gpus: indices.iter().map(gpu).collect(),
            driver: None,
            cuda: cuda.map(|major| CudaVersion { major, minor: 0 }),
            needs_gpu_uuids: false,
            amd_gpus: Vec::new(),
        }
    }

    #[test]
    fn environments_are_built_for_the_gpus_that_replicas_may_use() {
        let cuda = |major| Gpu::Cuda { major, is_before_turing: false };
        for (machine, expected) in [
            (machine(&[0, 1], 2, Some(12)), cuda(12)),
            (machine(&[3], 1, Some(13)), cuda(13)),
            // No GPUs, hidden GPUs, declared GPUs only, and a driver without a version.
            (machine(&[], 0, None), Gpu::None),
            (machine(&[0, 1], 0, Some(12)), Gpu::None),
            (machine(&[], 4, None), Gpu::None),
            (machine(&[0], 1, None), Gpu::None),
        ] {
            assert_eq!(gpu_target(&machine), expected, "{machine:?}");
        }
    }
}
