//! The handle through which everything else reads and changes the replicated state.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use muster_consensus::{ElectionError, MemberId, SnapshotOutcome, Status};
use muster_coordinator_core::{NoRoom, Outcome as CoreOutcome, Refused, RoleView, are_far_apart};
use muster_model::{Reason, RequestId, Timestamp};
use muster_state::{Accepted, Body, Index, Keys, State};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{Instrument as _, debug_span};

use crate::clock::Clock;
use crate::keys::Keyring;

/// Capacity of the input queue. Callers wait when it is full, which applies backpressure to the
/// streams of clients and agents.
pub(crate) const INPUT_QUEUE_CAPACITY: usize = 4096;
/// Capacity of the peer queue. When it is full, a peer's stream waits and the sender
/// drops messages.
pub(crate) const PEER_QUEUE_CAPACITY: usize = 256;

/// The reply channel of a read.
pub(crate) type Reader = oneshot::Sender<Result<Arc<State>, Refused>>;

/// The reply channel of a command.
pub(crate) type Reply = oneshot::Sender<CoreOutcome>;

/// A request to the Raft thread.
pub(crate) enum Input {
    /// Decide and commit a command.
    Command { request: Option<RequestId>, body: Box<Body>, reply: Reply },
    /// Read the state linearizably.
    Read(Reader),
    /// Decrypt Secrets with these keys from now on.
    Keys(Keys, oneshot::Sender<()>),
    /// Return the consensus status.
    Status(oneshot::Sender<Status>),
    /// Transfer leadership to the given voter, or to the most up-to-date one.
    Transfer { to: Option<MemberId>, reply: oneshot::Sender<Result<(), ElectionError>> },
}

/// An event from the peer transport. These take priority over [`Input`]s.
pub(crate) enum PeerInput {
    /// Messages of one peer.
    Messages(Vec<Bytes>),
    /// The cluster time of a peer, which is very different from that of this member.
    Time(MemberId, Timestamp),
    /// A peer cannot be reached.
    Unreachable(MemberId),
    /// The process of a peer has died.
    Died(MemberId),
    /// The sending of a snapshot to a peer has ended.
    SnapshotSent(MemberId, SnapshotOutcome),
}

/// Member addresses, by id.
pub type AddressBook = BTreeMap<u64, String>;

/// Why a request to the driver failed.
#[derive(Debug, Clone, Error)]
pub enum DriverError {
    /// The state machine rejected the command.
    #[error(transparent)]
    Rejected(Reason),
    /// This member is not the leader.
    #[error("{}", not_leader_message(*.leader, *.undecided))]
    NotLeader {
        /// The member that leads, if one is known.
        leader: Option<u64>,
        /// The leader's address.
        address: Option<String>,
        /// Whether the command may still be committed.
        undecided: bool,
    },
    /// The coordinator is overloaded.
    #[error("the coordinator is overloaded; try again in a moment")]
    Overloaded,
    /// The disk is full.
    #[error(
        "the coordinator's disk is full, so it accepts nothing new; its state is safe and running \
         jobs go on. {0}"
    )]
    DiskFull(NoRoom),
    /// The coordinator is shutting down.
    #[error("the coordinator is stopping; try again")]
    Stopping,
}

fn not_leader_message(leader: Option<u64>, undecided: bool) -> String {
    match leader {
        _ if undecided => "the leader changed before this was committed, but it may still take \
                           effect; check before you retry"
            .into(),
        Some(member) => format!("this member does not lead (member {member} does); try again"),
        None => "no member leads now; a majority of them must run and reach each other. Try \
                 again; if the majority is lost for good, stop a remaining member and run `muster \
                 recover` on its data directory"
            .into(),
    }
}

/// Reads and changes the replicated state; cheap to clone.
#[derive(Clone)]
pub struct Driver {
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) role: watch::Receiver<RoleView>,
    pub(crate) members: watch::Receiver<AddressBook>,
    pub(crate) state: watch::Receiver<Arc<State>>,
    pub(crate) purged: watch::Receiver<Index>,
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").field("role", &*self.role.borrow()).finish_non_exhaustive()
    }
}

impl Driver {
    /// Submits a command and returns once its outcome is committed and visible in
    /// [`Driver::applied`].
    pub async fn submit(
        &self,
        request: Option<RequestId>,
        body: Body,
    ) -> Result<Accepted, DriverError> {
        let committed = async {
            let outcome = self.enqueue(request, body).await?;
            self.outcome(outcome).await
        };
        committed.instrument(debug_span!("commit")).await
    }

