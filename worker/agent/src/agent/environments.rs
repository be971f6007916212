//! Images as the environments of this machine.

use std::path::{Path, PathBuf};

use muster_environments::{
    BuildContext, EnvironmentStore, Error as BuildError, Gpu, ImageMap, MapError, Phase, Target,
    Version, Wishes,
};
use muster_model::LaunchSpec;
use muster_model::annotations::PodOptions;
use thiserror::Error;
use tracing::warn;

use super::caches::NodeCaches;
use super::containers::{Containers, Wish};
use super::sent_folders::SentFolders;
use crate::machine::Machine;
use crate::runtime::{ExecutionEnvironment, ImageError, ImageRequest, Images, Source};

/// Where environments lie and how images map to them.
#[derive(Debug, Clone)]
pub struct EnvironmentOptions {
    /// The folder of the environments.
    pub root: PathBuf,
    /// The user's image map, if there is one.
    pub map: Option<PathBuf>,
}

/// Why images cannot be mapped.
#[derive(Debug, Error)]
pub enum Error {
    /// The map cannot be used.
    #[error(transparent)]
    Map(#[from] MapError),
    /// The folder cannot be used.
    #[error(transparent)]
    Store(#[from] BuildError),
}

/// What environments are built for on a machine: its GPUs, if any of those that the driver knows may be given to
/// replicas. Where the capacity hides them all, or where there is only the promise of some, nothing could use them.
#[must_use]
pub fn gpu_of(machine: &Machine) -> Gpu {
    let offered = machine.gpu_indices();
    if !machine.gpus.iter().any(|gpu| offered.contains(&gpu.index)) {
        return Gpu::None;
    }
    match machine.driver.as_deref().and_then(driver_version) {
        Some(driver) => {
            let is_before_turing = machine.gpus.iter().any(|gpu| gpu.is_before_turing);
            Gpu::Cuda { driver, is_before_turing }
        }
        None => {
            warn!(driver = ?machine.driver, "the NVIDIA driver's version is no version: environments are built without CUDA");
            Gpu::None
        }
    }
}

/// The number that a driver's version begins with: `550.54.15`, also of `550.54.15-grid`.
fn driver_version(text: &str) -> Option<Version> {
    let number = |c: char| c.is_ascii_digit() || c == '.';
    let text = text.trim();
    let end = text.find(|c| !number(c)).unwrap_or(text.len());
    Version::parse(text[..end].trim_end_matches('.'))
}

/// Maps images to environments and builds what is missing.
#[derive(Debug)]
pub struct MappedImages {
    map: ImageMap,
    store: EnvironmentStore,
    gpu: Gpu,
    containers: Containers,
    folders: Option<SentFolders>,
    caches: Option<NodeCaches>,
}

impl MappedImages {
    /// Opens the store and reads the map. `gpu` is what the machine has.
    ///
    /// # Errors
    /// When the map has mistakes or the folder cannot be used.
    pub fn open(options: &EnvironmentOptions, gpu: Gpu) -> Result<Self, Error> {
        let map = match &options.map {
            Some(path) => ImageMap::load(path)?,
            None => ImageMap::builtin(),
        };
        let store = EnvironmentStore::open(&options.root)?;
        Ok(Self { map, store, gpu, containers: Containers::none(), folders: None, caches: None })
    }

    /// Lets jobs run in folders that were sent, and keeps the caches within the node's budget.
    #[must_use]
    pub(super) fn on_node(self, folders: SentFolders, caches: NodeCaches) -> Self {
        Self { folders: Some(folders), caches: Some(caches), ..self }
    }

    /// Lets a container engine run images.
    #[must_use]
    pub fn with(self, containers: Containers) -> Self {
        Self { containers, ..self }
    }
}

impl Images for MappedImages {
    fn folder(
        &self,
        spec: &LaunchSpec,
        folder: &str,
        before: Option<&str>,
        to: &Path,
    ) -> Result<(), ImageError> {
        match &self.folders {
            Some(folders) => folders.materialize(spec, folder, before, to).map_err(|error| {
                ImageError { why: error.to_string(), permanent: error.is_permanent() }
            }),
            None => Err(ImageError { why: "this agent has no cluster".into(), permanent: true }),
        }
    }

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
        if may_have_grown && let Some(caches) = &self.caches {
            caches.enforce_budget(&[]);
        }
        Ok(environment)
    }
}

impl MappedImages {
    fn resolve(
        &self,
        request: &ImageRequest<'_>,
        progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        let ImageRequest { image, annotations, directory, .. } = *request;
        let origin = PodOptions::new(annotations).origin();
        let permanent = |why: String| ImageError { why, permanent: true };
        let wishes = Wishes::from_annotations(annotations, directory.map(Path::new))
            .map_err(|error| permanent(error.describe(origin)))?;
        let resolved =
            self.map.resolve(image, &wishes).map_err(|error| permanent(error.describe(origin)))?;
        let mut warning = resolved.warning;
        let wish = self.containers.wants(request, warning.is_some())?;
        if wish != Wish::Environment {
            let is_mapped = warning.is_none();
            let text = match self.containers.fetch(request, wish == Wish::Image, progress) {
                Ok(Some(found)) => return Ok(found),
                Ok(None) => "its registry cannot be reached from this node".to_owned(),
                // Its environment may do, though a script seems to be missing.
                Err(error) if is_mapped && request.has_command && request.has_script => error.why,
                Err(error) => return Err(error),
            };
            let instead = "the environment that stands for the image is used".to_owned();
            warning = Some(format!("{text}; {}", warning.unwrap_or(instead)));
        }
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
                    if Path::new(active).join("bin/python").exists() {
                        path_prefix.push(Path::new(active).join("bin"));
                        variables.push(("VIRTUAL_ENV".into(), active.to_owned()));
                    } else {
                        warning = Some(format!(
                            "the environment {active}, which was active where the job was submitted, is not on this node; the \
                             node's own programs are used"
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
                    gpu: self.gpu.clone(),
                    cancel: request.cancel.cloned().unwrap_or_default(),
                };
                let mut tell = |news: muster_environments::Progress| {
                    if !matches!(news.phase, Phase::Done) {
                        progress(format!("environment of {image}: {}", news.phase));
                    }
                };
                let built = self.store.ensure(&spec, &context, &mut tell).map_err(|error| {
                    let why = format!(
                        "the environment of image {image} could not be built: {}",
                        error.describe(origin)
                    );
                    ImageError { why, permanent: error.is_permanent() }
                })?;
                if warning.is_none() {
                    warning = built.notices.first().cloned();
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

    use muster_model::Resources;

    use super::*;
    use crate::machine;

    /// A machine with these GPUs, so many of which it offers.
    fn machine(indices: &[u32], offered: u64, driver: Option<&str>) -> Machine {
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
            driver: driver.map(str::to_owned),
        }
    }

    #[test]
    fn environments_are_built_for_the_gpus_that_replicas_may_use() {
        let cuda = |text| Gpu::Cuda {
            driver: Version::parse(text).expect("a version"),
            is_before_turing: false,
        };
        for (machine, expected) in [
            (machine(&[0, 1], 2, Some("550.54.15")), cuda("550.54.15")),
            (machine(&[0, 1], 1, Some("580.65.06\n")), cuda("580.65.6")),
            (machine(&[3], 1, Some("535.183.01-grid")), cuda("535.183.1")),
            // None, hidden, promised only, and a driver that says nothing of use.
            (machine(&[], 0, None), Gpu::None),
            (machine(&[0, 1], 0, Some("550.54.15")), Gpu::None),
            (machine(&[], 4, None), Gpu::None),
            (machine(&[0], 1, None), Gpu::None),
            (machine(&[0], 1, Some("N/A")), Gpu::None),
        ] {
            assert_eq!(gpu_of(&machine), expected, "{machine:?}");
        }
    }
}
