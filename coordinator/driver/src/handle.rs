//! The handle through which everything else reads and changes the replicated state.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use muster_consensus::{ElectionError, MemberId, SnapshotOutcome, Status};
use muster_coordinator_core::{NoRoom, Outcome as CoreOutcome, Refused, RoleView};
use muster_model::{Reason, RequestId};
use muster_state::{Accepted, Body, State};
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{Instrument as _, debug_span};

/// How many inputs may wait. A caller that finds the queue full waits, which is the backpressure that reaches clients and
/// agents through their streams.
pub(crate) const QUEUE: usize = 4096;
/// How many deliveries of peers may wait. A peer's stream waits then, and its messages are lost at its end.
pub(crate) const PEER_QUEUE: usize = 256;

/// Who waits for the committed state.
pub(crate) type Reader = oneshot::Sender<Result<Arc<State>, Refused>>;

/// Who waits for the outcome of a command.
pub(crate) type Reply = oneshot::Sender<CoreOutcome>;

/// What callers ask for.
pub(crate) enum Input {
    /// Something to decide.
    Command { request: Option<RequestId>, body: Box<Body>, reply: Reply },
    /// The state with everything that was acknowledged before.
    Read(Reader),
    /// How consensus stands.
    Status(oneshot::Sender<Status>),
    /// Another voter shall lead: a certain one, or whichever is furthest.
    Transfer { to: Option<MemberId>, reply: oneshot::Sender<Result<(), ElectionError>> },
}

/// What peers bring; it goes first.
pub(crate) enum PeerInput {
    /// Messages of one peer.
    Messages(Vec<Bytes>),
    /// A peer cannot be reached.
    Unreachable(MemberId),
    /// The process of a peer has died.
    Died(MemberId),
    /// The sending of a snapshot to a peer has ended.
    SnapshotSent(MemberId, SnapshotOutcome),
}

/// Where members are, by id.
pub type AddressBook = BTreeMap<u64, String>;

/// Why something was not done.
#[derive(Debug, Clone, Error)]
pub enum DriverError {
    /// It was refused.
    #[error(transparent)]
    Rejected(Reason),
    /// Another member leads, or none.
    #[error("{}", not_leading(*.leader, *.undecided))]
    NotLeader {
        /// The member that leads, if one is known.
        leader: Option<u64>,
        /// Where it is.
        address: Option<String>,
        /// Whether what was asked for may be done all the same.
        undecided: bool,
    },
    /// There is too much to do.
    #[error("the coordinator is overloaded; try again in a moment")]
    Overloaded,
    /// The disk is full.
    #[error(
        "the coordinator's disk is full, so it accepts no changes; its state is safe and running jobs go on. {0}"
    )]
    DiskFull(NoRoom),
    /// The coordinator stops.
    #[error("the coordinator is stopping; try again")]
    Stopping,
}

fn not_leading(leader: Option<u64>, undecided: bool) -> String {
    match leader {
        _ if undecided => "the leader changed before this was committed, and it may be done all the same; look before you ask \
                           for it once more"
            .into(),
        Some(member) => format!("this member does not lead (member {member} does); try again"),
        None => "no member leads now; a majority of them must run and reach each other. Try again".into(),
    }
}

/// Reads and changes the replicated state; cheap to clone.
#[derive(Clone)]
pub struct Driver {
    pub(crate) inputs: mpsc::Sender<Input>,
    pub(crate) role: watch::Receiver<RoleView>,
    pub(crate) members: watch::Receiver<AddressBook>,
    pub(crate) state: watch::Receiver<Arc<State>>,
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver").field("role", &*self.role.borrow()).finish_non_exhaustive()
    }
}

// === impl Driver: changes ===

impl Driver {
    /// Decides a command. Answers once the outcome is committed; by then [`Driver::applied`] has it.
    ///
    /// # Errors
    /// See [`DriverError`].
    pub async fn submit(
        &self,
        request: Option<RequestId>,
        body: Body,
    ) -> Result<Accepted, DriverError> {
        let committed = async {
            let outcome = self.begin(request, body).await?;
            self.outcome(outcome).await
        };
        committed.instrument(debug_span!("commit")).await
    }

