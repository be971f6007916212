//! Replicates the folders that jobs need to every member, so that agents can fetch them from
//! any leader.

pub(crate) mod cleanup;
mod eviction;
pub(crate) mod kept_code;
pub(crate) mod observed_code;
mod take_back;

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_blobs::{Peer, Source};
use muster_controllers::model_versions::Model;
use muster_controllers::{Experiments, ended_at};
use muster_driver::{Driver, DriverError};
use muster_folders::{Arrivals, Digest, FolderCache, Store, WhenBusy, fetch};
use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::models::MODELS;
use muster_kinds::pipelines::{RECURRING, RUNS, RunState};
use muster_kinds::serving::SERVICES;
use muster_model::ModelLocation;
use muster_sessions::PeerDialer;
use muster_state::{Job, Object, Owned, State};
use tokio::task::spawn_blocking;
use tracing::warn;

pub(crate) use eviction::{EvictionError, Evictor};
pub(crate) use take_back::take_back;

/// How often a member checks for missing folders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the folders of jobs that may still start ranks, of experiments that may still start
/// trials, of pipelines that may still start steps, of services, and of the versions of models.
pub(crate) fn in_use(state: &State) -> HashSet<Digest> {
    let of_jobs = unfinished_jobs(state).flat_map(of_job);
    let of_experiments = Experiments::folders(state).filter_map(|folder| folder.parse().ok());
    let of_services = state.objects_of(SERVICES).flat_map(|(_, service)| of_object(service));
    let of_work = of_jobs.chain(of_experiments).chain(of_pipelines(state));
    of_work.chain(of_services).chain(of_models(state)).collect()
}

fn of_pipelines(state: &State) -> impl Iterator<Item = Digest> {
    let has_ended = |run: &Object| RunState::named(&run.phase).is_some_and(RunState::is_final);
    let runs = state.objects_of(RUNS).filter(move |(_, run)| !has_ended(run));
    let all = runs.chain(state.objects_of(RECURRING));
    all.flat_map(|(_, run)| after_key(&run.json, muster_model::annotations::FOLDER))
}

pub(crate) fn of_models(state: &State) -> impl Iterator<Item = Digest> {
    state.objects_of(MODELS).flat_map(|(_, model)| after_key(&model.json, "digest"))
}

/// Returns the folders in use that `store` lacks. Blocks.
pub(crate) fn missing(state: &State, store: &Store) -> HashSet<Digest> {
    let mut folders = in_use(state);
    folders.retain(|folder| !store.missing(*folder).is_ok_and(|parts| parts.is_empty()));
    folders
}

fn unfinished_jobs(state: &State) -> impl Iterator<Item = &Job> {
    let jobs = state.tables().jobs.iter().map(|(_, job)| job);
    jobs.filter(|job| state.status(job.id).is_some_and(|status| !status.phase.is_final()))
}

/// Returns the folder that a job runs in, and those of the versions that it mounts.
fn of_job(job: &Job) -> impl Iterator<Item = Digest> {
    let sent = job.gang.roles.iter().filter_map(|role| role.pod.options().folder());
    let roles = job.gang.all_roles();
    let versions = roles.flat_map(|role| role.pod.models()).filter_map(|model| {
        let ModelLocation::Version { folder, .. } = &model.location else { return None };
        Some(folder.as_str())
    });
    sent.chain(versions).filter_map(|folder| folder.parse().ok())
}

/// Returns the folders that an object names in its manifest and in its status. That of a service
/// has its revisions, which may have no replica at present.
fn of_object(object: &Object) -> Vec<Digest> {
    let mut folders = Vec::new();
    for json in std::iter::once(&object.json).chain(&object.status) {
        folders.extend(after_key(json, muster_model::annotations::FOLDER));
        // The location of a version, which may have been removed from its model.
        folders.extend(after_key(json, "folder"));
    }
    folders
}

/// Returns the digests that are values of a key anywhere in a JSON text, without parsing it.
fn after_key(json: &str, key: &str) -> Vec<Digest> {
    let key = format!("\"{key}\":\"");
    let values = json.split(key.as_str()).skip(1);
    values.filter_map(|rest| rest.split('"').next()?.parse().ok()).collect()
}

