//! Locates what jobs and pipeline runs have written.

use std::collections::BTreeMap;

use muster_kinds::ResourceStatus as _;
use muster_kinds::experiments::{EXPERIMENTS, ExperimentStatus};
use muster_model::copies::Durability;
use muster_model::observation::OtherRuns;
use muster_model::{
    Checkpoint, ContainerSpec, EnvSource, JobName, ModelLocation, NodeId, Rank, RunPath,
    SourceKind, Uid, VolumeSource,
};
use muster_pipelines::{Artifact, StepFolder, in_bucket};
use muster_state::{Job, SharedDirectory, State, Training};

use super::{ModelError, Place, Scope, remote};
use crate::runs::{ARTIFACT_CLAIM, CLAIM_ROOT, RunProgress, STORAGE_SECRET, run_progress};

/// Returns the job that an address names. If no job has the name, an experiment stands for its best
/// trial.
pub(super) fn find_job<'a>(scope: Scope<'a>, name: &str) -> Result<&'a Job, ModelError> {
    if let Some(job) = newest_job(scope, name) {
        return Ok(job);
    }
    let status = experiment_status(scope, name)?.ok_or_else(|| scope.missing("job", name))?;
    let trial = status.best_trial().ok_or_else(|| ModelError::NoBestTrial(name.to_owned()))?;
    newest_job(scope, trial).ok_or_else(|| scope.missing("job", trial))
}

pub(super) fn experiment_status(
    scope: Scope<'_>,
    name: &str,
) -> Result<Option<ExperimentStatus>, ModelError> {
    let Some(object) = scope.state.tables().objects.get(&scope.key(EXPERIMENTS, name)) else {
        return Ok(None);
    };
    Ok(Some(ExperimentStatus::read(name, object.status.as_deref())?))
}

/// Returns the newest job with this name, of whatever kind.
fn newest_job<'a>(scope: Scope<'a>, name: &str) -> Option<&'a Job> {
    let named = scope.state.jobs_named(scope.namespace, &JobName::for_lookup(name).ok()?);
    scope.state.job(named.into_iter().max()?)
}

pub(super) fn join(folder: &str, path: &str) -> String {
    if path.is_empty() {
        folder.to_owned()
    } else {
        format!("{}/{path}", folder.trim_end_matches('/'))
    }
}

/// Returns the checkpoint with a pin, a name or a step, or else the latest one.
pub(super) fn find_checkpoint<'a>(
    scope: Scope<'a>,
    job: &Job,
    pin: Option<&str>,
) -> Result<(&'a Training, &'a Checkpoint), ModelError> {
    let name = &job.key.name;
    let none = || ModelError::NoCheckpoint { job: name.to_string(), pin: pin.map(str::to_owned) };
    let training: &Training = scope.state.tables().trainings.get(&job.id).ok_or_else(none)?;
    let Some(pin) = pin else { return Ok((training, training.latest().ok_or_else(none)?)) };

    let has_pin = |kept: &&Checkpoint| kept.pins.iter().any(|name| name == pin);
    let is_named =
        |kept: &&Checkpoint| kept.id.to_string() == pin || pin.parse() == Ok(kept.id.step.0);
    let found = training.kept.iter().find(has_pin).or_else(|| training.kept.iter().rfind(is_named));
    Ok((training, found.ok_or_else(none)?))
}

pub(super) fn checkpoint(
    scope: Scope<'_>,
    name: &str,
    pin: Option<&str>,
    path: &str,
) -> Result<Place, ModelError> {
    let job = find_job(scope, name)?;
    let (training, found) = find_checkpoint(scope, job, pin)?;
    let inside = join(&found.id.to_string(), path);
    let upload = training.settings.upload.as_deref();
    match upload {
        Some(upload) if found.durability == Durability::Uploaded => {
            let uploaded = join(&join(upload, &job.uid.0), &inside);
            if in_bucket(&uploaded) {
                return Ok(bucket_of_job(job, uploaded).into());
            }
            Ok(locate(scope, job, &uploaded)?.location.into())
        }
        _ => locate(scope, job, &join(&training.settings.folder, &inside)),
    }
}

/// Checks a path in the working directory of a job that was named by `name`. Returns what the list
/// of its outputs is asked, if the path is in the user's folders.
pub(super) fn run_path(
    state: &State,
    job: &Job,
    name: &str,
    path: &str,
) -> Result<Option<RunPath>, SharedDirectory> {
    let inside = in_working_directory(job, path);
    let is_in_workspace = !inside.starts_with('/') && !inside.contains("..");
    let is_shared = job.folder_in_place().is_some()
        || job.has_private_workspace() && !state.is_private_path(job, path)?;
    let may_be_listed = is_in_workspace && is_shared || !state.outputs_at(job, path).is_empty();

    let checked = state.check_without_list(job, name, path);
    let needs_list = checked.is_err();
    if !may_be_listed || !state.list_decides(job, name, path) {
        checked?;
    }
    let other_runs = OtherRuns::for_name(name);
    let run = RunPath { job: job.uid.clone(), path: inside, other_runs, needs_list };
    Ok(may_be_listed.then_some(run))
}

