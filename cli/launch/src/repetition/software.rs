//! Chooses how a repetition gets the packages of its run.

use std::path::{Path, PathBuf};

use muster_environments::Requirement;
use muster_model::annotations::{ENVIRONMENT, JobOptions, PACKAGES, RUNTIME, VIRTUAL_ENVIRONMENT};
use muster_model::run_record::{PackageOrigin, Python, RunRecord, Software, SoftwareSource};
use muster_model::{ObjectMeta, matches_any_pattern};
use serde::Deserialize;
use serde_json::Value;

use super::{edit_list, templates};
use crate::options::Program;
use crate::program::is_python;

/// Installers, most of which no index has.
const TOOLS: &str = "pip distribute pkg-resources conda conda-* anaconda* mamba libmambapy \
    menuinst pycosat mkl-* gmpy2";
/// The node chooses a build of torch for its driver, and that build requires its own.
const GPU_LIBRARIES: &str = "triton pytorch-triton* nvidia-* cuda-*";

#[derive(Deserialize)]
struct Template {
    spec: Pod,
}

#[derive(Deserialize)]
struct Pod {
    containers: Vec<Container>,
}

#[derive(Deserialize)]
struct Container {
    #[serde(default)]
    command: Vec<String>,
}

/// Returns the user's virtual environment, if the run had one. An environment that was only active
/// does not count if the command names another Python, whose packages are then the recorded ones.
pub fn own_environment(record: &RunRecord) -> Option<PathBuf> {
    let own = PathBuf::from(annotation(record, VIRTUAL_ENVIRONMENT)?);
    let directory = Path::new(JobOptions::of(&record.manifest).submit_dir.unwrap_or_default());
    let names_other_python = templates(&record.manifest).into_iter().any(|template| {
        let Ok(Template { spec }) = Template::deserialize(template) else { return false };
        let Some(Container { command }) = spec.containers.first() else { return false };
        let is_outside =
            |path: &String| path.contains('/') && !directory.join(path).starts_with(&own);
        is_python(command) && command.first().is_some_and(is_outside)
    });
    (!names_other_python).then_some(own)
}

fn annotation(record: &RunRecord, key: &str) -> Option<String> {
    let mut templates = templates(&record.manifest).into_iter();
    templates.find_map(|template| template.annotation(key)).map(str::to_owned)
}

/// What changes in the environment of the run's manifest.
#[derive(Debug, Default)]
pub(super) struct Installation {
    pub(super) description: String,
    packages: Option<String>,
    /// The folders of the code that replace the editable installs of the user's own environment.
    pub(super) import_path: Option<String>,
    /// The image that replaces the user's own environment.
    image: Option<String>,
    own: Option<PathBuf>,
    directory: PathBuf,
}

impl Installation {
    pub(super) fn choose(
        record: &RunRecord,
        flags: &Program,
        has_own_environment: bool,
        unrecorded: &mut Vec<String>,
        problems: &mut Vec<String>,
    ) -> Self {
        let mut installation = Self {
            description: "that of the run's manifest, as it is now".into(),
            own: own_environment(record),
            directory: JobOptions::of(&record.manifest).submit_dir.unwrap_or_default().into(),
            ..Self::default()
        };
        let is_host = record.software.as_ref().is_some_and(|it| it.source == SoftwareSource::Host);
        if flags.no_install && !is_host {
            problems.push(format!("--no-install: {} did not use the nodes' programs", record.name));
        }

        match &record.software {
            None => unrecorded.push("its packages".into()),
            Some(Software { source: SoftwareSource::Image, .. }) => {
                unrecorded.push("the contents of its image, unless a digest names it".into());
            }
            Some(_) if is_host && (installation.own.is_none() || flags.no_install) => {
                unrecorded.push("the nodes' own programs".into());
            }
            Some(Software { python: None, .. }) => unrecorded.push("its packages".into()),
            Some(_) if !record.has_one_environment => {
                unrecorded.push("the packages of containers with different images".into());
            }
            Some(Software { python: Some(python), .. }) => {
                unrecorded.extend(unpinned(python, is_host));
                if has_own_environment && flags.packages.is_empty() {
                    installation.description = "that of the run, which has not changed".into();
                } else {
                    installation.pin(record, python, flags, problems);
                    installation.import_path = import_path(record, python);
                    let minor: Vec<&str> = python.version.split('.').take(2).collect();
                    installation.image = is_host.then(|| format!("python:{}", minor.join(".")));
                }
            }
        }
        if installation.packages.is_none() && !flags.packages.is_empty() {
            problems.push(format!("--packages: Muster did not install those of {}", record.name));
        }
        installation
    }