    /// Decides commands that need not wait for each other. Answers in their order, when all are committed.
    pub async fn submit_all(
        &self,
        bodies: impl IntoIterator<Item = Body>,
    ) -> Vec<Result<Accepted, DriverError>> {
        let mut begun = Vec::new();
        for body in bodies {
            begun.push(self.begin(None, body).await);
        }
        let mut outcomes = Vec::with_capacity(begun.len());
        for outcome in begun {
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

    async fn begin(
        &self,
        request: Option<RequestId>,
        body: Body,
    ) -> Result<oneshot::Receiver<CoreOutcome>, DriverError> {
        let (reply, outcome) = oneshot::channel();
        let input = Input::Command { request, body: Box::new(body), reply };
        self.inputs.send(input).await.map_err(|_| DriverError::Stopping)?;
        Ok(outcome)
    }

    /// Hands the leadership to another voter. The inner error says why consensus refused.
    ///
    /// # Errors
    /// See [`DriverError`].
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

// === impl Driver: reads ===

impl Driver {
    /// A snapshot of the committed state that misses nothing which was acknowledged before: a majority has confirmed since
    /// that this member leads.
    ///
    /// # Errors
    /// See [`DriverError`].
    pub async fn snapshot(&self) -> Result<Arc<State>, DriverError> {
        let (reader, state) = oneshot::channel();
        self.inputs.send(Input::Read(reader)).await.map_err(|_| DriverError::Stopping)?;
        state.await.unwrap_or(Err(Refused::Stopping)).map_err(|refused| self.error(refused))
    }

    /// Looks something up in such a snapshot.
    ///
    /// # Errors
    /// See [`DriverError`].
    pub async fn read_linearizable<T>(
        &self,
        read: impl FnOnce(&State) -> T,
    ) -> Result<T, DriverError> {
        Ok(read(&*self.snapshot().await?))
    }

    /// Makes something of such a snapshot that may take long, on a thread where nothing else waits.
    ///
    /// # Errors
    /// See [`DriverError`].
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

    /// What this member has applied of the committed entries, which may be old.
    #[must_use]
    pub fn applied(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    /// Looks something up in [`Driver::applied`].
    pub fn read_applied<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.applied())
    }

    /// [`Driver::applied`], now and as it changes.
    #[must_use]
    pub fn states(&self) -> watch::Receiver<Arc<State>> {
        self.state.clone()
    }

    /// Lets the other members know what is committed so far. They would hear of it with the next heartbeat only, and a user
    /// may show a new token to any member.
    ///
    /// # Errors
    /// See [`DriverError`].
    pub async fn spread_commit(&self) -> Result<(), DriverError> {
        self.snapshot().await.map(drop)
    }

    /// How consensus stands.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn status(&self) -> Result<Status, DriverError> {
        let (reply, answer) = oneshot::channel();
        self.inputs.send(Input::Status(reply)).await.map_err(|_| DriverError::Stopping)?;
        answer.await.map_err(|_| DriverError::Stopping)
    }

    /// Where members are, now and as it changes.
    #[must_use]
    pub fn members(&self) -> watch::Receiver<AddressBook> {
        self.members.clone()
    }
}

// === impl Driver: leadership ===

impl Driver {
    fn error(&self, refused: Refused) -> DriverError {
        match refused {
            Refused::Rejected(reason) => DriverError::Rejected(reason),
            Refused::NotLeader { leader, undecided } => {
                self.not_leader(leader.map(|member| member.0), undecided)
            }
            Refused::Overloaded => DriverError::Overloaded,
            Refused::DiskFull(why) => DriverError::DiskFull(why),
            Refused::Stopping => DriverError::Stopping,
        }
    }

    fn not_leader(&self, leader: Option<u64>, undecided: bool) -> DriverError {
        let address = leader.and_then(|leader| self.members.borrow().get(&leader).cloned());
        DriverError::NotLeader { leader, address, undecided }
    }

    /// This member's role.
    #[must_use]
    pub fn role(&self) -> RoleView {
        *self.role.borrow()
    }

    /// This member's role, now and as it changes.
    #[must_use]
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

    /// The answer that sends callers to the leader, when that is another member.
    #[must_use]
    pub fn led_by_another(&self) -> Option<DriverError> {
        let role = self.role();
        let leader = role.leader.filter(|leader| !role.leads && *leader != role.member)?;
        Some(self.not_leader(Some(leader), false))
    }

    /// Waits until this member does not lead, and answers what callers are told then.
    pub async fn deposed(&self) -> DriverError {
        let mut role = self.role.clone();
        match role.wait_for(|role| !role.leads).await {
            Ok(role) => self.not_leader(role.leader, false),
            Err(_) => DriverError::Stopping,
        }
    }
}

/// Hands on what peers send; cheap to clone.
#[derive(Debug, Clone)]
pub struct PeerInbox {
    pub(crate) inputs: mpsc::Sender<PeerInput>,
}

impl PeerInbox {
    /// Messages of a peer. Waits while there are too many.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn messages(&self, messages: Vec<Bytes>) -> Result<(), DriverError> {
        self.put(PeerInput::Messages(messages)).await
    }

    /// A peer cannot be reached. Only a hint, so it does not wait.
    pub fn unreachable(&self, member: u64) {
        let _ = self.inputs.try_send(PeerInput::Unreachable(MemberId(member)));
    }

    /// The process of a peer has died: its machine refuses connections, and none of its own is left. Silence or a broken
    /// connection is not enough. To be repeated as long as that is so, because it does not wait either.
    pub fn died(&self, member: u64) {
        let _ = self.inputs.try_send(PeerInput::Died(MemberId(member)));
    }

    /// The sending of a snapshot has ended.
    pub async fn snapshot_sent(&self, member: u64, outcome: SnapshotOutcome) {
        let _ = self.put(PeerInput::SnapshotSent(MemberId(member), outcome)).await;
    }

    async fn put(&self, input: PeerInput) -> Result<(), DriverError> {
        self.inputs.send(input).await.map_err(|_| DriverError::Stopping)
    }
}

impl fmt::Debug for PeerInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Messages(_) => "Messages",
            Self::Unreachable(_) => "Unreachable",
            Self::Died(_) => "Died",
            Self::SnapshotSent(..) => "SnapshotSent",
        })
    }
}
