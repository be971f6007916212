//! Another machine as a source of blobs.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::stream::{StreamExt as _, TryStreamExt as _};
use muster_proto::v1::blobs_client::BlobsClient;
use muster_proto::v1::folder_parts_client::FolderPartsClient;
use muster_proto::v1::image_parts_client::ImagePartsClient;
use muster_proto::v1::{BlobChunk, GetBlobsRequest};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::legacy::{LegacyRequest, from_folder_part};
use crate::request::{BlobRequest, Chunks, Source};

/// A client for the blobs of an agent or member. It falls back to the older services if the peer
/// lacks `Blobs`.
pub struct Peer<I> {
    connection: InterceptedService<Channel, I>,
    is_legacy: AtomicBool,
}

impl<I> Peer<I> {
    /// A client on a connection whose interceptor adds the caller's credentials.
    pub fn new(connection: InterceptedService<Channel, I>) -> Self {
        Self { connection, is_legacy: AtomicBool::new(false) }
    }
}

impl<I> fmt::Debug for Peer<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").field("is_legacy", &self.is_legacy).finish_non_exhaustive()
    }
}

#[tonic::async_trait]
impl<I: Interceptor + Clone + Send + Sync + 'static> Source for Peer<I> {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        if !self.is_legacy.load(Ordering::Relaxed) {
            let mut client = BlobsClient::new(self.connection.clone());
            match client.get_blobs(GetBlobsRequest::from(request.clone())).await {
                Ok(response) => return Ok(response.into_inner().boxed()),
                // An older member denies agents and other members access to every service that it
                // does not know.
                Err(status)
                    if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) =>
                {
                    self.is_legacy.store(true, Ordering::Relaxed);
                }
                Err(status) => return Err(status),
            }
        }
        let connection = self.connection.clone();
        match LegacyRequest::try_from(request)? {
            LegacyRequest::Folder(request) => {
                let parts = FolderPartsClient::new(connection).get_parts(request).await?;
                Ok(parts.into_inner().map_ok(from_folder_part).boxed())
            }
            LegacyRequest::Image(request) => {
                let parts = ImagePartsClient::new(connection).get(request).await?.into_inner();
                Ok(parts
                    .map_ok(|part| BlobChunk { data: part.data, ..BlobChunk::default() })
                    .boxed())
            }
        }
    }
}