    fn pin(
        &mut self,
        record: &RunRecord,
        python: &Python,
        flags: &Program,
        problems: &mut Vec<String>,
    ) {
        let given = Requirement::parse_list(&flags.packages.join(", "), None);
        let given = given.unwrap_or_else(|errors| {
            problems.extend(errors.iter().map(|error| format!("--packages: {error}")));
            Vec::new()
        });
        let requested = annotation(record, PACKAGES).unwrap_or_default();
        let is_left_to_node = |name: &str| {
            let is_of_torch = python.packages.contains_key("torch")
                && matches_any_pattern(GPU_LIBRARIES, name)
                && name != "nvidia-ml-py";
            is_of_torch && !requested.contains(name) || matches_any_pattern(TOOLS, name)
        };

        let mut pins = Vec::new();
        for (name, version) in &python.packages {
            let is_given = given.iter().any(|requirement| requirement.name() == name);
            if !is_given && !is_left_to_node(name) && !python.origins.contains_key(name) {
                pins.push(format!("{name}=={}", version.split('+').next().unwrap_or(version)));
            }
        }
        self.description = format!(
            "Python {} with the recorded versions of its packages ({})",
            python.version,
            pins.len()
        );
        pins.extend(flags.packages.iter().cloned());
        self.packages = Some(pins.join(", "));
    }

    pub(super) fn apply(&self, template: &mut Value) {
        if let Some(packages) = self.packages.as_deref().filter(|list| !list.is_empty()) {
            template.set_annotation(PACKAGES, packages);
        }
        if self.image.is_some() {
            template.remove_annotation(ENVIRONMENT);
            template.remove_annotation(VIRTUAL_ENVIRONMENT);
            template.set_annotation(RUNTIME, "process");
        }
        let Some(pod) = template.get_mut("spec") else { return };
        for field in ["initContainers", "containers"] {
            edit_list(pod, field, |containers| {
                for container in containers {
                    self.apply_to_container(container);
                }
            });
        }
    }

    fn apply_to_container(&self, container: &mut Value) {
        if let Some(image) = &self.image {
            container["image"] = image.as_str().into();
        }
        // The environment is first in `PATH`, wherever it is now.
        if let Some(Value::String(program)) = container.pointer_mut("/command/0")
            && let Some(own) = &self.own
            && let Ok(name) = self.directory.join(&*program).strip_prefix(own.join("bin"))
        {
            *program = Path::to_string_lossy(name).into_owned();
        }
    }
}

fn import_path(record: &RunRecord, python: &Python) -> Option<String> {
    let root = record.root()?;
    let inside = python.editable.values().flatten().flat_map(|it| Path::new(it).strip_prefix(root));
    let folders = inside.map(|path| record.left_out.seen_from_directory(path));
    let folders: Vec<String> = folders.map(|path| path.display().to_string()).collect();
    (!folders.is_empty()).then(|| folders.join(":"))
}

/// The record itself names the editable installs of a host that its code lacks.
fn unpinned(python: &Python, is_host: bool) -> impl Iterator<Item = String> {
    let groups = [
        (PackageOrigin::Direct, "the files of packages that are from no index"),
        (PackageOrigin::Job, "packages that the job installs, unless its folder has them"),
    ];
    groups.into_iter().filter_map(move |(origin, text)| {
        let packages = python.origins.iter().filter(|(_, it)| **it == origin);
        let packages =
            packages.filter(|(name, _)| !is_host || !python.editable.contains_key(*name));
        let names: Vec<&str> = packages.map(|(name, _)| name.as_str()).collect();
        (!names.is_empty()).then(|| format!("{text}: {}", names.join(", ")))
    })
}
