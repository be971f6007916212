//! Another machine as a source of blobs.

use std::fmt;

use futures_util::stream::StreamExt as _;
use muster_proto::v1::GetBlobsRequest;
use muster_proto::v1::blobs_client::BlobsClient;
use tonic::Status;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use crate::request::{BlobRequest, Chunks, Source};

/// A client for the blobs of an agent or member.
pub struct Peer<I> {
    connection: InterceptedService<Channel, I>,
}

impl<I> Peer<I> {
    /// A client on a connection whose interceptor adds the caller's credentials.
    pub fn new(connection: InterceptedService<Channel, I>) -> Self {
        Self { connection }
    }
}

impl<I> fmt::Debug for Peer<I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").finish_non_exhaustive()
    }
}

#[tonic::async_trait]
impl<I: Interceptor + Clone + Send + Sync + 'static> Source for Peer<I> {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let mut client = BlobsClient::new(self.connection.clone());
        Ok(client.get_blobs(GetBlobsRequest::from(request)).await?.into_inner().boxed())
    }
}
