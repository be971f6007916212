//! Pipeline packages, the output of the KFP SDK's compiler.

use muster_pipelines::Problems;
use serde_json::Value;
use thiserror::Error;

use super::{legacy_component, schema};
use crate::parse::document::{self, Dialect, read};

/// A compiled pipeline and its optional platform spec.
#[derive(Debug, Clone, PartialEq)]
pub struct Package {
    /// The pipeline spec.
    pub pipeline: Value,
    /// The platform spec, or null.
    pub platform: Value,
}

/// Why a text is not a compiled pipeline.
#[derive(Debug, Error)]
pub enum PackageError {
    /// It is neither YAML nor JSON.
    #[error("this is not a compiled pipeline: {0}")]
    Syntax(#[from] document::Error),
    /// A document is neither a pipeline nor a platform spec.
    #[error(
        "this is not a compiled pipeline: a document has neither pipelineInfo nor platforms; \
         compile it with kfp 2"
    )]
    UnknownDocument,
    /// It is a workflow of Argo or Tekton.
    #[error(
        "this is an Argo or Tekton workflow, the format of Kubeflow Pipelines 1 (KFP 1), which \
         Muster does not run. Port its Python source to kfp 2; `muster pipeline run --dry-run \
         SOURCE.py` lists the calls to replace"
    )]
    Version1,
    /// It has two pipelines, or two platform specs.
    #[error("this is not a compiled pipeline: there are two documents for the {0}")]
    Duplicate(&'static str),
    /// It has no pipeline.
    #[error("this is not a compiled pipeline: there is no document with pipelineInfo")]
    NoPipeline,
    /// It is a `component.yaml` of Kubeflow Pipelines 1 that cannot be converted.
    #[error("this component cannot be used: {0}")]
    Component(#[from] Problems),
}

impl Package {
    /// Whether a document is a compiled pipeline, or a component of Kubeflow Pipelines 1.
    pub fn is_pipeline(document: &Value) -> bool {
        ["pipelineInfo", "pipeline_info"].iter().any(|name| !document[*name].is_null())
            || legacy_component::is_component(document)
    }

    /// Reads the text of a package. A component of Kubeflow Pipelines 1 is converted.
    ///
    /// # Errors
    /// It is not a compiled pipeline.
    pub fn read(text: &[u8]) -> Result<Self, PackageError> {
        let documents = read(text, Dialect::Python)?;
        let mut package = Self { pipeline: Value::Null, platform: Value::Null };
        for document in documents {
            let mut value = document.value;
            if legacy_component::is_component(&value) {
                value = legacy_component::convert(&value)?;
            }
            let (slot, name) = if Self::is_pipeline(&value) {
                (&mut package.pipeline, "pipeline")
            } else if value["platforms"].is_object() {
                (&mut package.platform, "platform")
            } else if is_workflow(&value) {
                return Err(PackageError::Version1);
            } else {
                return Err(PackageError::UnknownDocument);
            };
            if !slot.is_null() {
                return Err(PackageError::Duplicate(name));
            }
            *slot = value;
        }
        if package.pipeline.is_null() {
            return Err(PackageError::NoPipeline);
        }
        Ok(package)
    }

    /// Returns the package with its known fields in `camelCase`, as the SDK writes them.
    #[must_use]
    pub fn respelled(&self) -> Self {
        schema::respell_package(self)
    }
}

fn is_workflow(document: &Value) -> bool {
    let version = document["apiVersion"].as_str().and_then(|version| version.split_once('/'));
    matches!(version, Some(("argoproj.io" | "tekton.dev", _)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_may_be_called_as_they_like() {
        let text = "pipelineInfo: {name: a}\nx: {n: 1, y: [n, \"no\", no]}\n";
        let package = Package::read(text.as_bytes()).unwrap();
        assert_eq!(package.pipeline["x"], serde_json::json!({"n": 1, "y": ["n", "no", false]}));
    }
}