/// Locates a path in a job's working directory. `run` is the result of [`run_path`].
pub(super) fn job_file(
    scope: Scope<'_>,
    job: &Job,
    path: &str,
    run: Option<&RunPath>,
) -> Result<Place, ModelError> {
    let in_copies = working_path_in_copies(job, path);
    let needs_list = run.is_some_and(|run| run.needs_list);
    let is_private = in_copies.is_some()
        && scope.state.is_private_path(job, path).map_err(SharedDirectory::from)?;
    if !needs_list && !is_private {
        job.check_shared_path(path)?;
    }
    if let Some(inside) = in_copies {
        return in_sent_folder(scope, job, inside);
    }

    let path = in_working_directory(job, path);
    if path.starts_with('/') {
        return locate(scope, job, &path);
    }
    let submitted = job.submit_dir.as_deref();
    let submitted = submitted.ok_or_else(|| ModelError::NoDirectory(job.key.name.to_string()))?;
    let node = if needs_list { scope.state.isolated_node_with_list(job) } else { None };
    Ok(Place { location: ModelLocation::Path(join(submitted, &path)), node })
}

/// Locates a folder that rank 0 of a job may still write to.
pub(super) fn live_folder(scope: Scope<'_>, name: &str, path: &str) -> Result<Place, ModelError> {
    let job = find_job(scope, name)?;
    let mut place = if path.starts_with('/') {
        locate(scope, job, path)?
    } else {
        job_file(scope, job, path, None)?
    };

    // Other nodes may not share the file system.
    if matches!(place.location, ModelLocation::Path(_)) && place.node.is_none() {
        place.node = Some(node_name(scope, job, first_node(scope, job))?);
    }
    Ok(place)
}

pub(super) fn in_working_directory(job: &Job, path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { join(working_directory(job), path) }
}

fn working_directory(job: &Job) -> &str {
    job.gang.main_gang().roles[0].pod.main_container().working_dir.as_deref().unwrap_or(".")
}

/// Translates a path in a job's working directory, if that is in the nodes' copies of its folder.
pub(super) fn working_path_in_copies(job: &Job, path: &str) -> Option<String> {
    job.gang.main_gang().roles[0].pod.options().folder()?;
    let inside = Some(in_working_directory(job, path)).filter(|path| !path.starts_with('/'))?;

    // The node's copy has the name of the original.
    let submitted = job.submit_dir.as_deref();
    let copy = submitted.and_then(|path| path.rsplit('/').find(|part| !part.is_empty()));
    Some(join(copy.unwrap_or("folder"), &inside))
}

/// Translates a path that rank 0 of a job sees.
pub(super) fn locate(scope: Scope<'_>, job: &Job, path: &str) -> Result<Place, ModelError> {
    if let Some(inside) = job.path_in_copies(path) {
        return in_sent_folder(scope, job, inside.to_owned());
    }
    let pod = &job.gang.main_gang().roles[0].pod;
    let mounts = pod.main_container().mounts.iter().filter_map(|mount| {
        let rest = path.strip_prefix(mount.path.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with('/')).then_some((mount, rest))
    });
    let Some((mount, rest)) = mounts.min_by_key(|(_, rest)| rest.len()) else {
        return Ok(ModelLocation::Path(path.to_owned()).into());
    };
    let inside = format!("{}{rest}", mount.sub_path).trim_start_matches('/').to_owned();
    match pod.volumes.iter().find(|volume| volume.name == mount.volume).map(|volume| &volume.source)
    {
        Some(VolumeSource::Claim { name, of_job, .. }) => {
            Ok(ModelLocation::Claim { name: name.clone(), path: inside, of_job: *of_job }.into())
        }
        Some(VolumeSource::HostPath { path, .. }) => Ok(Place {
            location: ModelLocation::Path(join(path, &inside)),
            node: Some(node_name(scope, job, first_node(scope, job))?),
        }),
        _ => Err(ModelError::NoDirectory(job.key.name.to_string())),
    }
}

fn in_sent_folder(scope: Scope<'_>, job: &Job, path: String) -> Result<Place, ModelError> {
    let location = ModelLocation::JobFolder { job: job.uid.clone(), path };
    let id = first_node(scope, job).map(|node| scope.state.node_with_files(job, node));
    Ok(Place { location, node: Some(node_name(scope, job, id)?) })
}