/// What needs certain folders.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FolderUsers {
    /// The services whose model was sent, as `NAMESPACE/NAME`.
    pub services: Vec<String>,
    /// The unfinished experiments, as `NAMESPACE/NAME`.
    pub experiments: Vec<String>,
    /// The unfinished jobs without an owner, as `KIND NAMESPACE/NAME`.
    pub jobs: Vec<String>,
    /// The versions of models, as `NAMESPACE/NAME@NUMBER`.
    pub versions: Vec<String>,
}

impl FolderUsers {
    pub(crate) fn of(state: &State, folders: &HashSet<Digest>) -> Self {
        let mut users = Self::default();
        let needs = |object| of_object(object).iter().any(|folder| folders.contains(folder));
        for (key, service) in state.objects_of(SERVICES) {
            if needs(service) {
                users.services.push(format!("{}/{}", key.namespace, key.name));
            }
        }
        for (key, experiment) in state.objects_of(EXPERIMENTS) {
            if needs(experiment) && ended_at(state, key, experiment).is_none() {
                users.experiments.push(format!("{}/{}", key.namespace, key.name));
            }
        }
        for Model { key, spec } in crate::models::all(state) {
            for version in spec.versions {
                if version.digest.parse().is_ok_and(|folder| folders.contains(&folder)) {
                    users
                        .versions
                        .push(format!("{}/{}@{}", key.namespace, key.name, version.number));
                }
            }
        }
        for job in unfinished_jobs(state) {
            let has_owner = !state.owners_of(&Owned::Job(job.id)).is_empty();
            if !has_owner && of_job(job).any(|folder| folders.contains(&folder)) {
                users.jobs.push(job.key.to_string());
            }
        }
        users
    }
}

/// Fetches missing folders from the other members, and deletes removed versions while this member
/// follows, until the driver stops.
pub(crate) async fn replicate(
    driver: Driver,
    dialer: PeerDialer,
    store: Store,
    arrivals: Arrivals,
) -> Result<Infallible, DriverError> {
    let mut present = HashSet::new();
    let mut failed = HashSet::new();
    let mut versions = HashSet::new();
    let mut code = kept_code::CodeCopier::default();
    let mut last_applied = None;
    let mut ticks = tokio::time::interval(POLL_INTERVAL);
    loop {
        ticks.tick().await;
        let own = driver.role().member;
        let members = driver.members().borrow().clone();
        let others = members.iter().filter(|(id, _)| **id != own).map(|(_, address)| address);
        let connections = others.filter_map(|address| dialer.connection(address).ok());
        let sources: Vec<_> = connections
            .map(|connection| -> Arc<dyn Source> { Arc::new(Peer::new(connection)) })
            .collect();
        if sources.is_empty() {
            continue;
        }

        let applied = driver.read_applied(State::applied);
        if last_applied.replace(applied) == Some(applied) && failed.is_empty() && code.is_idle() {
            continue;
        }

        let needed = driver.read_applied(|state| {
            versions.extend(of_models(state));
            in_use(state)
        });
        if !driver.role().leads && !versions.is_subset(&needed) {
            let cache = FolderCache {
                store: store.clone(),
                in_use: needed.clone(),
                when_busy: WhenBusy::Skip,
            };
            let known = versions.clone();
            let evicting = spawn_blocking(move || eviction::evict_removed(&cache, known));
            match evicting.await.map_err(|_| DriverError::Stopping)? {
                Ok(remaining) => versions = remaining,
                Err(error) => warn!(%error, "cannot delete the files of removed versions"),
            }
        }

        present.retain(|folder| needed.contains(folder));
        failed.retain(|folder| needed.contains(folder));
        for folder in needed.difference(&present.clone()) {
            match fetch(&store, &arrivals, *folder, &sources).await {
                Ok(()) => {
                    present.insert(*folder);
                    failed.remove(folder);
                }
                Err(error) if failed.insert(*folder) => {
                    warn!(%folder, %error, "cannot fetch a folder that jobs need; retrying");
                }
                Err(_) => {}
            }
        }

        code.copy(driver.applied(), &store, &arrivals, &sources).await;
    }
}
