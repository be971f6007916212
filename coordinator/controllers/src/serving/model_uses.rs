//! Which versions of models the services of a namespace use.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::serving::{Location, ObservedVersion, SERVICES};
use muster_kinds::{ResourceStatus as _, UnreadableStatus};
use muster_model::{StorageUri, UnreadableManifest};
use muster_state::State;
use serde_json::Value;

use super::service::PrivateStatus;
use crate::models::versions::{Model, ModelUse};

/// Why it is unknown which versions a service uses.
#[derive(Debug, thiserror::Error)]
pub enum UnreadableService {
    #[error(transparent)]
    Manifest(#[from] UnreadableManifest),
    #[error(transparent)]
    Status(#[from] UnreadableStatus),
}

/// Returns the versions and aliases that the manifests of services name, and the versions of their
/// revisions, except one that was only kept for going back.
///
/// # Errors
/// If the manifest or the status of a service cannot be read.
pub fn model_uses(state: &State, namespace: &str) -> Result<Vec<ModelUse>, UnreadableService> {
    let mut uses = BTreeSet::new();
    for (key, service) in state.objects_in(SERVICES, namespace) {
        let manifest: Value = service.manifest(key)?;
        let mut texts = Vec::new();
        collect_texts(&manifest["spec"], &mut texts);

        let status = PrivateStatus::read(key, service.status.as_deref())?;
        for rollout in status.rollouts.iter().flat_map(BTreeMap::values) {
            let active = rollout.active().into_iter();
            let revisions = active.filter_map(|name| rollout.revisions.get(&name));
            for model in revisions.flat_map(|revision| &revision.template.replica.models) {
                if let Location::Uri(uri) = &model.location {
                    texts.push(uri);
                }
            }
        }

        for text in texts {
            if let Ok(StorageUri::Version { model, version, .. }) = StorageUri::parse(text) {
                let service = key.name.clone();
                uses.insert(ModelUse { service, model: model.into(), version: version.into() });
            }
        }
    }
    Ok(uses.into_iter().collect())
}

/// Returns the present numbers of the versions and aliases that a manifest names.
pub(super) fn observe_versions(
    state: &State,
    namespace: &str,
    manifest: &Value,
) -> Vec<ObservedVersion> {
    let mut texts = Vec::new();
    collect_texts(&manifest["spec"], &mut texts);
    let mut named = BTreeSet::new();
    for text in texts {
        if let Ok(StorageUri::Version { model, version, .. }) = StorageUri::parse(text) {
            named.insert((model, version));
        }
    }

    let mut observed = Vec::new();
    for (model, version) in named {
        let stored = Model::read(state, namespace, model).ok();
        let number = stored.and_then(|stored| Some(stored.spec.find(version)?.number));
        observed.push(ObservedVersion { model: model.into(), version: version.into(), number });
    }
    observed
}

/// An address may be in any component, canary or variable, also in one that cannot be rendered.
fn collect_texts<'a>(value: &'a Value, texts: &mut Vec<&'a str>) {
    match value {
        Value::String(text) => texts.push(text),
        Value::Array(items) => {
            for item in items {
                collect_texts(item, texts);
            }
        }
        Value::Object(fields) => {
            for field in fields.values() {
                collect_texts(field, texts);
            }
        }
        _ => {}
    }
}
