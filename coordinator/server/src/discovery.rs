//! Tells clients that know only a URL how to reach the cluster and how to trust it.

use axum::extract::State;
use axum::extract::connect_info::ConnectInfo;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use muster_driver::Driver;
use muster_trust::{CaCertificate, ClusterInfo, Peer, PublicUrl};

use crate::config::HttpScope;

/// The source of the [`ClusterInfo`] that this member serves.
#[derive(Debug, Clone)]
pub(crate) struct Discovery {
    pub(crate) public_url: Option<PublicUrl>,
    pub(crate) public_grpc_url: Option<PublicUrl>,
    pub(crate) driver: Driver,
    /// The cluster's authority, or `None` if the gRPC API has no TLS.
    pub(crate) authority: Option<CaCertificate>,
    /// This member's advertised `HOST:PORT`.
    pub(crate) address: String,
    pub(crate) grpc_port: Option<u16>,
    pub(crate) http_scope: HttpScope,
    pub(crate) gateway: String,
}

impl Discovery {
    /// Returns the URLs of the gRPC API. This member is first, because it is known to be up.
    fn servers(&self) -> String {
        if let Some(url) = &self.public_grpc_url {
            return format!("https://{}", url.host_and_port());
        }

        let mut servers = vec![format!("https://{}", self.address)];
        self.driver.read_applied(|state| {
            for (_, member) in state.tables().members.iter() {
                if !member.address.is_empty() && member.address != self.address {
                    servers.push(format!("https://{}", member.address));
                }
            }
        });
        servers.join(",")
    }
}

pub(crate) async fn describe(
    State(discovery): State<Discovery>,
    ConnectInfo(peer): ConnectInfo<Peer>,
) -> Response {
    let Some(authority) = discovery.authority.clone() else {
        let message = "this coordinator serves only its own machine; start it with --tls\n";
        return (StatusCode::NOT_FOUND, message).into_response();
    };

    let info = ClusterInfo {
        server: discovery.servers(),
        authority,
        public_url: discovery.public_url.as_ref().map(ToString::to_string),
        gateway: discovery.gateway.clone(),
        is_grpc_port: Some(peer.at.port()) == discovery.grpc_port,
        serves_http_apis: discovery.http_scope.includes(peer.at.ip()),
    };
    match serde_json::to_string(&info) {
        Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