    /// Submits independent commands together. Returns their outcomes in order, once all
    /// are committed.
    pub async fn submit_all(
        &self,
        bodies: impl IntoIterator<Item = Body>,
    ) -> Vec<Result<Accepted, DriverError>> {
        let mut pending = Vec::new();
        for body in bodies {
            pending.push(self.enqueue(None, body).await);
        }
        let mut outcomes = Vec::with_capacity(pending.len());
        for outcome in pending {
            outcomes.push(match outcome {
                Ok(outcome) => self.outcome(outcome).await,
                Err(error) => Err(error),
            });
        }
        outcomes
    }

    async fn outcome(
        &self,
        outcome: oneshot::Receiver<CoreOutcome>,
    ) -> Result<Accepted, DriverError> {
        outcome.await.unwrap_or(Err(Refused::Stopping)).map_err(|refused| self.error(refused))
    }

    async fn enqueue(
        &self,
        request: Option<RequestId>,
        body: Body,
    ) -> Result<oneshot::Receiver<CoreOutcome>, DriverError> {
        let (reply, outcome) = oneshot::channel();
        let input = Input::Command { request, body: Box::new(body), reply };
        self.inputs.send(input).await.map_err(|_| DriverError::Stopping)?;
        Ok(outcome)
    }

    /// Transfers leadership to another voter. The inner error is a refusal by consensus.
    pub async fn transfer_leader(
        &self,
        to: Option<MemberId>,
    ) -> Result<Result<(), ElectionError>, DriverError> {
        let role = self.role();
        if !role.leads {
            return Err(self.not_leader(role.leader, false));
        }
        let (reply, answer) = oneshot::channel();
        let input = Input::Transfer { to, reply };
        self.inputs.send(input).await.map_err(|_| DriverError::Stopping)?;
        answer.await.map_err(|_| DriverError::Stopping)
    }
}

impl Driver {
    /// Returns a linearizable snapshot of the committed state: it contains everything acknowledged
    /// before the call, because a majority has since confirmed this member's leadership.
    pub async fn snapshot(&self) -> Result<Arc<State>, DriverError> {
        let (reader, state) = oneshot::channel();
        self.inputs.send(Input::Read(reader)).await.map_err(|_| DriverError::Stopping)?;
        state.await.unwrap_or(Err(Refused::Stopping)).map_err(|refused| self.error(refused))
    }

    /// Runs a quick lookup on a linearizable snapshot.
    pub async fn read_linearizable<T>(
        &self,
        read: impl FnOnce(&State) -> T,
    ) -> Result<T, DriverError> {
        Ok(read(&*self.snapshot().await?))
    }

    /// Runs a slow computation on a linearizable snapshot, on a blocking thread.
    pub async fn render<T: Send + 'static>(
        &self,
        render: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, DriverError> {
        let state = self.snapshot().await?;
        match tokio::task::spawn_blocking(move || render(&state)).await {
            Ok(rendered) => Ok(rendered),
            Err(failed) if failed.is_panic() => std::panic::resume_unwind(failed.into_panic()),
            Err(_) => Err(DriverError::Stopping),
        }
    }

    /// Returns this member's applied state, which may be stale.
    pub fn applied(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// Looks something up in [`Driver::applied`].
    pub fn read_applied<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.applied())
    }

    /// Subscribes to [`Driver::applied`].
    pub fn states(&self) -> watch::Receiver<Arc<State>> {
        self.state.clone()
    }

    /// Sends the commit index to the other members now instead of with the next heartbeat. This
    /// matters when, for example, a user may present a new token to any member.
    pub async fn broadcast_commit(&self) -> Result<(), DriverError> {
        self.snapshot().await.map(drop)
    }

    /// Returns the consensus status.
    ///
    /// # Errors
    /// The coordinator is stopping.
    pub async fn status(&self) -> Result<Status, DriverError> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Status(reply)).await.map_err(|_| DriverError::Stopping)?;
        answer.await.map_err(|_| DriverError::Stopping)
    }

    /// Replaces this member's keys. Returns once [`Driver::applied`] is decrypted with them.
    ///
    /// # Errors
    /// The coordinator is stopping.
    pub async fn set_keys(&self, keyring: &Keyring) -> Result<(), DriverError> {
        let (reply, answer) = oneshot::channel();
        let input = Input::Keys(keyring.to_keys(), reply);
        self.inputs.send(input).await.map_err(|_| DriverError::Stopping)?;
        answer.await.map_err(|_| DriverError::Stopping)
    }

    /// Returns the [`State::purge_index`] that this member's files have been purged up to.
    pub fn purged(&self) -> Index {
        *self.purged.borrow()
    }

    /// Subscribes to the member addresses.
    pub fn members(&self) -> watch::Receiver<AddressBook> {
        self.members.clone()
    }
}

