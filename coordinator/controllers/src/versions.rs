//! Looks up the versions of uploaded pipelines.

use muster_kinds::pipelines::{VERSIONS, VersionReference, VersionSpec};
use muster_model::{ObjectKey, Uid};
use muster_state::State;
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
pub fn pipeline_version(state: &State, reference: &VersionReference) -> Option<PipelineVersion> {
    let VersionReference { pipeline_id, pipeline_version_id } = reference;
    let key = match &**pipeline_version_id {
        "" => newest(state, state.object_by_uid(&Uid(pipeline_id.clone()))?)?,
        id => state.object_by_uid(&Uid(id.to_owned()))?,
    };
    if key.resource != VERSIONS {
        return None;
    }
    let object = state.tables().objects.get(key)?;
    Some(PipelineVersion { id: object.uid.clone(), spec: object.spec()? })
}

fn newest<'s>(state: &'s State, pipeline: &ObjectKey) -> Option<&'s ObjectKey> {
    let versions = state.objects_in(VERSIONS, &pipeline.namespace).filter(|(_, object)| {
        object.spec::<PipelineName>().is_some_and(|spec| spec.pipeline_name == pipeline.name)
    });
    versions.max_by_key(|(_, object)| object.created).map(|(key, _)| key)
}
