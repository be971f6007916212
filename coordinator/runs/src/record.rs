//! Gathers what made a run from the state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_controllers::model_versions::Model;
use muster_kinds::models::Catalog;
use muster_model::annotations::RESUME;
use muster_model::run_record::{Code, MountedVersion, RunRecord, SoftwareSource, is_own_secret};
use muster_model::run_summary::CONTINUES;
use muster_model::{
    ContainerSpec, EnvSource, ModelLocation, ModelSource, ObjectKey, ObjectMeta, PodSpec,
    Projection, RoleSpec, SourceKind, SourceRef, StorageUri, VolumeSource, without_query,
};
use muster_state::{Job, State};
use serde_json::Value;

use muster_runs::configuration::RESUME_FROM_VARIABLE;

/// Paths below these are no inputs of a program.
const SYSTEM_FOLDERS: [&str; 5] = ["/bin", "/dev", "/proc", "/sys", "/usr"];

/// Returns the record of a job. The caller checks that its code is still stored and may be read.
///
/// # Errors
/// If the job's manifest is unreadable.
pub fn of_job(state: &State, job: &Job) -> serde_json::Result<RunRecord> {
    let manifest: Value = serde_json::from_str(&job.manifest)?;
    let mut inputs = Inputs {
        state,
        job,
        mounts: BTreeMap::new(),
        versions: BTreeMap::new(),
        unrecorded: BTreeSet::new(),
    };
    for role in job.gang.all_roles() {
        for container in containers(&role.pod) {
            inputs.add_variables(container);
            inputs.add_volumes(&role.pod, container);
            inputs.add_paths(container);
        }
    }
    if manifest.annotation(RESUME).or(manifest.annotation(CONTINUES)).is_some() {
        inputs.unrecorded.insert("the checkpoint and the files with which it was resumed".into());
    }
    if code_of(state, job).is_some() && state.left_out(job.id).is_none() {
        inputs.unrecorded.insert("the files that its project ignores, if any".into());
    }
    inputs.unrecorded.extend(doubt_about_code(state, job));
    if let Some(paths) = state.observation(job.id).and_then(|it| some_paths(&it.generated)) {
        inputs.unrecorded.insert(format!("what earlier runs wrote in {paths}"));
    }
    if let Some(runtime) = manifest["spec"]["runtimeRef"]["name"].as_str() {
        inputs.unrecorded.insert(format!("the definition of the runtime {runtime}"));
    }

    let pod = &measured_role(job).pod;
    let main = pod.main_container();
    let has_one_environment = job.gang.main_gang().roles.iter().all(|role| {
        role.pod.options().packages() == pod.options().packages()
            && role.pod.options().environment() == pod.options().environment()
            && containers(&role.pod).all(|container| container.image == main.image)
    });
    let mut record = RunRecord {
        name: job.key.name.with_run(job.run_number()).to_string(),
        manifest,
        code: code_of(state, job).map_or(Code::NotRecorded, |digest| Code::Stored(digest.into())),
        commit: state.tables().provenances.get(&job.id).and_then(|it| it.commit.clone()),
        left_out: state.left_out(job.id).unwrap_or_default(),
        software: state.software(job.id),
        container: main.name.clone(),
        has_one_environment,
        mounts: inputs.mounts,
        versions: inputs.versions,
        unrecorded: inputs.unrecorded.into_iter().collect(),
        observation: state.observation(job.id),
    };
    record.unrecorded.extend(editable_elsewhere(&record));
    Ok(record)
}

/// Names the editable installs of the user's environment whose files are not in the code.
fn editable_elsewhere(record: &RunRecord) -> Option<String> {
    let software = record.software.as_ref().filter(|it| it.source == SoftwareSource::Host)?;
    let python = software.python.as_ref()?;
    let mut names: Vec<&str> = python.editable.keys().map(String::as_str).collect();
    names.retain(|name| !record.root().is_some_and(|root| python.imports_from(name, root)));
    (!names.is_empty()).then(|| format!("the files of the editable installs {}", names.join(", ")))
}

/// Returns the role whose software is recorded.
pub fn measured_role(job: &Job) -> &RoleSpec {
    let gang = job.gang.main_gang();
    &gang.roles[gang.place(gang.measured_rank()).map_or(0, |(role, _)| role.0)]
}

