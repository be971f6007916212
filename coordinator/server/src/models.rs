//! The files of the versions of models. Each version is a folder in the members' store.

mod copies;
mod import;
mod metrics;
mod modules;
mod receive;
mod weights;
mod writers;

use std::collections::BTreeMap;

use muster_controllers::model_versions::Model;
use muster_kinds::models::MODELS;
use muster_state::State;

pub(crate) use self::copies::ModelPolicy;
pub(crate) use self::import::{ImportError, Imported, Importer};
pub(crate) use self::writers::Writers;

/// Returns the models of all namespaces, except any that only a newer version can read.
pub(crate) fn all(state: &State) -> impl Iterator<Item = Model> {
    state.objects_of(MODELS).filter_map(|(key, object)| Model::parse(key, object).ok())
}

/// Returns the size of all versions. Equal ones count once.
pub(crate) fn stored_bytes(state: &State) -> u64 {
    let versions = all(state).flat_map(|model| model.spec.versions);
    let sizes: BTreeMap<_, _> = versions.map(|it| (it.digest, it.bytes)).collect();
    sizes.values().sum()
}
