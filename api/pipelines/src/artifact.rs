//! Artifacts, and the inputs and outputs of a task.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::pipeline::Parameters;
use crate::platform::PodSettings;

/// A file or folder that a step produced or that an importer named.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Artifact {
    /// The identity of the artifact. Artifacts with equal content can have different ids.
    pub id: String,
    /// The name of the output that produced it.
    pub name: String,
    /// The artifact type, as written in the pipeline spec.
    pub r#type: Value,
    /// The location: an absolute path or a URI.
    pub uri: String,
    /// Metadata from the spec or from the step.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub metadata: Map<String, Value>,
    /// Whether the step wrote no file, so that the metadata is all there is, as with metrics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_file: bool,
    /// The task that has declared it, and has given it neither a file nor metadata.
    #[serde(skip)]
    pub unwritten_by: Option<String>,
    /// The bytes in its files, as the node of the step's first rank has measured them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<u64>,
}

impl Artifact {
    /// Returns the `RuntimeArtifact` message that steps receive.
    pub(crate) fn to_runtime(&self) -> Value {
        json!({
            "name": self.id,
            "type": self.r#type,
            "uri": self.uri,
            "metadata": self.metadata,
        })
    }
}

/// The resolved inputs of a task. A missing input counts as null.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Inputs {
    /// Parameter values by input name.
    pub parameters: Parameters,
    /// Artifacts by input name.
    pub artifacts: Artifacts,
    /// The task's settings from the platform spec.
    pub settings: PodSettings,
}

/// Artifacts by the name of the input or output.
pub type Artifacts = BTreeMap<String, Vec<Artifact>>;

/// The outputs that a task produced.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Outputs {
    /// Parameter values by output name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: Parameters,
    /// Artifacts by output name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub artifacts: Artifacts,
}
