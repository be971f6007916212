//! Lists pods a chunk at a time, because a small job may have gigabytes of them.

use std::sync::Arc;

use muster_apimachinery::LabelSelector;
use muster_apiserver::{PodTemplates, pod_ranks, status_of};
use muster_kinds::Resource;
use muster_model::{JobId, ReplicaId};
use muster_proto::v1 as wire;
use muster_state::State;
use prost::Message as _;
use tonic::Status;

use super::api::ApiContext;
use super::objects::{LIST_CHUNK_BYTES, to_wire};
use super::selection::Selection;

/// Yields the pods that match a request, in at least one chunk.
pub(super) struct PodList {
    state: Arc<State>,
    resource: Resource,
    request: wire::ListRequest,
    labels: LabelSelector,
    /// The remaining pods, before filters. `None` after the last chunk.
    pods: Option<Box<dyn Iterator<Item = wire::Object> + Send>>,
}

impl PodList {
    pub(super) async fn open(
        context: &ApiContext,
        resource: Resource,
        request: wire::ListRequest,
        labels: LabelSelector,
    ) -> Result<Self, Status> {
        let state = context.driver.snapshot().await.map_err(|error| status_of(&error))?;
        let selection = Selection::new(&request, labels.clone());
        let jobs = tokio::task::block_in_place(|| {
            let mut jobs = selection.parents(&state);
            // A standalone pod is a job, and is listed even if it is archived.
            let archive = state.tables().archive.iter();
            let pods = archive.filter(|(_, job)| job.key.kind.0 == resource.info().kind);
            jobs.extend(pods.filter(|(_, job)| selection.is_in_scope(&job.key)).map(|(id, _)| *id));
            jobs
        });

        let context = context.clone();
        let snapshot = Arc::clone(&state);
        // An archived job stays unpacked for as long as its copy of the state exists.
        let pods_of = move |id| pods_of(context.clone(), State::clone(&snapshot), id);
        let pods = Box::new(jobs.into_iter().flat_map(pods_of));
        Ok(Self { state, resource, request, labels, pods: Some(pods) })
    }

    fn empty_reply(&self) -> wire::ListReply {
        let resource_version = self.state.applied().0;
        wire::ListReply { items: Vec::new(), resource_version, omitted: Some(0) }
    }

    fn next_chunk(&mut self) -> Option<wire::ListReply> {
        let mut pods = self.pods.take()?;
        let selection = Selection::new(&self.request, self.labels.clone());
        let mut chunk = self.empty_reply();
        let mut bytes = 0;
        while bytes < LIST_CHUNK_BYTES {
            let Some(mut pod) = pods.find(|pod| selection.matches(&self.state, self.resource, pod))
            else {
                return Some(chunk);
            };
            if self.request.refs_only {
                pod.json = Default::default();
            }
            bytes += pod.encoded_len();
            chunk.items.push(pod);
        }
        self.pods = Some(pods);
        Some(chunk)
    }
}

impl Iterator for PodList {
    type Item = wire::ListReply;

    fn next(&mut self) -> Option<Self::Item> {
        tokio::task::block_in_place(|| self.next_chunk())
    }
}

/// Returns the pods of a job in rank order. A standalone pod is its own only pod.
fn pods_of(context: ApiContext, state: State, id: JobId) -> impl Iterator<Item = wire::Object> {
    let ranks = state.job(id).map(pod_ranks);
    let mut templates = PodTemplates::default();
    ranks.into_iter().flatten().filter_map(move |rank| {
        if state.job(id)?.gang.is_own_replica() {
            return context.job(&state, id);
        }
        let replica = ReplicaId { job: id, rank };
        Some(to_wire(&templates.pod(&state, &context.pending_reasons, replica)?))
    })
}
