//! Finds the output of a job or run that becomes a version of a model, and reads what made it.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::models::{Maker, VersionMetric, VersionOrigin};
use muster_model::annotations::EnvironmentChoice;
use muster_model::curves::{Axis, Source};
use muster_model::observation::OtherRuns;
use muster_model::run_record::SoftwareSource;
use muster_model::secrets::{asterisks, value_without_secrets, without_secrets};
use muster_model::{
    COMMIT_VARIABLE, CheckpointId, DIRTY_VARIABLE, EnvSource, GangSpec, Generation, JobId,
    ModelLocation, Namespace, Shards, StorageUri, TrainingStep, Uid, VolumeSource,
};
use muster_pipelines::{Artifact, TaskArtifacts, TaskProgress};
use muster_state::{GangInputs, Job, Span, State};

use super::{ModelError, Scope, outputs};

/// The limit for the inputs of a version, and for its metrics.
const MAX_ENTRIES: usize = 32;
const MAX_INPUT_CHARS: usize = 500;
/// The pin that the callbacks for training frameworks put on the best model.
const BEST_PIN: &str = "best";
/// The volumes of a TrainJob's initializers, and their names among the inputs.
const INITIALIZERS: [(&str, &str); 2] =
    [("muster-dataset", "data"), ("muster-model", "base-model")];

/// Something that a job or run has written.
#[derive(Debug, Clone)]
pub struct ModelOutput {
    pub origin: VersionOrigin,
    pub files: OutputFiles,
    /// For a job's files, its best checkpoint. If they have its weights, its origin is theirs.
    pub best: Option<Box<ModelOutput>>,
}

impl ModelOutput {
    /// Replaces the metrics, within their limit.
    pub fn set_metrics(&mut self, metrics: BTreeMap<String, VersionMetric>) {
        self.origin.metrics = metrics.into_iter().take(MAX_ENTRIES).collect();
    }

    /// Corrects the origin of a run's files, of which `writers` have written some or all. Each
    /// comes with the first of its paths.
    pub fn credit(
        &mut self,
        state: &State,
        namespace: &Namespace,
        writers: Vec<(Maker, Vec<String>)>,
        has_own_files: bool,
    ) {
        if writers.is_empty() && has_own_files {
            return;
        }
        let source = std::mem::take(&mut self.origin.source);
        if !has_own_files {
            self.origin = VersionOrigin::default();
            self.best = None;
        }
        if let ([(writer, _)], false) = (&writers[..], has_own_files) {
            let job = state.job_by_uid(&Uid(writer.uid.clone())).and_then(|id| state.job(id));
            // What a job of another namespace has run is not for this one to see.
            if let Some(job) = job.filter(|job| job.key.namespace == *namespace) {
                self.origin = origin_of_files(state, job);
            }
            self.origin.job.get_or_insert_with(|| writer.clone());
        } else if !writers.is_empty() {
            let names =
                writers.iter().map(|(run, paths)| format!("{} ({})", run.name, paths.join(", ")));
            let names = Vec::from_iter(names);
            self.origin.inputs.insert("files-of-other-runs".into(), names.join(" "));
        }
        complete(&mut self.origin, &source);
    }
}

/// Where the files of a [`ModelOutput`] are.
#[derive(Debug, Clone)]
pub enum OutputFiles {
    /// A file or folder that rank 0 of a job sees.
    JobFile {
        job: JobId,
        /// The path in the address.
        path: String,
        location: ModelLocation,
        other_runs: OtherRuns,
        /// The path that the job's node looks up in its list of the run's outputs, if any.
        listed_path: Option<String>,
    },
    /// `path` in a checkpoint. Each of the job's nodes may have only some shards, in any of the
    /// `folders`.
    Checkpoint {
        job: JobId,
        folders: Vec<ModelLocation>,
        shards: Shards,
        path: String,
    },
    Artifact {
        task: Box<TaskProgress>,
        uri: String,
    },
}

