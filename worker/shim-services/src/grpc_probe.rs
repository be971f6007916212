//! Probes by the health protocol of gRPC (`grpc.health.v1`), without TLS, as the kubelet makes them.

use std::time::Instant;

use muster_model::host_of;
use muster_shim::{NO_ANSWER, PROBE_AGENT};
use tokio::time::timeout_at;
use tonic::Code;
use tonic::transport::Endpoint;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// Asks a server whether one of its services is serving.
pub(crate) fn check(host: &str, port: u16, service: &str, until: Instant) -> Result<(), String> {
    muster_service::block_on(async {
        let answer = timeout_at(until.into(), status(host, port, service)).await;
        match answer.map_err(|_| NO_ANSWER.to_owned())?? {
            ServingStatus::Serving => Ok(()),
            other => Err(format!("the server says {}", other.as_str_name())),
        }
    })
    .map_err(|error| error.to_string())?
}

async fn status(host: &str, port: u16, service: &str) -> Result<ServingStatus, String> {
    let refused = |error: tonic::transport::Error| format!("{}:{port}: {error}", host_of(host));
    let server = Endpoint::from_shared(format!("http://{}:{port}", host_of(host)));
    let server = server.and_then(|server| server.user_agent(PROBE_AGENT)).map_err(refused)?;
    let mut client = HealthClient::new(server.connect().await.map_err(refused)?);
    let request = HealthCheckRequest { service: service.to_owned() };
    match client.check(request).await {
        Ok(answer) => Ok(answer.into_inner().status()),
        Err(status) if status.code() == Code::Unimplemented => {
            Err("the server does not speak the health protocol of gRPC".into())
        }
        Err(status) => Err(format!("{:?}: {}", status.code(), status.message())),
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
        let asked = async |service: &'static str| {
            let until = Instant::now() + Duration::from_secs(20);
            let asking = move || check("127.0.0.1", port, service, until);
            tokio::task::spawn_blocking(asking).await.unwrap()
        };
        let conversation = async {
            assert_eq!(asked("").await, Ok(()));
            reporter.set_service_status("train", tonic_health::ServingStatus::NotServing).await;
            assert_eq!(asked("train").await, Err("the server says NOT_SERVING".into()));
            assert!(asked("other").await.unwrap_err().starts_with("NotFound"));
        };
        tokio::select! {
            ended = serving => panic!("the server has ended: {ended:?}"),
            () = conversation => {}
        }
        assert!(asked("").await.is_err(), "the server has ended");
    }
}
