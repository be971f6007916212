//! Relays torchft quorum messages between shims and the leader.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use muster_model::JobId;
use muster_proto::{MAX_MESSAGE_BYTES, v1 as wire};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_shim::LIGHTHOUSE_SOCKET;
use muster_shim::frame::Frames;
use muster_shim::machine::socket;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::exec::{RANKS_DIRECTORY, relay};
use super::link::Link;
use crate::runtime::Runtime;

const LIGHTHOUSE: TaskKind =
    TaskKind { name: "lighthouse", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// If the node isolates users, confined shims get a second socket, on which a caller can speak only
/// for the jobs of its account. `isolated` knows those.
pub(super) fn listen_for_shims(
    data: &Path,
    link: &Link,
    isolated: Option<Arc<dyn Runtime>>,
    tasks: &Tasks,
) {
    let serve =
        |listener: io::Result<UnixListener>, isolated: Option<Arc<dyn Runtime>>| match listener {
            Ok(listener) => {
                tasks.spawn(LIGHTHOUSE, accept(listener, link.clone(), isolated, tasks.clone()));
            }
            Err(error) => {
                tracing::warn!(%error, "no socket for shims: torchft gets no quorum here")
            }
        };
    serve(listen(data, 0o600), None);
    if isolated.is_some() {
        serve(listen(&data.join(RANKS_DIRECTORY), 0o666), isolated);
    }
}

fn listen(folder: &Path, mode: u32) -> io::Result<UnixListener> {
    let _ = fs::remove_file(folder.join(LIGHTHOUSE_SOCKET));
    let listener = socket::listen(folder, LIGHTHOUSE_SOCKET)?;
    fs::set_permissions(folder.join(LIGHTHOUSE_SOCKET), Permissions::from_mode(mode))?;
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Whether a job runs on this node as the account with the uid `caller`.
fn runs_as(runtime: &dyn Runtime, job: JobId, caller: Option<u32>) -> bool {
    let mut isolations = runtime.launches(job).into_iter().filter_map(|launch| launch.isolation);
    isolations.any(|isolation| caller == Some(isolation.confinement.account.uid))
}

async fn accept(
    mut listener: UnixListener,
    link: Link,
    isolated: Option<Arc<dyn Runtime>>,
    tasks: Tasks,
) -> Result<(), Infallible> {
    loop {
        let (stream, _) = axum::serve::Listener::accept(&mut listener).await;
        let mut client = link.client();
        let isolated = isolated.clone();
        let caller = stream.peer_cred().ok().map(|peer| peer.uid());
        tasks.spawn(LIGHTHOUSE, async move {
            let (outbound, reports) = mpsc::channel(1);
            let mut checked_job = None;
            let may_send = move |report: &wire::LighthouseReport| {
                let Some(runtime) = isolated.as_deref() else { return true };
                let Some(job) = report.replica.map(|replica| JobId(replica.job)) else {
                    return false;
                };
                checked_job.replace(job) == Some(job) || runs_as(runtime, job, caller)
            };

            let rounds = client.lighthouse(ReceiverStream::new(reports));
            // The result is ignored because the shim reconnects in every case.
            let _ =
                relay(stream, Frames::up_to(MAX_MESSAGE_BYTES), outbound, rounds, may_send, |_| {
                    None
                })
                .await;

            Ok::<(), Infallible>(())
        });
    }
}