impl Driver {
    fn error(&self, refused: Refused) -> DriverError {
        match refused {
            Refused::Rejected(reason) => DriverError::Rejected(reason),
            Refused::NotLeader { leader, undecided } => {
                self.not_leader(leader.map(|member| member.0), undecided)
            }
            Refused::Overloaded => DriverError::Overloaded,
            Refused::DiskFull(no_room) => DriverError::DiskFull(no_room),
            Refused::Stopping => DriverError::Stopping,
        }
    }

    fn not_leader(&self, leader: Option<u64>, undecided: bool) -> DriverError {
        let address = leader.and_then(|leader| self.members.borrow().get(&leader).cloned());
        DriverError::NotLeader { leader, address, undecided }
    }

    /// This member's role.
    pub fn role(&self) -> RoleView {
        *self.role.borrow()
    }

    /// Subscribes to this member's role.
    pub fn roles(&self) -> watch::Receiver<RoleView> {
        self.role.clone()
    }

    /// Waits until this member leads.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn leads(&self) -> Result<(), DriverError> {
        let mut role = self.role.clone();
        role.wait_for(|role| role.leads).await.map(|_| ()).map_err(|_| DriverError::Stopping)
    }

    /// Waits until this member leads or knows who does.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn leader_known(&self) -> Result<RoleView, DriverError> {
        let mut role = self.role.clone();
        let known = role
            .wait_for(|role| role.leads || role.leader.is_some_and(|leader| leader != role.member));
        known.await.map(|role| *role).map_err(|_| DriverError::Stopping)
    }

    /// Returns a redirect to the leader, if the leader is another member.
    pub fn redirect_to_leader(&self) -> Option<DriverError> {
        let role = self.role();
        let leader = role.leader.filter(|leader| !role.leads && *leader != role.member)?;
        Some(self.not_leader(Some(leader), false))
    }

    /// Waits until this member is not the leader, and returns the error to give to callers.
    pub async fn deposed(&self) -> DriverError {
        let mut role = self.role.clone();
        match role.wait_for(|role| !role.leads).await {
            Ok(role) => self.not_leader(role.leader, false),
            Err(_) => DriverError::Stopping,
        }
    }
}

/// Passes events from peers to the Raft thread; cheap to clone.
#[derive(Debug, Clone)]
pub struct PeerInbox {
    pub(crate) inputs: mpsc::Sender<PeerInput>,
}

impl PeerInbox {
    /// Delivers messages from a peer, waiting while the queue is full.
    ///
    /// # Errors
    /// The coordinator is stopping.
    pub async fn messages(&self, messages: Vec<Bytes>) -> Result<(), DriverError> {
        self.send(PeerInput::Messages(messages)).await
    }

    /// Reports the cluster time that came with a peer's messages. Call this before delivering them,
    /// so that a member with a wrong clock is corrected before it can win an election.
    pub async fn report_time(&self, member: u64, time: Timestamp) {
        if are_far_apart(time, Clock.now()) {
            // The delivery of the messages reports that the coordinator is stopping.
            let _ = self.send(PeerInput::Time(MemberId(member), time)).await;
        }
    }

    /// Reports that a peer cannot be reached. This hint is dropped if the queue is full.
    pub fn report_unreachable(&self, member: u64) {
        let _ = self.inputs.try_send(PeerInput::Unreachable(MemberId(member)));
    }

    /// Reports that a peer's process has died: its machine refuses connections and no connection
    /// from it remains. Silence or a broken connection is not enough. Repeat the call while this
    /// holds, because the report is dropped if the queue is full.
    pub fn report_dead(&self, member: u64) {
        let _ = self.inputs.try_send(PeerInput::Died(MemberId(member)));
    }

    /// Reports the outcome of sending a snapshot.
    pub async fn snapshot_sent(&self, member: u64, outcome: SnapshotOutcome) {
        let _ = self.send(PeerInput::SnapshotSent(MemberId(member), outcome)).await;
    }

    async fn send(&self, input: PeerInput) -> Result<(), DriverError> {
        self.inputs.send(input).await.map_err(|_| DriverError::Stopping)
    }
}

impl fmt::Debug for PeerInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Messages(_) => "Messages",
            Self::Unreachable(_) => "Unreachable",
            Self::Died(_) => "Died",
            Self::Time(..) => "Time",
            Self::SnapshotSent(..) => "SnapshotSent",
        })
    }
}
