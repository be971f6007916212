//! The versions of uploaded pipelines.

use muster_kinds::pipeline::{VERSIONS, VersionReference, VersionSpec};
use muster_model::{ObjectKey, Uid};
use muster_state::State;
use serde::Deserialize;

/// A version of a pipeline.
#[derive(Debug, Clone)]
pub struct PipelineVersion {
    /// Its uid.
    pub id: Uid,
    /// What it says.
    pub spec: VersionSpec,
}

/// What of a version says whose it is.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Of {
    pipeline_name: String,
}

/// The version that is meant, or the newest one if none is.
#[must_use]
pub fn pipeline_version(state: &State, reference: &VersionReference) -> Option<PipelineVersion> {
    let VersionReference { pipeline_id, pipeline_version_id } = reference;
    let key = match &**pipeline_version_id {
        "" => newest(state, state.object_by_uid(&Uid(pipeline_id.clone()))?)?,
        id => state.object_by_uid(&Uid(id.to_owned()))?,
    };
    let object = state.tables().objects.get(key).filter(|_| key.resource == VERSIONS)?;
    Some(PipelineVersion { id: object.uid.clone(), spec: object.spec()? })
}

fn newest<'s>(state: &'s State, pipeline: &ObjectKey) -> Option<&'s ObjectKey> {
    let its = state.objects_in(VERSIONS, &pipeline.namespace).filter(|(_, object)| {
        object.spec::<Of>().is_some_and(|spec| spec.pipeline_name == pipeline.name)
    });
    its.max_by_key(|(_, object)| object.created).map(|(key, _)| key)
}
