//! The directories of this node that other agents can fetch, and fetching theirs.

use std::io;
use std::path::Path;
use std::sync::Arc;

use muster_blobs::{BlobRequest, Chunks, Collection, Selection, Source};
use muster_disk::Durability;
use muster_files::MERGE_REQUEST_PREFIX;
use muster_folders::tree::{self, Overlap, Staging, Summary};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tonic::Status;

use super::data::{DataTree, NodeData};
use super::step_folders::StepFolders;
use crate::runtime::Runtime;

/// Names a directory in a request. The names of the variants change with the encoding of trees, so
/// that agents of other versions refuse each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum TreeName {
    /// The node's copy of the folder of a pipeline step, or else the original.
    #[serde(rename = "StepTree")]
    Step { namespace: String, path: String },
    /// A claim, a home, or the folder or the logs of a job.
    #[serde(rename = "DataTree")]
    Data(DataTree),
}

/// Fetches the union of a tree on several nodes, verifies it, and moves it to `target`, which must
/// be missing or empty. Of files with the same path, that of the first source counts.
pub(super) async fn fetch_tree(
    sources: &[Arc<dyn Source>],
    name: &TreeName,
    target: &Path,
    durability: Durability,
) -> Result<Summary, tree::Error> {
    // Any job of a namespace can move another user's directory into the folder of a step.
    let overlap = match name {
        TreeName::Step { .. } => Overlap::Strictest,
        TreeName::Data(_) => Overlap::Last,
    };
    let name = serde_json::to_string(name).map_err(io::Error::from)?;
    let selection = Selection::Name(name);
    let request = BlobRequest { collection: Collection::Tree, selection, offset: 0 };

    let target = target.to_owned();
    let mut staging = spawn_blocking(move || Staging::new(&target, overlap)).await??;
    for source in sources {
        let response = tokio::time::timeout(tree::STALL_TIMEOUT, source.get(request.clone())).await;
        staging = staging.receive(response.or(Err(tree::Error::Stalled))??).await?;
    }
    spawn_blocking(move || staging.commit(durability)).await?
}

/// This node's directories as a source for other agents.
#[derive(derive_more::Debug, Clone)]
#[debug("TreeSource {{ .. }}")]
pub(super) struct TreeSource {
    pub(super) steps: StepFolders,
    pub(super) data: Arc<NodeData>,
    pub(super) runtime: Arc<dyn Runtime>,
}

#[tonic::async_trait]
impl Source for TreeSource {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let is_for_merge = matches!(
            &request.selection,
            Selection::Name(name) if name.starts_with(MERGE_REQUEST_PREFIX)
        );
        if is_for_merge && let Some(copies) = self.runtime.folder_copies() {
            return copies.get(request).await;
        }

        let (Selection::Name(name), 0) = (request.selection, request.offset) else {
            return Err(Status::invalid_argument("request a whole tree, by name"));
        };
        let name: TreeName = serde_json::from_str(&name)
            .map_err(|_| Status::invalid_argument(tree::Error::OtherVersion.to_string()))?;

        let source = self.clone();
        Ok(tree::send(move |sender| match name {
            TreeName::Data(tree) => source.data.send(&tree, sender),
            TreeName::Step { namespace, path } => {
                source.steps.send(&namespace, &path, &*source.runtime, sender)
            }
        }))
    }
}