/// The node of the training's rank 0.
fn first_node(scope: Scope<'_>, job: &Job) -> Option<NodeId> {
    if let Some(training) = job.finished_steps.get(job.gang.main_step()) {
        return training.replicas.first().map(|replica| replica.node);
    }
    let placed = scope.state.replicas_of(job.id).next().map(|(_, replica)| replica.node);
    // A suspended job has no replicas.
    placed.or_else(|| {
        let first = scope.state.holders_of_outputs(job.id)?.nodes.into_iter().next()?;
        (first.rank == Rank(0)).then_some(first.node)
    })
}

fn node_name(scope: Scope<'_>, job: &Job, id: Option<NodeId>) -> Result<String, ModelError> {
    let node = id.and_then(|id| scope.state.node(id));
    node.map(|node| node.name.to_string())
        .ok_or_else(|| ModelError::NoNode(job.key.name.to_string()))
}

/// Reaches a bucket in the way in which the job that uploaded to it did.
fn bucket_of_job(job: &Job, uri: String) -> ModelLocation {
    let ContainerSpec { env, env_from, .. } = job.gang.main_gang().roles[0].pod.main_container();
    let mut settings = BTreeMap::new();
    let mut sources: Vec<_> = env_from.iter().map(|from| &from.source).collect();
    for variable in env {
        match (variable.name.as_str(), &variable.source) {
            ("AWS_SECRET_ACCESS_KEY", EnvSource::Key { source, .. }) => sources.push(source),
            ("AWS_ENDPOINT_URL" | "AWS_REGION" | "AWS_DEFAULT_REGION", EnvSource::Value(value)) => {
                settings.insert(variable.name.clone(), value.clone());
            }
            _ => {}
        }
    }
    let secret = sources.into_iter().rfind(|source| source.kind == SourceKind::Secret);
    remote(uri, secret.map(|source| source.name.clone()), settings)
}

/// Returns a run, and the position of the task with an artifact among its tasks, with that
/// artifact.
pub(super) fn find_artifact(
    scope: Scope<'_>,
    run: &str,
    task: &str,
    output: &str,
) -> Result<(RunProgress, usize, Artifact), ModelError> {
    let key = scope.key(muster_kinds::pipelines::RUNS, run);
    let found =
        run_progress(scope.state, &key)?.ok_or_else(|| scope.missing("PipelineRun", run))?;
    let mut outputs = BTreeMap::new();
    for (index, progress) in found.progress.tasks.iter().enumerate() {
        for (name, artifacts) in &progress.outputs.artifacts {
            if let Some(artifact) = artifacts.iter().find(|artifact| !artifact.no_file) {
                let path = progress.path.trim_start_matches('/');
                outputs.insert(format!("{path}/{name}"), (index, artifact.clone()));
            }
        }
    }

    let wanted = format!("{task}/{output}");
    let Some((index, artifact)) = outputs.remove(&wanted) else {
        let found = outputs.into_keys().take(20).collect();
        return Err(ModelError::NoArtifact { run: run.to_owned(), wanted, found });
    };
    Ok((found, index, artifact))
}

pub(super) fn artifact(
    scope: Scope<'_>,
    run: &str,
    task: &str,
    output: &str,
) -> Result<Place, ModelError> {
    let (_, _, Artifact { uri, .. }) = find_artifact(scope, run, task, output)?;
    if in_bucket(&uri) {
        let secret = scope.object("secrets", STORAGE_SECRET)?.map(|_| STORAGE_SECRET.to_owned());
        return Ok(remote(uri.replacen("minio://", "s3://", 1), secret, BTreeMap::new()).into());
    }
    Ok(at_path(scope, uri.strip_prefix("file://").unwrap_or(&uri)))
}

/// Locates an absolute path, which may be that of an artifact in the namespace's claim.
pub(super) fn at_path(scope: Scope<'_>, path: &str) -> Place {
    let inside = path.strip_prefix(CLAIM_ROOT);
    let Some(inside) = inside.filter(|inside| inside.split('/').all(|part| part != "..")) else {
        return ModelLocation::Path(path.to_owned()).into();
    };
    let name = ARTIFACT_CLAIM.to_owned();
    let location = ModelLocation::Claim { name, path: inside.to_owned(), of_job: true };
    Place { location, node: only_node_with(scope, path) }
}

/// Returns the node of the step that wrote an artifact, unless that node shares its claims.
fn only_node_with(scope: Scope<'_>, uri: &str) -> Option<String> {
    let job = scope.state.job_by_uid(&Uid(StepFolder::of_artifact(uri)?.step.to_owned()))?;
    let (_, replica) = scope.state.replicas_of(job).next()?;
    let node = scope.state.node(replica.node)?;
    (!scope.state.shares_claims(replica.node)).then(|| node.name.to_string())
}
