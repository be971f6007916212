//! Stops a member whose data directory has no place in the cluster any more.

use std::time::Duration;

use muster_proto::v1 as wire;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::PeerDialer;
use tokio::sync::mpsc;

/// How long a member has to respond to a probe.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The task that ends when the member must stop, and must not be started again.
pub const MEMBERSHIP_TASK: TaskKind =
    TaskKind { name: "membership", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

/// Why the cluster refuses this member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Exclusion {
    #[error(
        "the cluster was restored or recovered without this member, whose state is out of date; \
         start it with an empty --data-dir and --join"
    )]
    Superseded,
    #[error(
        "this data directory is a copy of member {member}, which still runs at {address}. To add \
         a member, start it with an empty --data-dir and --join. To move one, stop it first, and \
         copy its directory again"
    )]
    Copy { member: u64, address: String },
}

/// Returns a sender with which an exclusion stops the daemon.
pub(crate) fn stop_when_excluded(tasks: &Tasks) -> mpsc::Sender<Exclusion> {
    let (sender, mut exclusions) = mpsc::channel(1);
    tasks.spawn(MEMBERSHIP_TASK, async move {
        match exclusions.recv().await {
            Some(exclusion) => Err::<(), _>(exclusion),
            None => std::future::pending().await,
        }
    });
    sender
}

/// Opens an empty stream to `address`, and returns the reply if a member of `cluster` runs there.
pub(crate) async fn probe(
    dialer: &PeerDialer,
    address: &str,
    cluster: &str,
) -> Option<wire::DeliverReply> {
    let mut client = dialer.client(address).ok()?;
    let hello = wire::PeerMessages { cluster: cluster.to_owned(), ..wire::PeerMessages::default() };
    let call = client.deliver(tokio_stream::once(hello));
    let reply = tokio::time::timeout(PROBE_TIMEOUT, call).await.ok()?.ok()?;
    Some(reply.into_inner())
}
