//! One version of a component, and what its replicas have shown about it.

use muster_kinds::serving::{GRPC_ENDPOINT, HTTP_ENDPOINT, Location, REVISION_LABEL, Template};
use muster_model::routes::Scaling;
use muster_model::service::Endpoint;
use muster_model::{
    ModelLocation, ModelMount, ModelPin, Namespace, ObjectKey, ObjectMeta, StorageUri, UserName,
    without_query,
};
use muster_state::{ServiceHealth, State};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::xxh3_64;

use crate::controller::View;
use crate::models::{ModelAddress, ModelError, ModelRequest, resolve_model};
use crate::replica_set::SetStatus;

/// The annotation of a pod that holds [`Revision::secrets_version`].
const SECRETS_ANNOTATION: &str = "serving.muster.dev/secrets-version";

/// A stored revision. A field that is added to it, or to anything in it, needs a default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Revision {
    pub(super) template: Template,
    pub(super) digests: Digests,
    /// The user as whom its replicas run. Whoever updates the service later does not take them
    /// over.
    pub(super) owner: Option<UserName>,
    /// The models with their places and Secrets, once they have been found.
    pub(super) mounts: Option<Vec<ModelMount>>,
    /// Their content, from when the first replica was ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) pins: Vec<ModelPin>,
    /// Always true once the state is migrated. A leader of the previous release needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_current_results: bool,
    /// The version of their Secrets. Replicas that fail are replaced when it changes, without
    /// waiting for their backoff.
    #[serde(default)]
    pub(super) secrets_version: u64,
    /// The number of replicas to start with, so that it can take over the load of its predecessor.
    pub(super) initial: u32,
    pub(super) progress: Progress,
    /// Whether its replicas fail, and none is ready.
    pub(super) is_failing: bool,
}

/// Identifies a template. Comparing stored templates would not do, because a number may change
/// slightly when it is written as JSON and read again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Digests {
    pub(super) replica: u64,
    backend: u64,
}

/// Whether a revision can answer requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Progress {
    /// It has not loaded since it was created or brought back.
    Starting,
    /// It has a ready replica, or starts one for the next request.
    Serving,
    /// It has served, and has lost all its replicas.
    Recovering,
}

impl Digests {
    pub(super) fn of(template: &Template) -> Self {
        Self { replica: digest(&template.replica), backend: digest(&template.backend) }
    }
}

fn digest(part: &impl Serialize) -> u64 {
    // Clients write the fields of a manifest in different orders.
    let mut value = serde_json::to_value(part).unwrap_or_default();
    value.sort_all_objects();
    xxh3_64(value.to_string().as_bytes())
}

impl Revision {
    pub(super) fn new(template: Template, initial: u32) -> Self {
        Self {
            digests: Digests::of(&template),
            template,
            owner: None,
            mounts: None,
            pins: Vec::new(),
            has_current_results: true,
            secrets_version: 0,
            initial,
            progress: Progress::Starting,
            is_failing: false,
        }
    }

    pub(super) fn has_loaded(&self) -> bool {
        self.progress != Progress::Starting
    }

    pub(super) fn can_serve(&self) -> bool {
        self.progress == Progress::Serving
    }

    pub(super) fn scaling(&self) -> Scaling {
        let scaling = self.template.backend.scaling.clone();
        Scaling { initial: scaling.initial.max(self.initial), ..scaling }
    }

    /// Returns how many replicas to run if the autoscaler wants `desired`.
    pub(super) fn replicas(&self, desired: u32) -> u32 {
        match self.progress {
            _ if self.mounts.is_none() => 0,
            // One replica is enough to notice that the cause is gone.
            Progress::Starting if self.is_failing => 1,
            Progress::Starting | Progress::Recovering => desired.max(1),
            Progress::Serving => desired,
        }
    }

