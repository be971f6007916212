//! Says what a service serves: what its server has chosen, and the content that is pinned.

use std::collections::BTreeMap;

use muster_kinds::serving::{Component, ServiceStatus};
use muster_model::ModelPin;

use crate::output::printable;

/// These come first, in this order.
const MAIN_KEYS: [&str; 5] = ["file", "model", "format", "library", "task"];

/// What a server has decided about its model, such as its file and its task.
pub(super) type Chosen = BTreeMap<String, String>;

pub(super) fn describe(chosen: &Chosen) -> String {
    let mut entries: Vec<(&String, &String)> = chosen.iter().collect();
    entries.sort_by_key(|(key, _)| {
        MAIN_KEYS.iter().position(|main| main == key).unwrap_or(MAIN_KEYS.len())
    });
    let parts: Vec<String> = entries.iter().map(|(key, value)| format!("{key}: {value}")).collect();
    printable(&parts.join(", "))
}

/// The revision that the manifest describes.
#[derive(Debug, Default)]
pub(super) struct Revision {
    pub(super) name: Option<String>,
    /// Its address, with the number of a version in place of an alias.
    pub(super) storage_uri: Option<String>,
    pub(super) pins: Vec<ModelPin>,
    /// The URL that reaches it whatever its share, if it has one.
    pub(super) url: Option<String>,
}

impl Revision {
    pub(super) fn latest(status: &ServiceStatus) -> Self {
        let Some(predictor) = status.components.get(&Component::Predictor) else {
            return Self::default();
        };
        let name = predictor.latest_created_revision.clone();
        let is_latest = |other: &String| name.as_ref() == Some(other);
        let revision = predictor.revisions.iter().find(|revision| is_latest(&revision.name));
        let mut targets = predictor.traffic.iter().filter(|it| is_latest(&it.revision_name));
        Self {
            storage_uri: revision.and_then(|revision| revision.storage_uri.clone()),
            pins: revision.map(|revision| revision.pins.clone()).unwrap_or_default(),
            url: targets.find_map(|target| target.url.clone()),
            name,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_comes_first_and_details_last() {
        let entries = [("class", "Ridge"), ("format", "sklearn"), ("file", "model.pkl")];
        let chosen = entries.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        assert_eq!(describe(&chosen), "file: model.pkl, format: sklearn, class: Ridge");
    }
}
