//! Probes with the gRPC health protocol (`grpc.health.v1`), without TLS, like the kubelet's.

use std::io;
use std::time::Instant;

use muster_model::host_of;
use muster_shim::{PROBE_TIMEOUT_MESSAGE, PROBE_USER_AGENT};
use tokio::time::timeout_at;
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Why a probe has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{address}: {source}")]
    Connect { address: String, source: tonic::transport::Error },
    #[error("the server says {}", .0.as_str_name())]
    NotServing(ServingStatus),
    #[error("the server does not speak the health protocol of gRPC")]
    Unimplemented,
    #[error("{:?}: {}", .0.code(), .0.message())]
    Refused(tonic::Status),
    #[error("{}", PROBE_TIMEOUT_MESSAGE)]
    Timeout,
    #[error(transparent)]
    Runtime(#[from] io::Error),
}

/// Checks whether a service of a server is serving.
pub(crate) fn check(host: &str, port: u16, service: &str, until: Instant) -> Result<(), Error> {
    let response = muster_service::block_on(async {
        timeout_at(until.into(), status(host, port, service)).await
    })?;
    match response.unwrap_or(Err(Error::Timeout))? {
        ServingStatus::Serving => Ok(()),
        other => Err(Error::NotServing(other)),
    }
}

async fn status(host: &str, port: u16, service: &str) -> Result<ServingStatus, Error> {
    let address = format!("{}:{port}", host_of(host));
    let connect_error = |source| Error::Connect { address: address.clone(), source };
    let server = Endpoint::from_shared(format!("http://{address}"));
    let server =
        server.and_then(|server| server.user_agent(PROBE_USER_AGENT)).map_err(connect_error)?;
    let mut client = HealthClient::new(server.connect().await.map_err(connect_error)?);
    let request = HealthCheckRequest { service: service.to_owned() };
    match client.check(request).await {
        Ok(response) => Ok(response.into_inner().status()),
        Err(status) if status.code() == Code::Unimplemented => Err(Error::Unimplemented),
        Err(status) => Err(Error::Refused(status)),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::Server;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_service_is_healthy_when_its_server_says_so() {
        let (reporter, health) = tonic_health::server::health_reporter();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let serving = Server::builder()
            .add_service(health)
            .serve_with_incoming(TcpListenerStream::new(listener));
        let probe = async |service: &'static str| {
            let until = Instant::now() + Duration::from_secs(20);
            let run = move || check("127.0.0.1", port, service, until);
            tokio::task::spawn_blocking(run).await.unwrap().map_err(|error| error.to_string())
        };
        let conversation = async {
            assert_eq!(probe("").await, Ok(()));
            reporter.set_service_status("train", tonic_health::ServingStatus::NotServing).await;
            assert_eq!(probe("train").await, Err("the server says NOT_SERVING".into()));
            assert!(probe("other").await.unwrap_err().starts_with("NotFound"));
        };
        tokio::select! {
            ended = serving => panic!("the server has ended: {ended:?}"),
            () = conversation => {}
        }
        assert!(probe("").await.is_err(), "the server has ended");
    }
}
