//! The `muster.dev/` keys of annotations, labels and taints, and the typed options that annotations
//! set.
//!
//! [`KEYS`] describes every key, and `docs/reference/annotations.md` is generated from it.
//! Admission checks a manifest against it and stores the annotations of pods in their [`canonical`]
//! spelling, which agents of every version understand. All other code reads annotations through
//! [`PodOptions`], [`JobOptions`] and [`ExperimentOptions`].

mod options;
mod reference;
mod registry;
#[cfg(test)]
mod tests;
mod value;

use std::collections::BTreeMap;

use serde_json::Value;

use crate::metadata::ObjectMeta;
use thiserror::Error;

pub use options::{ExperimentOptions, Folder, JobOptions, PodOptions, WarmStart, WorldSize};
pub use reference::reference;
pub use registry::*;
pub use value::{
    EnvironmentChoice, LauncherChoice, RuntimeChoice, ValueError, ValueType, Workspace, duration,
};

/// The prefix of all keys that Muster defines.
pub const PREFIX: &str = "muster.dev/";

/// KAI's annotation with which a pod requests a fraction of a GPU.
pub const GPU_FRACTION: &str = "gpu-fraction";

/// The annotation in which the coordinator lists the input artifacts of a pipeline's step that must
/// be on its node: a JSON object with the name of the input for each path.
pub const STEP_INPUTS: &str = "pipelines.muster.dev/inputs";

/// The annotation in which the coordinator names the node that has most of a step's inputs.
pub const STEP_NODE: &str = "pipelines.muster.dev/preferred-node";

/// An annotation that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("annotation {key}: {value:?} cannot be used; {problem}")]
pub struct InvalidAnnotation {
    /// The annotation's key.
    pub key: String,
    /// Its value as written.
    pub value: String,
    /// What is wrong with it.
    pub problem: ValueError,
}

/// Rewrites the values of known annotations in their canonical spelling, such as `true` for `Yes`.
/// Unknown keys and unusable values stay as they are.
pub fn canonical(mut annotations: BTreeMap<String, String>) -> BTreeMap<String, String> {
    for (key, value) in &mut annotations {
        if let Some(Ok(spelling)) = Key::find(key).map(|key| key.value_type.canonical(value)) {
            *value = spelling.to_owned();
        }
    }
    annotations
}

/// The canonical annotations of an object or a pod template that has not been through admission.
pub fn of_manifest(manifest: &Value) -> BTreeMap<String, String> {
    let entries = manifest.annotations().iter();
    let texts = entries.filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())));
    canonical(texts.collect())
}
