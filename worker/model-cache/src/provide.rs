//! Replaces the model volumes of a replica with paths of the node.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_blobs::{Digest, Source};
use muster_disk::FileSystem;
use muster_model::{
    HostPathKind, LaunchSpec, ModelLocation, ModelSource, PodSpec, Uid, VolumeSource, without_query,
};
use muster_privileges::{Account, Confinement, access_files, ownership};
use serde_json::json;

use crate::child::{Child, TaskError};
use crate::fetcher::is_archive;
use crate::peers;
use crate::server::{self, Request};
use crate::settings::{DEFAULT_HUB, EMULATOR_VARIABLE, ENDPOINT_VARIABLE, Settings};
use crate::store::{CacheLock, Staging, Store};
use crate::task::{Destination, Listing, Remote, Task};

/// A smaller model comes faster from its source than by way of another node.
const MIN_SHARED_BYTES: u64 = 16 << 20;
/// A download leaves a twentieth of the disk free, but no more than this.
const MAX_RESERVED_BYTES: u64 = 2 << 30;

/// Fetches the sent folder with a digest, and writes it to an empty directory.
type UnpackFolder<'a> = dyn Fn(&LaunchSpec, &str, &Path) -> Result<(), String> + 'a;

/// What the node offers for the models of one replica.
pub struct Node<'a> {
    pub store: &'a Store,
    /// The directory that the replica will have.
    pub replica: &'a Path,
    /// The parent directory of PersistentVolumeClaims.
    pub claims: &'a Path,
    /// Returns the directory with a job's copy of its folder.
    pub copies_of: &'a dyn Fn(&Uid) -> PathBuf,
    /// See [`crate::node_variables`].
    pub variables: &'a [(String, String)],
    /// Whether downloads run under temporary accounts.
    pub isolates_users: bool,
    /// The rights with which the job's paths are opened, if not the agent's.
    pub rights: Option<&'a Confinement>,
    /// Another node that probably has the models.
    pub peer: Option<Arc<dyn Source>>,
    pub unpack_folder: &'a UnpackFolder<'a>,
    pub is_cancelled: &'a dyn Fn() -> bool,
    pub progress: &'a dyn Fn(String),
}

/// What a replica needs besides its changed specification.
#[derive(Debug, Default)]
pub struct Provided {
    /// The folders of the cache that its account must reach.
    pub paths: Vec<PathBuf>,
    /// They must be kept until the replica's directory exists.
    pub leases: Vec<CacheLock>,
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
    #[error("the model {uri} cannot be served: {source}")]
    Unusable { uri: String, source: TaskError },
    #[error("the built-in server does not know the format {0:?}")]
    UnknownFormat(String),
    #[error("the built-in server has no model; set storageUri")]
    NoModel,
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
    let mut provider = Provider { node, provided: Provided::default() };
    for index in 0..spec.role.pod.volumes.len() {
        if let VolumeSource::Model(model) = spec.role.pod.volumes[index].source.clone() {
            provider.provide(spec, index, &model)?;
        }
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
}

/// A model on this node.
struct Located {
    path: PathBuf,
    is_file: bool,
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
        let cached = self.provided.leases.len();
        let located = match &model.location {
            ModelLocation::Remote { uri, secret, .. } => {
                let remote = Remote {
                    uri: uri.clone(),
                    settings: Settings::collect(spec, &model.location, self.node.variables),
                    is_for_transformers: request
                        .as_ref()
                        .is_some_and(Request::may_use_transformers),
                };
                let fetched = self.fetch(spec, model, &remote);
                fetched.map_err(|source| remote_error(&remote, secret.as_deref(), source))?
            }
            _ => self.locate(spec, model)?,
        };

        let uri = without_query(&model.uri);
        let pod = &mut spec.role.pod;
        if let Some(request) = request {
            let unusable = |source| Error::Unusable { uri: uri.to_owned(), source };
            let inside = if located.is_file { Path::new("") } else { request.inside.as_path() };
            let task = Task::Inspect {
                path: located.path.iter().chain(inside).collect(),
                format: request.format,
            };
            let child = self.child(located.rights.clone(), format!("reading the model {uri}"));
            let inspection = child.run(&task).map_err(unusable)?;
            let package =
                server::install(self.node.store).map_err(|error| unusable(error.into()))?;
            self.provided.notices.extend(request.configure(pod, &inspection, &package));
            self.provided.paths.push(package);
        }

