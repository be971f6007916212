//! torchft's `LighthouseService`, for the programs of one replica.
//!
//! torchft does not repeat a call whose connection breaks. So the shim serves it, which lives as long as the program, and
//! holds calls while the agent or the leader is away (ADR 25).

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

/// The agent's socket for shims, in its data directory, which containers do not see.
pub const LIGHTHOUSE_SOCKET: &str = "lighthouse.sock";
/// The longest request, in bytes. After 0.2.0, torchft sends about 100 for each rank of the group.
const LONGEST: usize = 1 << 20;

/// Serves until the process ends. Answers the address.
pub(crate) fn serve(launch: &Launch, settings: LighthouseSettings) -> io::Result<SocketAddr> {
    let of_ranks = value_of(&launch.node.agent, AGENT_SOCKET).map(Path::new);
    let data = of_ranks.and_then(|socket| socket.ancestors().nth(2));
    let data = data.ok_or_else(|| io::Error::other("the agent has no socket"))?.to_owned();
    let runtime = muster_service::current_thread_runtime()?;
    let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let address = listener.local_addr()?;
    let groups = Arc::new(Groups::new(settings.heartbeat_timeout));
    let (id, fence) = (launch.spec.id, launch.spec.fence);
    let replica = wire::ReplicaRef {
        job: id.job.0,
        rank: id.rank.0,
        attempt: fence.attempt.0,
        generation: fence.generation.0,
    };
    let marker = launch.marker.clone();
    thread::Builder::new().name("lighthouse".into()).spawn(move || {
        runtime.block_on(async {
            tokio::join!(accept(listener, &groups, &marker), uplink::run(&data, replica, &groups))
        })
    })?;
    Ok(address)
}

async fn accept(mut listener: TcpListener, groups: &Arc<Groups>, marker: &str) {
    let (mut connections, mut has_refused) = (JoinSet::new(), false);
    loop {
        let (stream, peer) = axum::serve::Listener::accept(&mut listener).await;
        while connections.try_join_next().is_some() {}
        if let Err(error) = admit(&stream, marker) {
            if !std::mem::replace(&mut has_refused, true) {
                log_error(format_args!("the lighthouse has refused a connection: {error}"));
            }
            // The replica's own calls go first.
            tokio::task::yield_now().await;
            continue;
        }
        let service = LighthouseServiceServer::new(Connection { peer, groups: Arc::clone(groups) });
        let service = TowerToHyperService::new(service.max_decoding_message_size(LONGEST));
        let server = http2::Builder::new(TokioExecutor::new());
        connections.spawn(server.serve_connection(TokioIo::new(stream), service));
    }
}

/// torchft sends no credentials and logs its lighthouse's URL, so the kernel is asked who calls.
fn admit(stream: &TcpStream, marker: &str) -> io::Result<()> {
    let socket = muster_trust::socket_of(stream.peer_addr()?, stream.local_addr()?)?;
    let user = socket.ok_or(io::ErrorKind::ConnectionReset)?.uid;
    if user != rustix::process::geteuid().as_raw() && !processes::is_user_of(marker, user) {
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
        self.groups.closed(self.peer);
    }
}

#[tonic::async_trait]
impl LighthouseService for Connection {
    async fn quorum(
        &self,
        request: Request<QuorumRequest>,
    ) -> Result<Response<QuorumReply>, Status> {
        let member = request.into_inner().member;
        let read = Member::decode(&*member);
        let name = read.map_err(|error| Status::invalid_argument(error.to_string()))?.replica_id;
        let quorum = self.groups.ask(self.peer, name, member).await?;
        Ok(Response::new(QuorumReply { quorum }))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatReply>, Status> {
        self.groups.heard(self.peer, request.into_inner().replica_id, None)?;
        Ok(Response::new(HeartbeatReply {}))
    }
}
