//! torchft's `LighthouseService`, for the programs of one replica.
//!
//! torchft does not retry a call whose connection breaks. So the service runs in the shim, which
//! lives as long as the program, and holds calls while the agent or the leader is unreachable (ADR
//! 25).

mod groups;
mod uplink;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use muster_agent_core::launch::value_of;
use muster_model::LighthouseSettings;
use muster_proto::torchft::lighthouse_service_server::{
    LighthouseService, LighthouseServiceServer,
};
use muster_proto::torchft::{HeartbeatReply, HeartbeatRequest, Member, QuorumReply, QuorumRequest};
use muster_proto::v1 as wire;
use muster_shim::machine::processes;
use muster_shim::record::Launch;
use muster_shim::{AGENT_SOCKET, log_error};
use prost::Message as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tonic::{Request, Response, Status};

use self::groups::Groups;

/// The request size limit. Versions of torchft after 0.2.0 send about 100 bytes for each rank of
/// the group.
const MAX_REQUEST_BYTES: usize = 1 << 20;

/// Serves on a new thread until the process exits. Returns the address.
pub(crate) fn serve(launch: &Launch, settings: LighthouseSettings) -> io::Result<SocketAddr> {
    let rank_socket = value_of(&launch.node.agent, AGENT_SOCKET).map(Path::new);
    // A confined shim reaches only the directory of the ranks' socket.
    let levels = if launch.isolation.is_some() { 1 } else { 2 };
    let data_dir = rank_socket.and_then(|socket| socket.ancestors().nth(levels));
    let data_dir = data_dir.ok_or_else(|| io::Error::other("the agent has no socket"))?.to_owned();
    let runtime = muster_service::current_thread_runtime()?;
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let address = listener.local_addr()?;
    let groups = Arc::new(Groups::new(settings.heartbeat_timeout));
    let id = launch.spec.id;
    let fence = launch.spec.fence;
    let replica = wire::ReplicaRef {
        job: id.job.0,
        rank: id.rank.0,
        attempt: fence.attempt.0,
        generation: fence.generation.0,
    };
    let marker = launch.marker.clone();
    thread::Builder::new().name("lighthouse".into()).spawn(move || {
        runtime.block_on(async {
            tokio::join!(
                accept(listener, &groups, &marker),
                uplink::run(&data_dir, replica, &groups)
            )
        })
    })?;
    Ok(address)
}

async fn accept(mut listener: TcpListener, groups: &Arc<Groups>, marker: &str) {
    let mut connections = JoinSet::new();
    let mut has_refused = false;
    loop {
        let (stream, peer) = axum::serve::Listener::accept(&mut listener).await;
        while connections.try_join_next().is_some() {}
        if let Err(error) = admit(&stream, marker) {
            if !std::mem::replace(&mut has_refused, true) {
                log_error(format_args!("the lighthouse has refused a connection: {error}"));
            }
            // Give priority to the replica's own calls.
            tokio::task::yield_now().await;
            continue;
        }
        let service = LighthouseServiceServer::new(Connection { peer, groups: Arc::clone(groups) });
        let service =
            TowerToHyperService::new(service.max_decoding_message_size(MAX_REQUEST_BYTES));
        let server = http2::Builder::new(TokioExecutor::new());
        connections.spawn(server.serve_connection(TokioIo::new(stream), service));
    }
}

/// Authenticates the caller by the owner of its socket, because torchft sends no credentials and
/// logs the lighthouse's URL.
fn admit(stream: &TcpStream, marker: &str) -> io::Result<()> {
    let socket = muster_trust::socket_of(stream.peer_addr()?, stream.local_addr()?)?;
    let user = socket.ok_or(io::ErrorKind::ConnectionReset)?.uid;
    if !processes::is_own_user(marker, user) {
        return Err(io::Error::other(format!("user {user} runs no process of this replica")));
    }
    stream.set_nodelay(true)
}

struct Connection {
    peer: SocketAddr,
    groups: Arc<Groups>,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.groups.connection_closed(self.peer);
    }
}

#[tonic::async_trait]
impl LighthouseService for Connection {
    async fn quorum(
        &self,
        request: Request<QuorumRequest>,
    ) -> Result<Response<QuorumReply>, Status> {
        let member = request.into_inner().member;
        let decoded = Member::decode(&*member);
        let name = decoded.map_err(|error| Status::invalid_argument(error.to_string()))?.replica_id;
        let quorum = self.groups.wait_for_quorum(self.peer, name, member).await?;
        Ok(Response::new(QuorumReply { quorum }))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        self.groups.record_heartbeat(self.peer, request.into_inner().replica_id, None)?;
        Ok(Response::new(HeartbeatReply {}))
    }
}
