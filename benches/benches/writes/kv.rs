//! The part of etcd's gRPC API that a put needs (`etcdserverpb.KV/Put` of etcd's `rpc.proto`).

use std::time::{Duration, Instant};

use http::uri::PathAndQuery;
use muster_trust::Dialer;
use tonic::client::Grpc;
use tonic::transport::Channel;

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The response's fields are ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// A client of etcd.
#[derive(Debug, Clone)]
pub(super) struct Client(Channel);

impl Client {
    /// Connects to the member at HOST:PORT in the same way as Muster's clients.
    pub(super) fn new(dialer: &Dialer, address: &str) -> Self {
        Self(dialer.channel(&dialer.endpoint(address).expect("an address")))
    }

    /// Puts a value and waits until it is committed. Failures are retried for as long as Muster's
    /// client would.
    pub(super) async fn put(&self, key: Vec<u8>, value: Vec<u8>) {
        let request = PutRequest { key, value };
        let begin = Instant::now();
        while let Err(status) = self.try_to_put(request.clone()).await {
            assert!(begin.elapsed() < Duration::from_secs(15), "etcd takes no writes: {status}");
            eprintln!("etcd did not take a write, which is tried again: {status}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn try_to_put(&self, request: PutRequest) -> Result<(), tonic::Status> {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        let codec = tonic_prost::ProstCodec::<PutRequest, PutResponse>::default();
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        grpc.unary(tonic::Request::new(request), path, codec).await.map(|_| ())
    }
}
