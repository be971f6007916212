//! Resolves the address of a model to the place of its files and the Secret that opens it.

mod credentials;
pub mod data_sets;
mod mounts;
mod origin;
mod outputs;
pub mod versions;

use std::collections::BTreeMap;

use muster_kinds::UnreadableStatus;
use muster_model::{
    ModelLocation, ModelMount, ModelSource, Namespace, ObjectKey, RunPath, StorageUri,
    StorageUriError,
};
use muster_state::State;
use serde_json::Value;

pub use self::mounts::{MountRefusal, locate_mounts};
pub use self::origin::{ModelOutput, OutputFiles, find_output};
use crate::stored_manifest::find_manifest;

/// What a manifest says about one model.
#[derive(Debug, Clone, Copy)]
pub struct ModelRequest<'a> {
    pub address: ModelAddress<'a>,
    /// The folder in the containers, usually [`muster_model::MODEL_DIR`].
    pub mount_path: &'a str,
    /// `serviceAccountName`, whose Secrets hold the credentials.
    pub service_account: Option<&'a str>,
    /// The annotation `serving.kserve.io/storageSecretName`, which takes precedence.
    pub secret: Option<&'a str>,
    /// See [`ModelSource::revision`].
    pub revision: &'a str,
}

/// The two ways in which KServe names a model.
#[derive(Debug, Clone, Copy)]
pub enum ModelAddress<'a> {
    /// `storageUri`.
    Uri(&'a str),
    /// `storage`, with its `key`, `path` and `parameters`.
    Storage(&'a Value),
}

/// Why a model cannot be located. Except for [`ModelError::Uri`], this may change with the state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModelError {
    #[error("storageUri: {0}")]
    Uri(#[from] StorageUriError),
    #[error("{kind} {name} does not exist in namespace {namespace}")]
    Missing { kind: &'static str, name: String, namespace: Namespace },
    #[error(transparent)]
    Secret(muster_model::Reason),
    #[error("the Secret storage-config has no entry {0:?} that holds a JSON object")]
    StorageKey(String),
    #[error("storage needs the type s3 or gs and a bucket, in its parameters or in its Secret")]
    StorageBucket,
    #[error(
        "job {job} has no checkpoint{}; for a file in its working directory, use job://{job}/FILE",
        .pin.as_ref().map(|pin| format!(" with the pin {pin}")).unwrap_or_default()
    )]
    NoCheckpoint { job: String, pin: Option<String> },
    #[error("experiment {0} has no best trial yet; wait for one, or name one of its trials")]
    NoBestTrial(String),
    #[error("job {0} has not run on a node that is still in the cluster")]
    NoNode(String),
    #[error("job {0} runs as the Unix account of another user, who alone may use its files")]
    ForeignAccount(String),
    #[error("job {0} had no working directory that outlives it; write the model to a volume")]
    NoDirectory(String),
    #[error("job {0} has not ended; wait for that to add a path outside its working directory")]
    OutsideActiveJob(String),
    #[error(transparent)]
    SharedDirectory(#[from] muster_state::SharedDirectory),
    #[error(
        "run {run} has no artifact {wanted}; it has {}",
        if .found.is_empty() { "none so far".to_owned() } else { .found.join(", ") }
    )]
    NoArtifact { run: String, wanted: String, found: Vec<String> },
    #[error(
        "a version is made of a file or folder of this machine, JOB, JOB:PATH, checkpoint://, \
         job:// or run://; download other models first"
    )]
    NotAnOutput,
    #[error(transparent)]
    Version(#[from] versions::VersionError),
    #[error(transparent)]
    Unreadable(#[from] UnreadableStatus),
}

/// The place of a model, and the only node that has it.
struct Place {
    location: ModelLocation,
    node: Option<String>,
}

impl From<ModelLocation> for Place {
    fn from(location: ModelLocation) -> Self {
        Self { location, node: None }
    }
}

/// The objects of one namespace.
#[derive(Clone, Copy)]
struct Scope<'a> {
    state: &'a State,
    namespace: &'a Namespace,
}

