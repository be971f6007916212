//! The objects of an uploaded pipeline, for the command line and the web page, which upload
//! without this API but must give them the same names.

use muster_kinds::pipelines::Package;
use muster_model::{MetaField, Metadata, ObjectMeta, owned_by};
use serde_json::{Value, json};

use super::experiments::set_if_not_empty;
use super::stored::{PIPELINE, VERSION, object_name};

/// The longest name of a pipeline or a version, in characters.
pub const MAX_NAME_CHARS: usize = 128;

/// Returns the manifest of a pipeline that has no version yet.
pub fn pipeline_manifest(display_name: &str) -> Value {
    json!({
        "apiVersion": PIPELINE.api_version,
        "kind": PIPELINE.kind,
        "metadata": {"name": object_name(display_name)},
        "spec": {"displayName": display_name},
    })
}

/// A version to add to a pipeline.
#[derive(Debug, Clone, Copy)]
pub struct NewVersion<'v> {
    /// The object name of the pipeline.
    pub pipeline: &'v str,
    /// The name of the version that users see.
    pub display_name: &'v str,
    pub description: &'v str,
    pub package: &'v Package,
}

impl NewVersion<'_> {
    /// Returns the manifest. With the uid of its pipeline, the version is deleted with that
    /// pipeline. Only a dry run for a new pipeline has no uid.
    pub fn manifest(&self, pipeline_uid: Option<&str>) -> Value {
        let name = version_object_name(self.pipeline, self.display_name);
        let mut metadata = Metadata(json!({"name": name}));
        if let Some(uid) = pipeline_uid {
            let owners = owned_by(PIPELINE.api_version, PIPELINE.kind, self.pipeline, uid);
            metadata.set_meta(MetaField::OwnerReferences, owners);
        }

        let mut spec = json!({"displayName": self.display_name});
        set_if_not_empty(&mut spec, "description", self.description);
        set_version_contents(&mut spec, self.pipeline, self.package.clone());
        json!({
            "apiVersion": VERSION.api_version,
            "kind": VERSION.kind,
            "metadata": metadata,
            "spec": spec,
        })
    }
}

/// Adds the package, and the object name of its pipeline, to the spec of a version.
pub(super) fn set_version_contents(spec: &mut Value, pipeline: &str, package: Package) {
    spec["pipelineName"] = pipeline.into();
    spec["pipelineSpec"] = package.pipeline;
    if package.platform.is_object() {
        spec["platformSpec"] = package.platform;
    }
}

/// Returns the name for the version after those with the given names: `v1`, `v2` and so on.
///
/// Two people who save at once get the same name, so that only one of them succeeds.
pub fn next_version_name(existing: &[String]) -> String {
    let numbers = existing.iter().filter_map(|name| name.strip_prefix('v')?.parse::<usize>().ok());
    let highest = numbers.fold(existing.len(), usize::max);
    format!("v{}", highest.saturating_add(1))
}

pub(super) fn version_object_name(pipeline: &str, display_name: &str) -> String {
    // The space keeps the name unique across pipelines, because the object name of a pipeline
    // cannot contain one.
    object_name(&format!("{pipeline} {display_name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_version_has_a_number_that_none_has_yet() {
        let next = |names: &[&str]| {
            next_version_name(&names.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        assert_eq!(next(&[]), "v1");
        assert_eq!(next(&["first", "vision"]), "v3");
        assert_eq!(next(&["v7", "v2"]), "v8");
    }
}