    /// Finds the models, unless the revision serves them. A corrected Secret so reaches a revision
    /// that fails.
    pub(super) fn locate_models(&mut self, view: &View<'_>, name: &str) -> Result<(), ModelError> {
        for mount in self.mounts.iter_mut().flatten() {
            follow_moved_outputs(view.state, mount);
        }

        // A job that is still training has a newer checkpoint every time.
        let is_pinned = |mounts: &[ModelMount]| mounts.iter().any(|mount| mount.source.is_copied);
        if self.can_serve() || self.mounts.as_deref().is_some_and(is_pinned) {
            return Ok(());
        }

        let Ok(namespace) = Namespace::new(&*view.key.namespace) else { return Ok(()) };
        let replica = &self.template.replica;
        let account = ["serviceAccountName", "serviceAccount"]
            .into_iter()
            .find_map(|field| replica.pod["spec"][field].as_str().filter(|name| !name.is_empty()));

        let revision = format!("{}/{name}", view.object.uid);
        let mounts = replica.models.iter().map(|model| {
            let request = ModelRequest {
                address: match &model.location {
                    Location::Uri(uri) => ModelAddress::Uri(uri),
                    Location::Storage(storage) => ModelAddress::Storage(storage),
                },
                mount_path: &model.mount_path,
                service_account: account,
                secret: replica.storage_secret.as_deref(),
                revision: &revision,
            };
            resolve_model(view.state, &namespace, &request)
        });

        match mounts.collect::<Result<Vec<_>, _>>() {
            Ok(mounts) => {
                let versions = mounts.iter().filter_map(|mount| secret_version(view, mount));
                self.secrets_version = versions.max().unwrap_or(0);
                self.mounts = Some(mounts);
            }
            Err(error) if self.mounts.is_none() => return Err(error),
            Err(_) => {}
        }

        Ok(())
    }

    /// Takes note of the condition of the revision's replicas.
    pub(super) fn observe(&mut self, set: &SetStatus, state: &State) {
        if self.pins.is_empty() {
            self.pins.clone_from(&set.model_pins);
        }

        let was_failing = self.is_failing;
        self.is_failing = set.ready == 0 && (set.failure.is_some() || set.invalid.is_some());
        let may_idle =
            self.template.backend.scaling.min == 0 && !self.is_failing && set.shortage.is_none();
        self.progress = match self.progress {
            Progress::Starting if was_failing || !is_complete(set, state) => Progress::Starting,
            _ if set.ready > 0 => Progress::Serving,
            Progress::Serving if may_idle => Progress::Serving,
            _ => Progress::Recovering,
        };
    }

    pub(super) fn pod(&self, name: &str) -> Value {
        let mut pod = self.template.replica.pod.clone();
        pod.set_label(REVISION_LABEL, name);
        if self.secrets_version > 0 {
            pod.set_annotation(SECRETS_ANNOTATION, self.secrets_version.to_string());
        }
        pod
    }

    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let ports = self.template.replica.ports;
        let http =
            Endpoint { name: HTTP_ENDPOINT.into(), port: ports.http, is_socket: ports.is_socket };
        let grpc = |port| Endpoint { name: GRPC_ENDPOINT.into(), port, is_socket: false };
        std::iter::once(http).chain(ports.grpc.map(grpc)).collect()
    }

    /// Returns the number of the stored version that the revision serves, if it serves one.
    pub(super) fn model_version(&self) -> Option<&str> {
        match StorageUri::parse(&self.mounts.as_ref()?.first()?.source.uri) {
            Ok(StorageUri::Version { version, .. }) => Some(version),
            _ => None,
        }
    }

    pub(super) fn storage_uri(&self) -> Option<String> {
        let first = self.mounts.as_ref()?.first()?;
        Some(without_query(&first.source.uri).to_owned())
    }
}

fn follow_moved_outputs(state: &State, mount: &mut ModelMount) {
    if let ModelLocation::JobFolder { job, .. } = &mount.source.location
        && let Some(job) = state.job_by_uid(job).and_then(|id| state.job(id))
        && let Some(old) = &mount.node
        && let Some(new) = state.new_node_of_outputs(job, old)
    {
        mount.node = Some(new.to_owned());
    }
}

fn secret_version(view: &View<'_>, mount: &ModelMount) -> Option<u64> {
    let ModelLocation::Remote { secret, .. } = &mount.source.location else { return None };
    let namespace = view.key.namespace.clone();
    let key = ObjectKey { resource: "secrets".into(), namespace, name: secret.clone()? };
    view.state.tables().objects.version(&key).map(|version| version.0)
}

/// Whether a set has all the ready replicas that it can get. The others fail, or wait for room that
/// the previous revision may hold.
pub(super) fn is_complete(set: &SetStatus, state: &State) -> bool {
    set.ready > 0 && set.jobs.len() == set.replicas as usize && !is_loading(set, state)
}

/// Whether a replica of a set is on a node, and has neither loaded nor failed.
pub(super) fn is_loading(set: &SetStatus, state: &State) -> bool {
    (set.jobs.iter().filter_map(|job| state.service_replica(*job)))
        .any(|replica| replica.health == ServiceHealth::Starting && replica.failure.is_none())
}
