//! Takes the connections of tunnels off the gRPC listener, and authenticates them.

use std::io;
use std::sync::Arc;

use muster_apiserver::{Caller, Guard};
use muster_driver::Driver;
use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::Tunnels;
use muster_trust::{Connection, Incoming, tunnel};
use tokio_stream::{Stream, StreamExt as _};
use tracing::debug;

const TUNNEL_TASK: TaskKind =
    TaskKind { name: "tunnel", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// Whoever may call this service may open tunnels.
const AGENTS_PATH: &str = "/muster.v1.Agents/Tunnel";

/// Accepts tunnels from agents.
#[derive(Clone)]
pub(crate) struct TunnelAcceptor {
    pub(crate) tunnels: Tunnels,
    pub(crate) guard: Arc<Guard>,
    pub(crate) driver: Driver,
    pub(crate) tasks: Tasks,
}

impl TunnelAcceptor {
    /// Serves the tunnels among `incoming`, and returns the other connections.
    pub(crate) fn divert(self, incoming: Incoming) -> impl Stream<Item = io::Result<Connection>> {
        incoming.filter_map(move |connection| match connection {
            Ok(connection) if tunnel::is_tunnel(&connection) => {
                let acceptor = self.clone();
                self.tasks.spawn(TUNNEL_TASK, async move {
                    let address = connection.peer().address;
                    if let Err(error) = acceptor.accept(connection).await {
                        debug!(%address, %error, "refused a tunnel");
                    }
                    Ok::<(), io::Error>(())
                });
                None
            }
            other => Some(other),
        })
    }

    async fn accept(&self, mut connection: Connection) -> io::Result<()> {
        let (token, hello) = tunnel::greeting::<wire::TunnelHello>(&mut connection).await?;
        let caller = self.guard.admit(Some(connection.peer()), token.as_deref(), AGENTS_PATH);
        let caller = caller.map_err(io::Error::other)?;
        if matches!(&caller, Caller::Agent { node, .. } if *node != hello.node) {
            return Err(io::Error::other(format!("{caller} cannot speak for {:?}", hello.node)));
        }
        let state = self.driver.applied();
        let (Some(node), Some(purpose)) = (state.node_id(&hello.node), hello.purpose) else {
            return Err(io::Error::other("its node or its purpose is unknown"));
        };
        self.tunnels.accept(node, purpose, connection, state).await;
        Ok(())
    }
}
