//! The gRPC service that serves local stores to other machines.

use std::sync::Arc;

use muster_proto::v1::GetBlobsRequest;
use muster_proto::v1::blobs_server::Blobs;
use tonic::{Request, Response, Status};

use crate::request::{BlobRequest, Chunks, Collection, Source};

/// Routes each request to the store for its collection.
///
/// It does not check who is calling: the server that registers it must do that.
#[derive(Debug, Clone, Default)]
pub struct BlobService {
    pub data_sets: Option<Arc<dyn Source>>,
    pub folders: Option<Arc<dyn Source>>,
    pub images: Option<Arc<dyn Source>>,
    pub models: Option<Arc<dyn Source>>,
    pub trees: Option<Arc<dyn Source>>,
}

#[tonic::async_trait]
impl Blobs for BlobService {
    type GetBlobsStream = Chunks;

    async fn get_blobs(
        &self,
        request: Request<GetBlobsRequest>,
    ) -> Result<Response<Chunks>, Status> {
        let request = BlobRequest::try_from(request.into_inner())?;
        let source = match request.collection {
            Collection::Folder(_) => &self.folders,
            Collection::ImagePull(_) => &self.images,
            Collection::Model(_) => &self.models,
            Collection::Tree => &self.trees,
            Collection::DataSet(_) => &self.data_sets,
        };
        match source {
            Some(source) => source.get(request).await.map(Response::new),
            None => Err(Status::not_found("this machine does not serve that kind of collection")),
        }
    }
}