/// Returns the digest of the folder that a job runs in, or else of its recorded sources.
pub fn code_of<'s>(state: &'s State, job: &'s Job) -> Option<&'s str> {
    let recorded = || state.tables().provenances.get(&job.id)?.code_that_ran();
    measured_role(job).pod.options().folder().or_else(recorded)
}

/// Says as a phrase what is unknown if a job may have run other code than its record has.
pub fn doubt_about_code(state: &State, job: &Job) -> Option<String> {
    let record = state.tables().provenances.get(&job.id)?;
    if job.has_private_workspace() || record.code.is_none() {
        return None;
    }
    let name = job.key.name.with_run(job.run_number());
    let (Some(observation), Some(_)) = (state.observation(job.id), &record.observed_code) else {
        return Some(format!("any edits between the submission of {name} and its end"));
    };
    let is_latest = record.last_trained.is_none_or(|last| last <= observation.generation);
    match some_paths(&observation.uncertain) {
        Some(paths) => Some(format!("which version {name} read of {paths}, changed while it ran")),
        None if observation.is_code_final && is_latest => None,
        None => Some(format!("any edits between the start of {name} and its end")),
    }
}

/// Names the first paths for a message. Returns `None` if there are none.
pub fn some_paths(paths: &BTreeSet<String>) -> Option<String> {
    const MAX_SHOWN: usize = 5;
    let shown = Vec::from_iter(paths.iter().take(MAX_SHOWN).map(String::as_str)).join(", ");
    match paths.len() {
        0 => None,
        1..=MAX_SHOWN => Some(shown),
        all => Some(format!("{shown} and {} more", all - MAX_SHOWN)),
    }
}

fn containers(pod: &PodSpec) -> impl Iterator<Item = &ContainerSpec> {
    pod.init_containers.iter().chain(&pod.containers)
}

/// What a job reads besides its code.
struct Inputs<'s> {
    state: &'s State,
    job: &'s Job,
    mounts: BTreeMap<String, Option<String>>,
    versions: BTreeMap<String, MountedVersion>,
    unrecorded: BTreeSet<String>,
}

