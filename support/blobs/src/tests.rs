//! Requests over real connections.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use muster_proto::v1::blobs_server::BlobsServer;
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Status};

use crate::{
    BlobChunk, BlobRequest, BlobService, Chunks, Collection, Digest, Peer, Selection, Source,
};

/// Responds with the request that it received.
#[derive(Debug)]
struct Echo;

#[tonic::async_trait]
impl Source for Echo {
    async fn get(&self, request: BlobRequest) -> Result<Chunks, Status> {
        let chunk = BlobChunk { data: format!("{request:?}").into(), ..BlobChunk::default() };
        Ok(stream::iter([Ok(chunk)]).boxed())
    }
}

fn folder_request() -> BlobRequest {
    let selection = Selection::Digests(vec![Digest::of(b"a"), Digest::of(b"b")]);
    BlobRequest { collection: Collection::Folder(Digest::of(b"list")), selection, offset: 0 }
}

fn image_request(selection: Selection) -> BlobRequest {
    BlobRequest { collection: Collection::ImagePull("job image".into()), selection, offset: 7 }
}

/// Sends a request to a server with these routes, and returns the data of the response.
async fn call(routes: Routes, request: BlobRequest) -> Result<String, Status> {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = format!("http://{}", incoming.local_addr().unwrap());
    let channel = Channel::from_shared(address).unwrap().connect_lazy();
    let peer = Peer::new(InterceptedService::new(channel, Ok::<Request<()>, Status>));
    let response = async {
        let chunks: Vec<BlobChunk> = peer.get(request).await?.try_collect().await?;
        Ok(chunks.iter().map(|chunk| String::from_utf8_lossy(&chunk.data)).collect::<String>())
    };
    tokio::select! {
        ended = Server::builder().add_routes(routes).serve_with_incoming(incoming) => panic!("{ended:?}"),
        response = response => response,
    }
}

#[tokio::test]
async fn requests_arrive_unchanged_at_a_peer() {
    let service = BlobService {
        folders: Some(Arc::new(Echo)),
        images: Some(Arc::new(Echo)),
        ..BlobService::default()
    };
    let routes = Routes::new(BlobsServer::new(service));
    for request in [
        folder_request(),
        image_request(Selection::Name("manifests/latest".into())),
        image_request(Selection::Digests(vec![Digest::Sha512([1; 64])])),
    ] {
        assert_eq!(call(routes.clone(), request.clone()).await.unwrap(), format!("{request:?}"));
    }
}

#[tokio::test]
async fn a_collection_without_a_store_is_not_found() {
    let service = BlobService { folders: Some(Arc::new(Echo)), ..BlobService::default() };
    let request = image_request(Selection::Name("manifests/latest".into()));
    let status = call(Routes::new(BlobsServer::new(service)), request).await.unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
}
