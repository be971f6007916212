//! Programs that somebody runs in a replica: the client and the agent meet here, and each is given the other's stream.
//!
//! Nothing of what they say is looked at or kept. Whoever lost the other by the death of this member meets it again at
//! another one (`muster/v1/exec.proto`).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use muster_model::{Fence, NodeId, ReplicaId, ReplicaPhase};
use muster_proto::v1 as wire;
use muster_proto::v1::exec_input::Body;
use muster_state::State;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio_stream::{Stream, StreamExt as _};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};
use tonic::{Status, Streaming};
use uuid::Uuid;

use crate::hub::Hub;

/// How long an agent may take to come.
const AGENT_WITHIN: Duration = Duration::from_secs(10);

/// What a client says.
pub type Inputs = Pin<Box<dyn Stream<Item = Result<wire::ExecInput, Status>> + Send>>;

/// Where clients and agents meet.
#[derive(Debug)]
pub struct ExecRelay {
    hub: Arc<Hub>,
    stop: CancellationToken,
    waiting: Mutex<BTreeMap<u64, Waiting>>,
}

/// A client that waits for an agent.
struct Waiting {
    inputs: Inputs,
    agent: oneshot::Sender<Streaming<wire::ExecOutput>>,
}

impl std::fmt::Debug for Waiting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Waiting").finish_non_exhaustive()
    }
}

/// A replica that runs on a node.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaLocation {
    /// The node.
    pub node: NodeId,
    /// The replica.
    pub id: ReplicaId,
    /// The placement and generation that run there.
    pub fence: Fence,
}

/// A stream that ends when the member stops; clients then go to another.
#[derive(Debug)]
pub struct UntilStop<S> {
    inner: S,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
}

/// What a program says.
pub type Outputs = UntilStop<Streaming<wire::ExecOutput>>;

impl ExecRelay {
    /// A relay whose streams end when `stop` is cancelled.
    #[must_use]
    pub fn new(hub: Arc<Hub>, stop: CancellationToken) -> Self {
        Self { hub, stop, waiting: Mutex::default() }
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, Waiting>> {
        self.waiting.lock()
    }

    /// Connects a client with the agent of a replica: for a program, or for a port if that is not 0.
    pub async fn connect(
        &self,
        place: ReplicaLocation,
        port: u32,
        inputs: Inputs,
    ) -> Result<UntilStop<Streaming<wire::ExecOutput>>, Status> {
        // Nobody else's agent shall guess it.
        let (stream, _) = Uuid::new_v4().as_u64_pair();
        let (agent, came) = oneshot::channel();
        let sessions = self.hub.sessions(Some(place.node));
        let away = || {
            Status::unavailable(
                "the agent of the replica's node is not connected; what runs there goes on",
            )
        };
        let session = sessions.first().ok_or_else(away)?;
        self.waiting().insert(stream, Waiting { inputs, agent });
        let replica = wire::ReplicaRef {
            job: place.id.job.0,
            rank: place.id.rank.0,
            attempt: place.fence.attempt.0,
            generation: place.fence.generation.0,
        };
        let order = wire::ExecConnect { stream, replica: Some(replica), port };
        session.put(|changes| changes.programs.push(order));
        let came = tokio::time::timeout(AGENT_WITHIN, came).await;
        self.waiting().remove(&stream);
        match came {
            Ok(Ok(outputs)) => Ok(self.until_stop(outputs)),
            _ => Err(away()),
        }
    }

    /// An agent has come: it gets the client's stream.
    pub async fn answer(
        &self,
        mut outputs: Streaming<wire::ExecOutput>,
    ) -> Result<UntilStop<Inputs>, Status> {
        let first = tokio::time::timeout(AGENT_WITHIN, outputs.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("it does not say for whom"))??;
        let Some(wire::exec_output::Body::Stream(stream)) = first.and_then(|first| first.body)
        else {
            return Err(Status::invalid_argument("the first message names the stream"));
        };
        let gone = || Status::cancelled("nobody waits for this program any more");
        let Waiting { inputs, agent } = self.waiting().remove(&stream).ok_or_else(gone)?;
        agent.send(outputs).map_err(|_| gone())?;
        Ok(self.until_stop(inputs))
    }

    /// A stream that does not hold this member back when it stops.
    pub fn until_stop<S>(&self, inner: S) -> UntilStop<S> {
        UntilStop { inner, stop: Box::pin(self.stop.clone().cancelled_owned()) }
    }
}

impl<S, T> Stream for UntilStop<S>
where
    S: Stream<Item = Result<T, Status>> + Unpin,
{
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.stop.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.inner).poll_next(context)
    }
}

/// The first message, and the stream as if it had not been read.
pub async fn first_input(
    mut inputs: Streaming<wire::ExecInput>,
) -> Result<(wire::ExecOpen, Inputs), Status> {
    match inputs.message().await?.and_then(|first| first.body) {
        Some(Body::Open(open)) => {
            let again = wire::ExecInput { body: Some(Body::Open(open.clone())) };
            Ok((open, Box::pin(tokio_stream::once(Ok(again)).chain(inputs))))
        }
        _ => Err(Status::invalid_argument("the first message says what to run, and where")),
    }
}

/// Where a replica runs.
pub fn running(state: &State, id: ReplicaId) -> Result<ReplicaLocation, String> {
    let name = state.job(id.job).map(|job| match &*job.key.kind.0 {
        "Pod" => job.key.name.to_string(),
        _ => job.gang.rank_name(id.rank),
    });
    let name = name.unwrap_or_default();
    let waits = || format!("replica {name} does not run yet; `muster explain` says why");
    let replica = state.replica(id).ok_or_else(waits)?;
    match &replica.phase {
        ReplicaPhase::Running { .. } => {
            Ok(ReplicaLocation { node: replica.node, id, fence: replica.fence })
        }
        ReplicaPhase::Exited { exit, .. } => {
            Err(format!("replica {name} has ended: {}", exit.status))
        }
        ReplicaPhase::Assigned | ReplicaPhase::Ready { .. } => Err(waits()),
    }
}