impl Scope<'_> {
    fn key(&self, resource: &str, name: &str) -> ObjectKey {
        let namespace = self.namespace.to_string();
        ObjectKey { resource: resource.to_owned(), namespace, name: name.to_owned() }
    }

    fn object(&self, resource: &str, name: &str) -> Result<Option<Value>, UnreadableStatus> {
        Ok(find_manifest(self.state, &self.key(resource, name))?)
    }

    /// Returns a Secret, or an error if its values are unknown.
    fn secret(&self, name: &str) -> Result<Option<Value>, ModelError> {
        let key = self.key("secrets", name);
        self.state.check_readable(&key).map_err(ModelError::Secret)?;
        Ok(self.object(&key.resource, name)?)
    }

    fn missing(&self, kind: &'static str, name: &str) -> ModelError {
        ModelError::Missing { kind, name: name.to_owned(), namespace: self.namespace.clone() }
    }
}

/// Locates a model. "The latest checkpoint" changes over time, so callers store the result.
///
/// # Errors
/// If the address is malformed, or names something that does not exist.
pub fn resolve_model(
    state: &State,
    namespace: &Namespace,
    request: &ModelRequest<'_>,
) -> Result<ModelMount, ModelError> {
    let scope = Scope { state, namespace };
    let mut run: Option<RunPath> = None;
    let (uri, place, is_copied) = match request.address {
        ModelAddress::Storage(storage) => {
            let (uri, location) = credentials::from_storage_config(scope, storage)?;
            (uri, Place::from(location), false)
        }
        ModelAddress::Uri(uri) => {
            let parsed = StorageUri::parse(uri)?;
            let place = match parsed {
                StorageUri::S3
                | StorageUri::Gcs
                | StorageUri::Http { .. }
                | StorageUri::Mlflow { .. }
                | StorageUri::HuggingFace { .. } => {
                    Place::from(credentials::remote(scope, uri, parsed, request)?)
                }
                StorageUri::Claim { name, path } => Place::from(ModelLocation::Claim {
                    name: name.to_owned(),
                    path: path.to_owned(),
                    of_job: false,
                }),
                StorageUri::Path(path) => outputs::at_path(scope, path),
                StorageUri::Checkpoint { job, pin, path } => {
                    outputs::checkpoint(scope, job, pin, path)?
                }
                StorageUri::JobFile { job: name, path } => {
                    let job = outputs::find_job(scope, name)?;
                    run = outputs::run_path(state, job, name, path)?;
                    outputs::job_file(scope, job, path, run.as_ref())?
                }
                StorageUri::Artifact { run, task, output } => {
                    outputs::artifact(scope, run, task, output)?
                }
                StorageUri::Data { name, version, path } => Place::from(ModelLocation::DataSet {
                    name: name.to_owned(),
                    digest: data_sets::digest_of(state, namespace.as_str(), name, version)?,
                    path: path.to_owned(),
                }),
                StorageUri::Version { model, version, path } => {
                    Place::from(versions::locate(scope, model, version, path)?)
                }
            };

            let is_output = parsed.is_in_cluster()
                && !matches!(parsed, StorageUri::Version { .. } | StorageUri::Data { .. });
            (uri.to_owned(), place, is_output)
        }
    };

    let revision = request.revision.to_owned();
    Ok(ModelMount {
        source: ModelSource { uri, location: place.location, revision, is_copied, run },
        path: request.mount_path.to_owned(),
        node: place.node,
    })
}

/// Returns a mount that shows a folder of a job as it changes. `path` is absolute, or relative to
/// the job's working directory.
pub(crate) fn mount_job_folder(
    state: &State,
    namespace: &Namespace,
    job: &str,
    path: &str,
    mount_path: &str,
) -> Result<ModelMount, ModelError> {
    let place = outputs::live_folder(Scope { state, namespace }, job, path)?;
    let source = ModelSource::at(format!("job://{job}/{path}"), place.location);
    Ok(ModelMount { source, path: mount_path.to_owned(), node: place.node })
}

/// A remote location whose Secret, if any, holds one setting in each entry.
fn remote(
    uri: String,
    secret: Option<String>,
    settings: BTreeMap<String, String>,
) -> ModelLocation {
    ModelLocation::Remote { uri, secret, secret_key: None, settings }
}
