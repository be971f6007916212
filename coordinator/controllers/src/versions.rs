//! Looks up the versions of uploaded pipelines.

use muster_kinds::pipelines::{VERSIONS, VersionReference, VersionSpec};
use muster_model::{ObjectKey, Uid, UnreadableManifest};
use muster_state::{Owned, State};
use serde::Deserialize;

/// A version of a pipeline.
#[derive(Debug, Clone)]
pub struct PipelineVersion {
    /// The uid of the PipelineVersion object.
    pub id: Uid,
    /// The spec of the version.
    pub spec: VersionSpec,
}

/// The part of a version's spec that names its pipeline.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PipelineName {
    pipeline_name: String,
}

/// Returns the referenced version, or the pipeline's newest one if the reference names no version.
///
/// # Errors
/// The version does not parse.
pub fn pipeline_version(
    state: &State,
    reference: &VersionReference,
) -> Result<Option<PipelineVersion>, UnreadableManifest> {
    let VersionReference { pipeline_id, pipeline_version_id } = reference;
    let key = match &**pipeline_version_id {
        "" => state.object_by_uid(&Uid(pipeline_id.clone())).and_then(|key| newest(state, key)),
        id => state.object_by_uid(&Uid(id.to_owned())),
    };
    let Some(key) = key.filter(|key| key.resource == VERSIONS) else { return Ok(None) };
    let Some(object) = state.tables().objects.get(key) else { return Ok(None) };
    Ok(Some(PipelineVersion { id: object.uid.clone(), spec: object.spec(key)? }))
}

fn newest<'s>(state: &'s State, pipeline: &ObjectKey) -> Option<&'s ObjectKey> {
    let is_owned = |key: &ObjectKey| {
        let version = Owned::Object(key.clone());
        state.owners_of(&version).iter().any(|owner| state.object_by_uid(owner) == Some(pipeline))
    };

    let versions = state.objects_in(VERSIONS, &pipeline.namespace);
    let versions = versions.filter(|(key, object)| match object.spec::<PipelineName>(key) {
        Ok(spec) => spec.pipeline_name == pipeline.name,
        // An older version must not run in place of an unreadable one.
        Err(_) => is_owned(key),
    });
    versions.max_by_key(|(_, object)| object.created).map(|(key, _)| key)
}