        let (source, sub_path) = match &model.location {
            ModelLocation::Claim { name, path, of_job } if self.provided.leases.len() == cached => {
                (
                    VolumeSource::Claim { name: name.clone(), read_only: true, of_job: *of_job },
                    &**path,
                )
            }
            _ => {
                let path = located.path.display().to_string();
                (VolumeSource::HostPath { path, kind: HostPathKind::Any }, "")
            }
        };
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

    fn child(&self, confinement: Option<Confinement>, activity: String) -> Child<'a> {
        Child { node: self.node, confinement, activity }
    }

    /// The job's rights with one more path.
    fn rights_with(&self, path: Option<PathBuf>) -> Option<Confinement> {
        let mut rights = self.node.rights?.clone();
        rights.paths.extend(path);
        Some(rights)
    }

    /// Finds a model that is on the node's own file systems, and copies it if necessary.
    fn locate(&mut self, spec: &LaunchSpec, model: &ModelSource) -> Result<Located, Error> {
        let (root, path) = match &model.location {
            ModelLocation::Claim { name, path, .. } => {
                let claims = fs::canonicalize(self.node.claims);
                let claims = claims.unwrap_or_else(|_| self.node.claims.to_owned());
                let root = claims.join(spec.job.namespace.as_str());
                (Some(root.clone()), root.join(name).join(path))
            }
            ModelLocation::JobFolder { job, path } => {
                let root = (self.node.copies_of)(job);
                (Some(root.clone()), root.join(path))
            }
            ModelLocation::Version { folder, path } => {
                let unpacked = crate::versions::unpack(self.node, spec, folder);
                let cached = unpacked.and_then(|(key, lease)| self.use_cached(key, lease));
                let unusable = |source| Error::Unusable { uri: model.uri.clone(), source };
                let root = cached.map_err(unusable)?.path;
                self.provided.has_grown = true;
                (Some(root.clone()), root.join(path))
            }
            ModelLocation::Path(path) | ModelLocation::Remote { uri: path, .. } => {
                (None, Path::new(spec.submit_dir.as_deref().unwrap_or("/")).join(path))
            }
        };

        let path: PathBuf = path.components().collect();
        let rights = self.rights_with(root);
        let failed = |source| Error::Local { uri: model.uri.clone(), path: path.clone(), source };
        let account = rights.as_ref().map(|rights| rights.account.uid);
        let key = digest(json!([spec.job.namespace, account, model]));
        if let Some(lease) = self.node.store.lease(key) {
            return self.use_cached(key, lease).map_err(failed);
        }

        let found = access_files(rights.as_ref(), || fs::metadata(&path)).flatten();
        let is_file = found.map_err(|error| failed(error.into()))?.is_file();
        if !(model.is_copied || is_file && is_archive(&path)) {
            return Ok(Located { path, is_file, rights });
        }

        let mut copy = || -> Result<Located, TaskError> {
            let staging = self.node.store.stage(key)?;
            let task = |to| Task::Copy { path: path.clone(), to };
            let activity = format!("copying the model {}", model.uri);
            self.write(&staging, rights.clone(), activity, |child, to| child.run::<()>(&task(to)))?;
            self.provided.has_grown = true;
            let lease = self.node.store.commit(&staging, key)?;
            self.use_cached(key, lease)
        };

        copy().map_err(failed)
    }

    fn fetch(
        &mut self,
        spec: &LaunchSpec,
        model: &ModelSource,
        remote: &Remote,
    ) -> Result<Located, TaskError> {
        let store = self.node.store;
        let revision = digest(json!([spec.job.namespace, model.revision, remote]));
        let known = store.key_of_revision(revision).and_then(|key| Some((key, store.lease(key)?)));
        let (key, lease) = match known {
            Some(known) => known,
            None => self.fetch_latest(remote, revision)?,
        };
        store.record_revision(revision, key)?;
        self.use_cached(key, lease)
    }

