//! The Raft thread: waits for inputs, ticks and timers, and lets the member work.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_consensus::{Config, MemberId, Node, SnapshotOutcome, StepError};
use muster_coordinator_core::{MAX_ENTRY_BYTES, Member, Parts as MemberParts, RoleView};
use muster_service::Latch;
use muster_state::Policy;
use muster_store::Snapshots;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::clock::Clock;
use crate::disk::DiskError;
use crate::disk_latency::DiskLatency;
use crate::handle::{
    AddressBook, Driver, Input, PEER_QUEUE, PeerInbox, PeerInput, QUEUE, Reader, Reply,
};
use crate::machine::{Machine, Subscriber};
use crate::metrics::Metrics;
use crate::outbox::Outbox;
use crate::recovery::{self, Origin, Recovery};

/// The length of a tick of consensus.
const TICK: Duration = Duration::from_millis(40);
/// Ticks without a leader before an election, and between heartbeats.
const TICKS: (u32, u32) = (10, 2);
/// So many ticks without a leader are worth a word: 10 s.
const LONG_SILENCE: u32 = 250;
/// Inputs are taken this many at a time.
const TAKE: usize = 1024;
/// How long a member that stops waits for another to take its leadership over.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(2);

/// Why the Raft thread must end. What is in memory may not be what is on disk.
#[derive(Debug, Error)]
pub enum Fatal {
    /// The member.
    #[error(transparent)]
    Member(#[from] muster_coordinator_core::Fatal<DiskError>),
    /// The leader says that this member's disk has lost what it had acknowledged.
    #[error("{0}")]
    LogLost(StepError),
    /// The thread panicked.
    #[error("the Raft thread panicked; the coordinator must be started again")]
    Panicked,
}

type Core = Member<Reply, Reader>;

/// Where a member lives and what it begins as.
#[derive(Debug, Clone)]
pub struct DriverConfig {
    /// Where log, snapshots and records lie.
    pub data: PathBuf,
    /// What a directory without a member begins as.
    pub origin: Origin,
    /// Members that are known before the state tells of them.
    pub known: AddressBook,
}

/// What the Raft thread works with besides.
pub struct Parts {
    /// Who hears of commits.
    pub subscriber: Box<dyn Subscriber>,
    /// Where measurements go.
    pub metrics: Metrics,
    /// Where messages for peers go.
    pub outbox: Outbox,
    /// Ends the thread, in order.
    pub stop: CancellationToken,
    /// Released once this member leads or follows.
    pub ready: Latch,
}

/// Why a member cannot start.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The disk.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Consensus.
    #[error(transparent)]
    Node(#[from] muster_consensus::NodeError),
    /// The thread cannot be made.
    #[error("the Raft thread cannot be started: {0}")]
    Thread(std::io::Error),
}

/// A member that was recovered and runs.
#[derive(Debug)]
pub struct Opened {
    /// Reads and changes the state.
    pub driver: Driver,
    /// Takes what peers send.
    pub peers: PeerInbox,
    /// The cluster's uid.
    pub cluster: String,
    /// This member.
    pub member: u64,
    /// The snapshots of this member.
    pub snapshots: Snapshots,
    /// Ends when the thread has; an error is fatal for the process.
    pub ended: oneshot::Receiver<Result<(), Fatal>>,
}

/// Recovers what is on disk and starts the thread.
///
/// # Errors
/// See [`OpenError`].
pub fn open(config: &DriverConfig, parts: Parts) -> Result<Opened, OpenError> {
    let Recovery { disk, boot, state, cluster, member, applied } =
        recovery::open(&config.data, &config.origin)?;
    let Parts { subscriber, metrics, outbox, stop, ready } = parts;
    let mut consensus = Config::new(MemberId(member));
    consensus.seed = seed(&cluster);
    consensus.max_entry_bytes = MAX_ENTRY_BYTES;
    consensus.max_receive_bytes = muster_proto::MAX_MESSAGE_BYTES;
    (consensus.election_ticks, consensus.heartbeat_ticks) = TICKS;
    let node = Node::new(consensus, boot)?;
    info!(member, applied = %state.applied(), jobs = state.tables().jobs.len(), "state recovered");
    let snapshots = disk.snapshots();
    let (inputs, queue) = mpsc::channel(QUEUE);
    let (peer_inputs, peer_queue) = mpsc::channel(PEER_QUEUE);
    let (role, roles) = watch::channel(RoleView { member, ..RoleView::default() });
    let (members, books) = watch::channel(config.known.clone());
    let (shows, states) = watch::channel(Arc::new(state.clone()));
    let machine = Machine {
        disk,
        subscriber,
        metrics,
        outbox,
        role,
        members,
        state: shows,
        proposed: None,
        latency: DiskLatency::default(),
    };
    machine.show_members(&state);
    let core: Core = Member::new(MemberParts { node, state, applied, policy: Policy::default() });
    let pump = Pump { core, machine, ready: Some(ready), leaderless: 0 };
    let (done, ended) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(OpenError::Thread)?;
    let work = move || {
        let result = runtime.block_on(pump.run(queue, peer_queue, stop));
        let _ = done.send(result);
    };
    std::thread::Builder::new().name("raft".into()).spawn(work).map_err(OpenError::Thread)?;
    Ok(Opened {
        driver: Driver { inputs, role: roles, members: books, state: states },
        peers: PeerInbox { inputs: peer_inputs },
        cluster,
        member,
        snapshots,
        ended,
    })
}

/// Elections of different clusters fall at different times.
fn seed(cluster: &str) -> u64 {
    cluster.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

struct Pump {
    core: Core,
    machine: Machine,
    ready: Option<Latch>,
    /// For how many ticks no leader was known.
    leaderless: u32,
}

impl Pump {
    async fn run(
        mut self,
        mut queue: mpsc::Receiver<Input>,
        mut peers: mpsc::Receiver<PeerInput>,
        stop: CancellationToken,
    ) -> Result<(), Fatal> {
        let mut inputs = Vec::with_capacity(TAKE);
        let mut from_peers = Vec::with_capacity(TAKE);
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut leaves_by: Option<Instant> = None;
        loop {
            if let Err(fatal) = self.work() {
                self.core.stop(&mut self.machine);
                return Err(fatal);
            }
            if leaves_by.is_some_and(|by| by <= Instant::now() || !self.core.retire()) {
                break;
            }
            let due = self.core.next_due().map(|at| {
                let wait = at.since(Clock.now());
                Instant::now() + Duration::from_millis(wait.0)
            });
            tokio::select! {
                biased;
                () = stop.cancelled(), if leaves_by.is_none() => {
                    leaves_by = Some(Instant::now() + HAND_OVER_WITHIN);
                }
                // Messages of peers come first: heartbeats must not wait behind requests.
                taken = peers.recv_many(&mut from_peers, TAKE) => {
                    if taken == 0 {
                        break;
                    }
                    for input in from_peers.drain(..) {
                        self.take_from_peer(input)?;
                    }
                }
                taken = queue.recv_many(&mut inputs, TAKE) => {
                    if taken == 0 {
                        break;
                    }
                    for input in inputs.drain(..) {
                        self.take(input);
                    }
                }
                () = sleep_until(due), if due.is_some() => {}
                _ = tick.tick() => {
                    self.core.tick();
                    self.watch_for_leader();
                }
            }
        }
        queue.close();
        while let Ok(input) = queue.try_recv() {
            self.take(input);
        }
        self.core.stop(&mut self.machine);
        self.machine.disk.close();
        Ok(())
    }

    fn work(&mut self) -> Result<(), Fatal> {
        self.core.work(Clock.now(), &mut self.machine)?;
        // Tried again when the peer answers the next heartbeat.
        for member in self.machine.outbox.lost_snapshots() {
            self.core.snapshot_sent(MemberId(member), SnapshotOutcome::Failed);
        }
        let role = *self.machine.role.borrow();
        if role.leads
            && let Some(mean) = self.machine.latency.verdict(std::time::Instant::now())
        {
            match self.core.transfer(None) {
                Ok(()) => warn!(?mean, "the disk is slow; another member shall lead"),
                Err(_) => warn!(?mean, "the disk is slow, and every change waits for it"),
            }
        }
        if role.leads || role.leader.is_some_and(|leader| leader != role.member) {
            self.ready.take();
        }
        Ok(())
    }

    /// Says so when nobody leads for long.
    fn watch_for_leader(&mut self) {
        let role = *self.machine.role.borrow();
        self.leaderless = if role.leads || role.leader.is_some() { 0 } else { self.leaderless + 1 };
        if self.leaderless == LONG_SILENCE {
            warn!(
                member = role.member,
                "no leader is known for 10 s: more than half of the members must run, reach each other and agree on the time. \
                 `muster members` at another one shows whether this one still belongs to the cluster"
            );
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Command { request, body, reply } => self.core.command(request, *body, reply),
            Input::Read(reader) => self.core.read(reader),
            Input::Transfer { to, reply } => {
                let _ = reply.send(self.core.transfer(to));
            }
            Input::Status(reply) => {
                let _ = reply.send(self.core.status());
            }
        }
    }

    fn take_from_peer(&mut self, input: PeerInput) -> Result<(), Fatal> {
        match input {
            PeerInput::Messages(messages) => {
                for message in messages {
                    let mut taken = self.core.step(&message);
                    if matches!(taken, Err(StepError::Unsettled)) {
                        self.work()?;
                        taken = self.core.step(&message);
                    }
                    match taken {
                        Ok(()) => {}
                        Err(error @ StepError::LogLost { .. }) => {
                            warn!(%error, "this member must be replaced");
                            return Err(Fatal::LogLost(error));
                        }
                        Err(error) => debug!(%error, "a peer's message was not taken"),
                    }
                }
            }
            PeerInput::Unreachable(member) => self.core.unreachable(member),
            PeerInput::Died(member) => self.core.died(member),
            PeerInput::SnapshotSent(member, outcome) => self.core.snapshot_sent(member, outcome),
        }
        Ok(())
    }
}

async fn sleep_until(at: Option<Instant>) {
    match at {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}