/// Finds what an address names now.
///
/// # Errors
/// If it is not that of a checkpoint, a job's file or an artifact, or that does not exist.
pub fn find_output(
    state: &State,
    namespace: &Namespace,
    uri: &str,
) -> Result<ModelOutput, ModelError> {
    let scope = Scope { state, namespace };
    let parsed = StorageUri::outside_folder(uri).map_or_else(|| StorageUri::parse(uri), Ok)?;
    let mut output = match parsed {
        StorageUri::Checkpoint { job, pin, path } => checkpoint(scope, job, pin, path)?,
        StorageUri::JobFile { job, path } => job_file(scope, job, path)?,
        StorageUri::Artifact { run, task, output } => artifact(scope, run, task, output)?,
        _ => return Err(ModelError::NotAnOutput),
    };

    complete(&mut output.origin, uri);
    if let Some(best) = &mut output.best {
        complete(&mut best.origin, uri);
    }
    Ok(output)
}

/// Adds the address to an origin, and applies the limits.
fn complete(origin: &mut VersionOrigin, uri: &str) {
    uri.clone_into(&mut origin.source);
    let inputs = std::mem::take(&mut origin.inputs).into_iter().take(MAX_ENTRIES);
    origin.inputs = inputs.map(|(name, value)| (name, shortened(value))).collect();
    origin.metrics = std::mem::take(&mut origin.metrics).into_iter().take(MAX_ENTRIES).collect();
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(MAX_INPUT_CHARS) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

fn checkpoint(
    scope: Scope<'_>,
    name: &str,
    pin: Option<&str>,
    path: &str,
) -> Result<ModelOutput, ModelError> {
    let job = outputs::find_job(scope, name)?;
    let (training, found) = outputs::find_checkpoint(scope, job, pin)?;

    // A rank that ends right after the commit leaves its folder under the staging name. One that
    // runs may rename it between two reads, so the final name is also tried last.
    let mut folders = Vec::new();
    for name in [found.id.to_string(), format!(".staging-{}", found.id), found.id.to_string()] {
        let folder = outputs::join(&training.settings.folder, &name);
        folders.push(outputs::locate(scope, job, &folder)?.location);
    }
    let files = OutputFiles::Checkpoint {
        job: job.id,
        folders,
        shards: found.shards,
        path: path.to_owned(),
    };
    let timeline = scope.state.tables().timelines.get(&job.id);
    let last = timeline.and_then(|timeline| last_unrepeated_step(&timeline.spans, found.id));
    let origin = VersionOrigin {
        checkpoint: Some(found.id.to_string()),
        metrics: last.map(|last| reported_until(scope.state, job, Some(last))).unwrap_or_default(),
        ..trained_by(scope.state, job, Some(found.id.generation))
    };
    Ok(ModelOutput { origin, files, best: None })
}

/// Returns the last step up to a checkpoint whose values no later generation has replaced, as one
/// does that resumes from an earlier checkpoint.
fn last_unrepeated_step(spans: &[Span], checkpoint: CheckpointId) -> Option<TrainingStep> {
    let mut last = checkpoint.step;
    for span in spans {
        if span.fence.generation > checkpoint.generation && span.first_step.is_some() {
            last = last.min(span.resumed?);
        }
    }
    Some(last)
}

fn job_file(scope: Scope<'_>, name: &str, path: &str) -> Result<ModelOutput, ModelError> {
    let job = outputs::find_job(scope, name)?;
    let run = outputs::run_path(scope.state, job, name, path)?;
    let location = outputs::job_file(scope, job, path, run.as_ref())?.location;
    let has_stopped = !scope.state.has_live_replicas(job.id);
    // Only the job's nodes can tell what it has written outside its folder.
    let outside = StorageUri::leaves_folder(path).then(|| outputs::in_working_directory(job, path));
    if outside.is_some() && !has_stopped {
        return Err(ModelError::OutsideActiveJob(name.to_owned()));
    }
    let listed_path = if has_stopped { run.map(|run| run.path).or(outside) } else { None };
    let other_runs = OtherRuns::for_name(name);
    let files = OutputFiles::JobFile {
        job: job.id,
        path: path.to_owned(),
        location,
        other_runs,
        listed_path,
    };
    let best = checkpoint(scope, name, Some(BEST_PIN), "").ok().map(Box::new);
    Ok(ModelOutput { origin: origin_of_files(scope.state, job), files, best })
}

/// Returns the origin of the files that a job has written at an unknown step.
fn origin_of_files(state: &State, job: &Job) -> VersionOrigin {
    let mut metrics = reported_until(state, job, None);
    let collected = state.tables().metrics.get(&state.metrics_owner(job));
    for metric in collected.into_iter().flatten() {
        if let Some(value) = metric.latest.as_number() {
            metrics.insert(metric.name.clone(), VersionMetric { value, step: None });
        }
    }
    let generation = state.tables().provenances.get(&job.id).and_then(|it| it.last_trained);
    VersionOrigin { metrics, ..trained_by(state, job, generation) }
}

fn artifact(
    scope: Scope<'_>,
    name: &str,
    task: &str,
    output: &str,
) -> Result<ModelOutput, ModelError> {
    let (run, index, artifact) = outputs::find_artifact(scope, name, task, output)?;
    let task = &run.progress.tasks[index];
    let job = task.step.as_ref().and_then(|step| scope.state.job_by_uid(&Uid(step.0.clone())));
    let job = job.and_then(|id| scope.state.job(id));
    let object = scope.state.tables().objects.get(&scope.key(muster_kinds::pipelines::RUNS, name));

    let mut inputs = task_inputs(task);
    let read = job.and_then(|job| scope.state.current_inputs(job.id));
    inputs.extend(read.iter().flat_map(addresses_read));
    let code = job.and_then(|job| job.gang.main_gang().roles[0].pod.options().folder());
    inputs.extend(code.map(|digest| ("code".into(), digest.to_owned())));
    let origin = VersionOrigin {
        run: object.map(|run| Maker { name: name.to_owned(), uid: run.uid.to_string() }),
        inputs,
        metrics: artifact_metrics(&run.progress.tasks, task, &artifact),
        ..job.map(|job| made_by(job, &job.gang)).unwrap_or_default()
    };
    let files = OutputFiles::Artifact { task: Box::new(task.clone()), uri: artifact.uri };
    Ok(ModelOutput { origin, files, best: None })
}

/// Returns the origin of what a job has written in a generation, or else until now. A job may
/// have been resumed with other inputs, both before and after that.
fn trained_by(state: &State, job: &Job, generation: Option<Generation>) -> VersionOrigin {
    let mut history = state.inputs_until(job.id, generation);
    let is_complete = history.iter().all(Option::is_some);
    let mut origin = match history.pop().flatten() {
        Some(own) => VersionOrigin { inputs: job_inputs(&own), ..made_by(job, &own.spec) },
        None => VersionOrigin { job: Some(maker(job)), ..VersionOrigin::default() },
    };

    // A manifest has to name an image, also if its node runs other programs.
    if let Some(software) = state.software(job.id) {
        let image = origin.inputs.remove("image");
        origin.inputs.extend(match software.source {
            SoftwareSource::Image => image.map(|image| ("image".into(), image)),
            SoftwareSource::Host => Some(("environment".into(), "the node's own".into())),
            SoftwareSource::Built => Some(("environment".into(), "built by Muster".into())),
        });
        origin.inputs.extend(software.python.map(|python| ("python".into(), python.version)));
    }

    if let Some(observation) = state.observation(job.id).filter(|it| !it.uncertain.is_empty()) {
        let paths = Vec::from_iter(observation.uncertain).join(" ");
        origin.inputs.insert("uncertain-code".into(), paths);
    }

    let mut earlier: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (name, address) in history.iter().flatten().flat_map(volumes_read) {
        if origin.inputs.get(&name) != Some(&address) {
            earlier.entry(name).or_default().insert(address);
        }
    }

    if !is_complete {
        origin
            .inputs
            .insert("not-recorded".into(), "inputs from before the job was changed".into());
    }
    // The plain name passes to the next run.
    if state.can_keep_run(job) {
        origin.inputs.insert("run".into(), job.key.name.with_run(job.run_number()).to_string());
    }

    let room = MAX_ENTRIES.saturating_sub(origin.inputs.len());
    for (name, addresses) in earlier.into_iter().take(room) {
        origin.inputs.insert(format!("{name}:earlier"), Vec::from_iter(addresses).join(" "));
    }
    origin
}

fn maker(job: &Job) -> Maker {
    Maker { name: job.key.name.to_string(), uid: job.uid.to_string() }
}

/// Returns an origin with a job and its commit.
fn made_by(job: &Job, spec: &GangSpec) -> VersionOrigin {
    let variables = &spec.main_gang().roles[0].pod.main_container().env;
    let value_of = |name: &str| match &variables.iter().rfind(|it| it.name == name)?.source {
        EnvSource::Value(value) => Some(value.clone()),
        _ => None,
    };
    VersionOrigin {
        job: Some(maker(job)),
        commit: value_of(COMMIT_VARIABLE).map(shortened),
        dirty: value_of(DIRTY_VARIABLE).and_then(|value| value.parse().ok()),
        ..VersionOrigin::default()
    }
}

/// Returns the addresses that a job has mounted or downloaded, and the digests of the downloads.
fn addresses_read(read: &GangInputs) -> BTreeMap<String, String> {
    let mut inputs = BTreeMap::new();
    for pod in read.spec.all_roles().map(|role| &role.pod) {
        let containers = pod.init_containers.iter().chain(&pod.containers);
        for mount in containers.flat_map(|container| &container.mounts) {
            let volume = pod.volumes.iter().find(|volume| volume.name == mount.volume);
            let Some(VolumeSource::Model(model)) = volume.map(|it| &it.source) else { continue };
            let name = match INITIALIZERS.iter().find(|(volume, _)| *volume == mount.volume) {
                Some((_, name)) => (*name).to_owned(),
                None => format!("volume:{}", mount.path),
            };
            let pin = model.pin_key().and_then(|key| read.pins.get(&key));
            inputs.extend(pin.map(|pin| (format!("{name}:digest"), pin.digest.clone())));
            inputs.insert(name, model.exact_address(pin));
        }
    }
    inputs
}

fn job_inputs(read: &GangInputs) -> BTreeMap<String, String> {
    let pod = &read.spec.main_gang().roles[0].pod;
    let container = pod.main_container();
    let mut inputs = volumes_read(read);
    inputs.insert("command".into(), command_line(container.command.iter().chain(&container.args)));
    if pod.options().environment() != Some(EnvironmentChoice::Host) {
        inputs.insert("image".into(), container.image.clone());
    }
    inputs.extend(pod.options().folder().map(|folder| ("code".into(), folder.to_owned())));
    inputs.extend(pod.options().packages().map(|list| ("packages".into(), list.to_owned())));
    inputs.retain(|_, value| !value.is_empty());
    inputs
}

/// Returns a job's claims and host paths together with [`addresses_read`].
fn volumes_read(read: &GangInputs) -> BTreeMap<String, String> {
    let pod = &read.spec.main_gang().roles[0].pod;
    let mut inputs = addresses_read(read);
    for mount in &pod.main_container().mounts {
        let volume = pod.volumes.iter().find(|volume| volume.name == mount.volume);
        let source = match volume.map(|volume| &volume.source) {
            Some(VolumeSource::Claim { name, .. }) => format!("pvc://{name}"),
            Some(VolumeSource::HostPath { path, .. }) => format!("file://{path}"),
            _ => continue,
        };
        inputs.insert(format!("volume:{}", mount.path), outputs::join(&source, &mount.sub_path));
    }
    inputs
}

/// Joins the words of a command, with `***` for the values of options such as `--token`.
fn command_line<'a>(arguments: impl Iterator<Item = &'a String>) -> String {
    let arguments = without_secrets(arguments, asterisks);
    let shown: Vec<&str> = arguments.iter().flat_map(|it| it.split_whitespace()).collect();
    shown.join(" ")
}