    fn fetch_latest(
        &mut self,
        remote: &Remote,
        revision: Digest,
    ) -> Result<(Digest, CacheLock), TaskError> {
        let store = self.node.store;
        let temporary = Confinement::new(Account::of_this_thread(), Vec::new());
        let account = self.node.isolates_users.then_some(temporary);
        let activity = format!("fetching the model {}", without_query(&remote.uri));
        (self.node.progress)(activity.clone());

        let key_of = |listing: Listing| {
            digest(json!([remote.uri, remote.settings, listing.version.unwrap_or(revision)]))
        };
        let listing: Listing =
            self.child(account.clone(), activity.clone()).run(&Task::List(remote.clone()))?;
        let mut key = key_of(listing);
        let staging = store.stage(key)?;
        if let Some(lease) = store.lease(key) {
            return Ok((key, lease));
        }

        let peer = if listing.bytes >= MIN_SHARED_BYTES { self.node.peer.as_deref() } else { None };
        let is_received = peer.is_some_and(|peer| {
            let activity = format!("{activity} from another node");
            let received = self.write(&staging, account.clone(), activity, |child, to| {
                child.run_with_input::<()>(&Task::Receive { to }, |input, is_abandoned| {
                    muster_service::block_on(peers::receive(peer, key, input, is_abandoned)).ok()?
                })
            });
            received.is_ok()
        });

        if !is_received {
            let task = |to| Task::Download { remote: remote.clone(), to };
            key =
                key_of(self.write(&staging, account, activity, |child, to| child.run(&task(to)))?);
        }

        self.provided.has_grown = true;
        Ok((key, store.commit(&staging, key)?))
    }

    /// Lets a child fill a new folder, and takes the folder from its account afterwards.
    fn write<T>(
        &self,
        staging: &Staging,
        mut confinement: Option<Confinement>,
        activity: String,
        fill: impl FnOnce(&Child<'_>, Destination) -> Result<T, TaskError>,
    ) -> Result<T, TaskError> {
        let folder = staging.empty_folder()?;
        let disk = FileSystem::of(&folder)?;
        let max_bytes = disk.available.saturating_sub(MAX_RESERVED_BYTES.min(disk.capacity / 20));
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

    fn use_cached(&mut self, key: Digest, lease: CacheLock) -> Result<Located, TaskError> {
        self.node.store.register(key, self.node.replica)?;
        let path = lease.files.clone();
        self.provided.paths.push(path.clone());
        self.provided.leases.push(lease);
        Ok(Located { rights: self.rights_with(Some(path.clone())), path, is_file: false })
    }
}

fn digest(value: serde_json::Value) -> Digest {
    Digest::of(value.to_string().as_bytes())
}

fn remote_error(remote: &Remote, secret: Option<&str>, source: TaskError) -> Error {
    let settings = &remote.settings;
    let (scheme, rest) = remote.uri.split_once("://").unwrap_or_default();
    let (server, entry) = match scheme {
        "s3" => (settings.get(ENDPOINT_VARIABLE).unwrap_or("Amazon S3"), "AWS_SECRET_ACCESS_KEY"),
        "gs" => (
            settings.get(EMULATOR_VARIABLE).unwrap_or("Google Cloud Storage"),
            crate::settings::GOOGLE_KEY,
        ),
        "hf" => (settings.get("HF_ENDPOINT").unwrap_or(DEFAULT_HUB), "HF_TOKEN"),
        _ => (rest.split('/').next().unwrap_or_default(), "headers"),
    };
    let credentials = match (secret, settings.has_credentials()) {
        (Some(secret), true) => format!("with the Secret {secret}"),
        (Some(secret), false) => format!("anonymously (the Secret {secret} gave no {entry})"),
        (None, true) => "with the credentials in the container's variables".to_owned(),
        (None, false) => format!("anonymously (no Secret with {entry} is named for it)"),
    };
    let uri = without_query(&remote.uri).to_owned();
    Error::Remote { uri, server: server.to_owned(), credentials, source }
}
