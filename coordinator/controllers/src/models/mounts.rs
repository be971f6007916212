//! Locates what a job's mounts and initializers name within the cluster.

use muster_model::annotations::AFTER;
use muster_model::{
    Dependency, GangSpec, MODEL_DIR, ModelLocation, Namespace, RunPath, StorageUri, UserName,
    VolumeSource,
};
use muster_state::State;

use super::versions::numbered;
use super::{ModelAddress, ModelError, ModelRequest, Place, Scope, outputs, resolve_model};

/// An address that a job cannot use.
#[derive(Debug, thiserror::Error)]
#[error("{address} cannot be mounted: {source}")]
pub struct MountRefusal {
    pub address: String,
    pub source: Box<ModelError>,
}

/// A source of a mount that has not ended.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unfinished {
    Job(String),
    /// The mount has the files of the trial that is the best so far.
    Experiment {
        name: String,
        trial: String,
    },
}

impl Unfinished {
    /// Returns the warning for a job that starts after the `awaited` ones, if it needs one.
    pub fn warning(&self, awaited: &[Dependency]) -> Option<String> {
        match self {
            Self::Job(name) if awaited.iter().any(|it| it.name.as_str() == name) => None,
            Self::Job(name) => Some(format!(
                "job {name} has not ended, so its mounted files may be incomplete; to wait for \
                 it, use `--after {name}`, or the annotation {AFTER}"
            )),
            Self::Experiment { name, trial } => Some(format!(
                "experiment {name} has not ended, and the mount stays with {trial}, its best \
                 trial so far; for the final one, submit after `muster wait experiment/{name}`"
            )),
        }
    }
}

/// Replaces the addresses of jobs, checkpoints, artifacts and versions in the gang of a new job by
/// what they name now. `user` owns the job. Returns the sources that have not ended.
///
/// # Errors
/// If the namespace has no such object, or the user may not read it.
pub fn locate_mounts(
    state: &State,
    namespace: &Namespace,
    user: Option<&UserName>,
    gang: &mut GangSpec,
) -> Result<Vec<Unfinished>, MountRefusal> {
    let scope = Scope { state, namespace };
    let mut unfinished = Vec::new();
    for role in gang.all_roles_mut() {
        let mut nodes = Vec::new();
        for volume in &mut role.pod.volumes {
            let VolumeSource::Model(model) = &mut volume.source else { continue };
            let Ok(parsed) = StorageUri::parse(&model.uri) else { continue };
            if !parsed.is_in_cluster() {
                continue;
            }

            let refusal =
                |source| MountRefusal { address: model.uri.clone(), source: Box::new(source) };
            let (place, run) = locate(scope, user, &model.uri).map_err(refusal)?;
            unfinished.extend(if_unfinished(scope, parsed).map_err(refusal)?);

            // Any node can gather the outputs of a job.
            model.is_copied = matches!(place.location, ModelLocation::JobFolder { .. });
            if !model.is_copied {
                nodes.extend(place.node);
            }
            model.location = place.location;
            model.run = run;
            model.uri = numbered(state, namespace.as_str(), &model.uri);
        }
        for node in nodes {
            role.pod.require_node(&node);
        }
    }

    unfinished.sort();
    unfinished.dedup();
    Ok(unfinished)
}

fn if_unfinished(scope: Scope<'_>, uri: StorageUri<'_>) -> Result<Option<Unfinished>, ModelError> {
    let (StorageUri::JobFile { job: name, .. } | StorageUri::Checkpoint { job: name, .. }) = uri
    else {
        return Ok(None);
    };
    let job = outputs::find_job(scope, name)?;
    if !job.is_named(name) {
        let status = outputs::experiment_status(scope, name)?;
        let has_ended = status.is_some_and(|status| status.is_completed());
        let trial = job.key.name.to_string();
        return Ok((!has_ended).then(|| Unfinished::Experiment { name: name.to_owned(), trial }));
    }

    let is_complete = matches!(uri, StorageUri::Checkpoint { .. })
        || scope.state.status(job.id).is_some_and(|status| status.phase.is_final());
    Ok((!is_complete).then(|| Unfinished::Job(name.to_owned())))
}

fn locate(
    scope: Scope<'_>,
    user: Option<&UserName>,
    uri: &str,
) -> Result<(Place, Option<RunPath>), ModelError> {
    let parsed = StorageUri::parse(uri)?;
    if let StorageUri::JobFile { job: name, .. } | StorageUri::Checkpoint { job: name, .. } = parsed
    {
        let job = outputs::find_job(scope, name)?;
        if job.runs_as_owner && job.owner.as_ref() != user {
            return Err(ModelError::ForeignAccount(name.to_owned()));
        }

        // Such a job need not have a node yet.
        if let StorageUri::JobFile { path, .. } = parsed
            && let Some(inside) = outputs::working_path_in_copies(job, path)
        {
            let run = outputs::run_path(scope.state, job, name, path)?;
            let location = ModelLocation::JobFolder { job: job.uid.clone(), path: inside };
            return Ok((location.into(), run));
        }
    }

    let request = ModelRequest {
        address: ModelAddress::Uri(uri),
        mount_path: MODEL_DIR,
        service_account: None,
        secret: None,
        revision: "",
    };
    let mount = resolve_model(scope.state, scope.namespace, &request)?;
    Ok((Place { location: mount.source.location, node: mount.node }, mount.source.run))
}