/// Returns the last value of each of a job's curves that is not after the step of a checkpoint.
fn reported_until(
    state: &State,
    job: &Job,
    last: Option<TrainingStep>,
) -> BTreeMap<String, VersionMetric> {
    let mut metrics = BTreeMap::new();
    let curves = state.curves(job.id).unwrap_or_default();
    for (name, curve) in curves.iter() {
        // Other sources may count batches where checkpoints count epochs.
        if last.is_some() && curve.source != Source::Step {
            continue;
        }

        let mut points = curve.points.iter().filter(|point| point.value().is_finite());
        let metric = match curve.axis {
            Axis::Step => {
                let point = points.rfind(|point| last.is_none_or(|last| point.step <= last.0));
                point.map(|point| VersionMetric { value: point.value(), step: Some(point.step) })
            }
            // Its steps start again in each epoch, so only its end can be placed.
            Axis::Report if last.is_none() && curve.source != Source::Output => {
                points.next_back().map(|point| VersionMetric { value: point.value(), step: None })
            }
            Axis::Report | Axis::Epoch => None,
        };
        metrics.extend(metric.map(|metric| (name.to_owned(), metric)));
    }
    metrics
}

fn task_inputs(task: &TaskProgress) -> BTreeMap<String, String> {
    let mut inputs = BTreeMap::new();
    for (name, value) in task.inputs["parameters"].as_object().into_iter().flatten() {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        inputs.insert(format!("parameter:{name}"), value_without_secrets(name, &text, asterisks));
    }
    for (name, artifacts) in TaskArtifacts::from(task).inputs {
        let uris: Vec<String> = artifacts.into_iter().map(|artifact| artifact.uri).collect();
        inputs.insert(format!("artifact:{name}"), uris.join(" "));
    }
    inputs
}

