//! The objects of an uploaded pipeline. They get the same names from the command line, the web
//! page and the API of Kubeflow Pipelines.

use muster_kinds::pipelines::Package;
use muster_model::{MetaField, Metadata, ObjectMeta, owned_by};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

/// The API version of pipelines and their versions.
pub const API_VERSION: &str = "pipelines.kubeflow.org/v2beta1";
/// The longest name of a pipeline or a version, in characters.
pub const MAX_NAME_CHARS: usize = 128;

/// Returns the manifest of a pipeline that has no version yet.
pub fn pipeline_manifest(display_name: &str) -> Value {
    json!({
        "apiVersion": API_VERSION,
        "kind": "Pipeline",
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
            let owners = owned_by(API_VERSION, "Pipeline", self.pipeline, uid);
            metadata.set_meta(MetaField::OwnerReferences, owners);
        }

        let mut spec = json!({"displayName": self.display_name});
        set_if_not_empty(&mut spec, "description", self.description);
        set_version_contents(&mut spec, self.pipeline, self.package.clone());
        json!({
            "apiVersion": API_VERSION,
            "kind": "PipelineVersion",
            "metadata": metadata,
            "spec": spec,
        })
    }
}

/// Adds the package, and the object name of its pipeline, to the spec of a version.
pub fn set_version_contents(spec: &mut Value, pipeline: &str, package: Package) {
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

/// Returns the object name of a version of a pipeline.
pub fn version_object_name(pipeline: &str, display_name: &str) -> String {
    // The space keeps the name unique across pipelines, because the object name of a pipeline
    // cannot contain one.
    object_name(&format!("{pipeline} {display_name}"))
}

/// Derives a valid object name from an arbitrary display name, deterministically.
pub fn object_name(display_name: &str) -> String {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
    let name: String = display_name.chars().map(sanitize).take(40).collect();
    let name = name.trim_matches('-');
    if name == display_name {
        return name.to_owned();
    }
    let hash = format!("{:016x}", xxh3_64(display_name.as_bytes()));
    format!("{name}-{}", &hash[..8]).trim_start_matches('-').to_owned()
}

/// Sets a field unless `text` is empty, because protojson omits unset fields.
pub fn set_if_not_empty(object: &mut Value, field: &str, text: &str) {
    if !text.is_empty() {
        object[field] = text.into();
    }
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

    #[test]
    fn objects_are_called_after_what_people_say() {
        assert_eq!(object_name("mnist-2"), "mnist-2");
        let names = ["Mnist 2", "mnist 2", "é", &"x".repeat(90)].map(object_name);
        for name in &names {
            assert!(name.len() < 50 && muster_model::is_dns1123_subdomain(name), "{name}");
        }
        assert_ne!(names[0], names[1]);
        assert!(names[0].starts_with("mnist-2-"));
    }
}
