//! Puts a stored version of a model into the cache.

use muster_blobs::Digest;
use muster_model::LaunchSpec;
use muster_privileges::ownership;

use crate::child::TaskError;
use crate::provide::Node;
use crate::store::CacheLock;

/// Returns a lease of the cache's entry with the files of a sent folder. Its digest already fixes
/// them, and the coordinator has admitted only regular files.
pub(crate) fn unpack(
    node: &Node<'_>,
    spec: &LaunchSpec,
    folder: &str,
) -> Result<CacheLock, TaskError> {
    let key = Digest::of(format!("{}/{folder}", spec.job.namespace).as_bytes());
    let staging = node.store.stage(key)?;
    if let Some(lease) = node.store.lease(key) {
        return Ok(lease);
    }

    (node.progress)("fetching its model from the coordinator".to_owned());
    let files = staging.empty_folder()?;
    (node.unpack_folder)(spec, folder, &files).map_err(TaskError::Failed)?;
    if node.isolates_users {
        ownership::publish(&files)?;
    }
    Ok(node.store.commit(&staging, key)?)
}