/// Returns the numbers on the outputs of the task that wrote an artifact, and as `TASK/NAME` on
/// those of the steps that read it, such as an evaluation.
fn artifact_metrics(
    tasks: &[TaskProgress],
    producer: &TaskProgress,
    artifact: &Artifact,
) -> BTreeMap<String, VersionMetric> {
    let mut metrics = BTreeMap::new();
    for task in tasks {
        let TaskArtifacts { path, inputs, outputs } = TaskArtifacts::from(task);
        let prefix = if path == producer.path {
            String::new()
        } else if task.step.is_some() && inputs.values().flatten().any(|it| it.id == artifact.id) {
            format!("{}/", path.trim_start_matches('/'))
        } else {
            continue;
        };

        for (output, artifacts) in &outputs {
            for (name, value) in artifacts.iter().flat_map(|it| &it.metadata) {
                let Some(value) = value.as_f64() else { continue };
                let mut key = format!("{prefix}{name}");
                if metrics.contains_key(&key) {
                    key = format!("{prefix}{output}/{name}");
                }
                metrics.insert(key, VersionMetric { value, step: None });
            }
        }
    }
    metrics
}

#[cfg(test)]
mod tests {
    use muster_model::{Fence, Generation, Timestamp};

    use super::*;

    #[test]
    fn a_checkpoint_gets_no_values_of_steps_that_were_repeated() {
        let checkpoint =
            CheckpointId { generation: Generation(1), step: TrainingStep(50), revision: 0 };
        let last_after = |resumed: Option<u64>| {
            let span = Span {
                fence: Fence { generation: Generation(2), ..Fence::default() },
                first_step: Some(Timestamp::default()),
                resumed: resumed.map(TrainingStep),
                ..Span::default()
            };
            last_unrepeated_step(&[span], checkpoint).map(|step| step.0)
        };
        assert_eq!(last_after(Some(70)), Some(50));
        assert_eq!(last_after(Some(20)), Some(20));
        assert_eq!(last_after(None), None);
    }

    #[test]
    fn a_recorded_command_has_no_credentials() {
        let command =
            ["sh", "-c", "HF_TOKEN=a train --api-key b --password=c --max-tokens 5 db://d:e@f"];
        assert_eq!(
            command_line(command.map(str::to_owned).iter()),
            "sh -c HF_TOKEN=*** train --api-key *** --password=*** --max-tokens 5 db://d:***@f"
        );
    }
}