impl Inputs<'_> {
    fn add_variables(&mut self, container: &ContainerSpec) {
        for variable in &container.env {
            if let EnvSource::Key { source, .. } = &variable.source {
                self.add_object(source);
            }
            // This is a JSON list of paths. A relative one was sent with the code.
            if variable.name == RESUME_FROM_VARIABLE
                && matches!(&variable.source, EnvSource::Value(paths) if paths.contains("\"/"))
            {
                self.unrecorded.insert("the checkpoint from which it started".into());
            }
        }
        for from in &container.env_from {
            self.add_object(&from.source);
        }
    }

    fn add_object(&mut self, SourceRef { kind, name }: &SourceRef) {
        self.unrecorded.insert(if *kind == SourceKind::Secret && is_own_secret(name) {
            let variables = self.keys_of_secret(name).unwrap_or("the variables".into());
            format!("{variables} of --secret (unset in a repetition, unless you give them again)")
        } else {
            format!("the contents of the {kind:?} {name}")
        });
    }

    fn keys_of_secret(&self, name: &str) -> Option<String> {
        let namespace = self.job.key.namespace.to_string();
        let key = ObjectKey { resource: "secrets".into(), namespace, name: name.into() };
        let secret: Value = self.state.tables().objects.get(&key)?.json.parse().ok()?;
        let keys: Vec<&str> = secret["data"].as_object()?.keys().map(String::as_str).collect();
        Some(keys.join(", "))
    }

    fn add_volumes(&mut self, pod: &PodSpec, container: &ContainerSpec) {
        for mount in &container.mounts {
            let Some(volume) = pod.volumes.iter().find(|it| it.name == mount.volume) else {
                continue;
            };
            match &volume.source {
                VolumeSource::EmptyDir { .. } | VolumeSource::Claim { of_job: true, .. } => {}
                VolumeSource::HostPath { path, .. } => {
                    self.unrecorded.insert(format!("the contents of the nodes' path {path}"));
                }
                VolumeSource::Claim { name, .. } => {
                    self.unrecorded.insert(format!("the contents of the claim {name}"));
                }
                VolumeSource::Projected { sources, .. } => {
                    for projection in sources {
                        if let Projection::Object { source, .. } = projection {
                            self.add_object(source);
                        }
                    }
                }
                VolumeSource::Model(source) => {
                    let is_initializer = container.name.ends_with("-initializer");
                    let target = if is_initializer { &container.name } else { &mount.path };
                    let address = self.exact_address(source);
                    self.mounts.insert(target.clone(), address);
                    let version = self.mounted_version(source);
                    self.versions.extend(version.map(|version| (target.clone(), version)));
                }
            }
        }
    }

    fn mounted_version(&self, source: &ModelSource) -> Option<MountedVersion> {
        let (catalog, name, number, digest) =
            match (StorageUri::parse(&source.uri), &source.location) {
                (
                    Ok(StorageUri::Version { model, version, .. }),
                    ModelLocation::Version { folder, .. },
                ) => (Catalog::Models, model, version, folder),
                (
                    Ok(StorageUri::Data { name, version, .. }),
                    ModelLocation::DataSet { digest, .. },
                ) => (Catalog::DataSets, name, version, digest),
                _ => return None,
            };
        let now = Model::read_in(catalog, self.state, self.job.key.namespace.as_str(), name);
        let is_number_reused = number.parse::<u32>().is_ok()
            && now.is_ok_and(|now| now.spec.find(number).is_some_and(|it| it.digest != *digest));
        Some(MountedVersion { digest: digest.clone(), is_number_reused })
    }

    /// Returns an address that names the same files now, as far as there is one.
    fn exact_address(&mut self, source: &ModelSource) -> Option<String> {
        let uri = &source.uri;
        let gang = self.state.gang(self.job.id);
        let pin = source.pin_key().and_then(|key| gang?.downloads.pins.get(&key));
        let has_commit = pin.is_some_and(|pin| pin.version.is_some());
        match (StorageUri::parse(uri), &source.location) {
            (Ok(StorageUri::HuggingFace { .. }), _) if has_commit => {
                return Some(source.exact_address(pin));
            }
            (Ok(StorageUri::Version { .. } | StorageUri::Data { .. }), _) => {}
            (Ok(StorageUri::JobFile { job: name, .. }), ModelLocation::JobFolder { job, .. }) => {
                let job = self.state.job(self.state.job_by_uid(job)?)?;
                let run = job.key.name.with_run(job.run_number());
                return Some(uri.replacen(&format!("://{name}"), &format!("://{run}"), 1));
            }
            _ => drop(self.unrecorded.insert(format!("the contents of {}", without_query(uri)))),
        }
        Some(uri.clone())
    }

    /// Adds the paths outside the project and the volumes that arguments or variables name.
    fn add_paths(&mut self, container: &ContainerSpec) {
        let values = container.env.iter().filter_map(|variable| match &variable.source {
            EnvSource::Value(value) if !muster_model::may_be_secret(&variable.name, value) => {
                Some(value)
            }
            _ => None,
        });
        let texts = container.command.iter().skip(1).chain(&container.args).chain(values);
        let mut known: Vec<&str> = container.mounts.iter().map(|mount| &*mount.path).collect();
        known.extend(SYSTEM_FOLDERS);
        known.extend(self.job.submit_dir.as_deref());
        // The record covers the repository.
        let directory = self.state.left_out(self.job.id).unwrap_or_default().directory;
        let depth = Path::new(&directory).iter().count();

        for word in texts.flat_map(|text| text.split([' ', '\n', '=', ',', ';', '"', '\''])) {
            let is_absolute =
                word.strip_prefix('/').is_some_and(|it| it.starts_with(char::is_alphabetic));
            let is_known = known.iter().any(|folder| Path::new(word).starts_with(folder));
            let steps_up = word.split('/').take_while(|part| *part == "..").count();
            if word.starts_with("../") && steps_up > depth
                || is_absolute && (!is_known || word.contains("/../"))
            {
                self.unrecorded.insert(format!("the contents of {word}, if the program reads it"));
            }
        }
    }
}
