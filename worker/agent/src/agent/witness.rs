//! The listener for other agents, and the witness service that tells them whether this agent can
//! reach a leader.

use std::net::IpAddr;
use std::sync::Arc;

use muster_agent_core::{LeaderStatus, LeaseTracker};
use muster_blobs::{BlobService, Digest};
use muster_proto::MAX_MESSAGE_BYTES;
use muster_proto::v1 as wire;
use muster_proto::v1::blobs_server::BlobsServer;
use muster_proto::v1::witness_server::{Witness, WitnessServer};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::machine::clock::since_boot;
use muster_trust::{Credentials, Identity, Listener, ListenerLimits, Peer, Subject};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, InterceptorLayer};
use tonic::{Request, Response, Status};
use tracing::warn;

use super::daemon::Error;

const WITNESS: TaskKind = TaskKind { name: "witness", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The agent's self-fencing state, shared by the main loop and the witness service.
pub(super) type SharedLeaseTracker = Arc<Mutex<LeaseTracker>>;

#[derive(Debug)]
struct WitnessService(SharedLeaseTracker);

#[tonic::async_trait]
impl Witness for WitnessService {
    async fn ask(&self, _: Request<wire::AskRequest>) -> Result<Response<wire::AskReply>, Status> {
        let lease_tracker = self.0.lock();
        let leader = lease_tracker.witness(since_boot()) == LeaderStatus::Leader;
        Ok(Response::new(wire::AskReply { leader }))
    }
}

/// Rejects all peers except the agents of this cluster, and its members, which take sent folders
/// back after a restore.
fn check_peer(request: Request<()>) -> Result<Request<()>, Status> {
    let peer = request.extensions().get::<Peer>();
    let is_in_cluster = peer.is_some_and(|peer| match &peer.subject {
        Some(subject) => matches!(subject, Subject::Agent { .. } | Subject::Member { .. }),
        // A plain-text listener is only ever bound to loopback.
        None => !peer.is_tls,
    });
    if is_in_cluster {
        return Ok(request);
    }
    Err(Status::permission_denied("only agents and members of this cluster may use this service"))
}

/// Rejects a peer without a certificate, unless it presents the same token as this agent. Without
/// TLS, every local user can connect.
#[derive(Debug, Clone)]
struct TokenCheck(Option<Digest>);

impl TokenCheck {
    fn new(own: &Credentials) -> Self {
        Self(own.clone().call(Request::new(())).ok().as_ref().and_then(token_of))
    }
}

impl Interceptor for TokenCheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let peer = request.extensions().get::<Peer>();
        let has_certificate = peer.is_some_and(|peer| peer.subject.is_some());
        if has_certificate || (self.0.is_some() && token_of(&request) == self.0) {
            return Ok(request);
        }
        Err(Status::unauthenticated("without TLS, this service needs the cluster's token"))
    }
}

/// Returns the digest of a request's token, so that the time of a comparison reveals nothing.
fn token_of(request: &Request<()>) -> Option<Digest> {
    Some(Digest::of(request.metadata().get("authorization")?.as_bytes()))
}

/// A listener that is bound but not yet serving.
#[derive(Debug)]
pub(super) struct PeerListener {
    listener: TcpListener,
    identity: Option<Identity>,
    /// The HOST:PORT address to announce.
    pub(super) address: String,
    /// The bound port, to be reused after a restart.
    pub(super) port: u16,
}

impl PeerListener {
    /// Binds a listener to the node's address. Without TLS it binds only to loopback, and returns
    /// `None` for other addresses. `required_port` must be bound if it is given. Otherwise
    /// `previous_port` is preferred, because other agents already know it.
    ///
    /// # Errors
    /// When `required_port` cannot be bound.
    pub(super) async fn bind(
        host: &str,
        required_port: Option<u16>,
        previous_port: Option<u16>,
        identity: Option<&Identity>,
    ) -> Result<Option<Self>, Error> {
        let Ok(ip) = host.parse::<IpAddr>() else { return Ok(None) };
        if identity.is_none() && !ip.is_loopback() {
            return Ok(None);
        }

        let preferred_port = required_port.or(previous_port).unwrap_or(0);
        let listener = match TcpListener::bind((ip, preferred_port)).await {
            Err(_) if required_port.is_none() => TcpListener::bind((ip, 0)).await,
            bound => bound,
        };
        let port = listener.as_ref().ok().and_then(|listener| listener.local_addr().ok());
        match (listener, port) {
            (Ok(listener), Some(address)) => Ok(Some(Self {
                listener,
                identity: identity.cloned(),
                address: address.to_string(),
                port: address.port(),
            })),
            (Err(source), _) if required_port.is_some() => {
                Err(Error::PeerPort { ip, port: preferred_port, source })
            }
            (listener, _) => {
                let error = listener.err();
                warn!(%ip, ?error, "no listener for other agents; they will not ask this one for a \
                    leader");
                Ok(None)
            }
        }
    }

    /// Starts serving. Every service on this listener is for the cluster's own machines only.
    pub(super) fn open(
        self,
        lease_tracker: &SharedLeaseTracker,
        blobs: BlobService,
        credentials: &Credentials,
        tasks: &Tasks,
    ) {
        let limits =
            ListenerLimits { authenticated: 4_096, anonymous: 64, ..ListenerLimits::grpc() };
        let listener = match &self.identity {
            Some(identity) => Listener::tls(self.listener, identity, limits),
            None => Listener::plain(self.listener, limits),
        };
        let service = WitnessServer::new(WitnessService(Arc::clone(lease_tracker)));
        let blobs = BlobsServer::new(blobs).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let blobs = InterceptedService::new(blobs, TokenCheck::new(credentials));
        tasks.spawn(WITNESS, async move {
            let (incoming, driven) = listener.open();
            let served = tonic::transport::Server::builder()
                .max_concurrent_streams(8)
                .layer(InterceptorLayer::new(check_peer))
                .add_service(service)
                .add_service(blobs)
                .serve_with_incoming(incoming);
            tokio::select! {
                served = served => served,
                never = driven => never,
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_certificate_only_the_agents_own_token_opens_its_files() {
        let credentials = |token| Credentials::plain(token).unwrap();
        let request = |token| credentials(token).call(Request::new(())).unwrap();
        let mut check = TokenCheck::new(&credentials("own"));

        let requests = [request("own"), request("other"), Request::new(())];
        assert_eq!(requests.map(|request| check.call(request).is_ok()), [true, false, false]);
        assert!(TokenCheck(None).call(Request::new(())).is_err());
    }
}
