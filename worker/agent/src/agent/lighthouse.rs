//! Relays torchft quorum messages between shims and the leader.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use muster_proto::MAX_MESSAGE_BYTES;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::frame::Frames;
use muster_shim::machine::socket;
use muster_shim_services::LIGHTHOUSE_SOCKET;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::exec::relay;
use super::link::Link;

const LIGHTHOUSE: TaskKind =
    TaskKind { name: "lighthouse", on_stop: OnStop::Abort, on_end: OnEnd::Log };

pub(super) fn listen_for_shims(data: &Path, link: &Link, tasks: &Tasks) {
    match listen(data) {
        Ok(listener) => tasks.spawn(LIGHTHOUSE, accept(listener, link.clone(), tasks.clone())),
        Err(error) => tracing::warn!(%error, "no socket for shims: torchft gets no quorum here"),
    }
}

fn listen(data: &Path) -> io::Result<UnixListener> {
    let _ = fs::remove_file(data.join(LIGHTHOUSE_SOCKET));
    let listener = socket::listen(data, LIGHTHOUSE_SOCKET)?;
    fs::set_permissions(data.join(LIGHTHOUSE_SOCKET), Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn accept(mut listener: UnixListener, link: Link, tasks: Tasks) -> Result<(), Infallible> {
    loop {
        let (stream, _) = axum::serve::Listener::accept(&mut listener).await;
        let mut client = link.client();
        tasks.spawn(LIGHTHOUSE, async move {
            let (outbound, reports) = mpsc::channel(1);
            let rounds = client.lighthouse(ReceiverStream::new(reports));
            // The result is ignored because the shim reconnects in every case.
            let _ =
                relay(stream, Frames::up_to(MAX_MESSAGE_BYTES), outbound, rounds, |_| None).await;
            Ok::<(), Infallible>(())
        });
    }
}
