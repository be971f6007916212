//! The Raft thread: waits for inputs, ticks and timers, and runs the member's work loop.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use muster_consensus::{Config, MemberId, Node, SnapshotOutcome, StepError};
use muster_coordinator_core::{
    ClockReading, MAX_ENTRY_BYTES, Member, Parts as MemberParts, RoleView, are_far_apart,
};
use muster_service::Latch;
use muster_state::Policy;
use muster_store::Snapshots;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::clock::{Clock, Published};
use crate::disk::DiskError;
use crate::disk_latency::DiskLatency;
use crate::handle::{
    AddressBook, Driver, INPUT_QUEUE_CAPACITY, Input, PEER_QUEUE_CAPACITY, PeerInbox, PeerInput,
    Reader, Reply,
};
use crate::join_addresses;
use crate::keys::KeyDirectory;
use crate::machine::{Machine, Subscriber};
use crate::metrics::Metrics;
use crate::outbox::Outbox;
use crate::recovery::{self, Origin, Recovery};

/// The duration of a consensus tick.
const TICK_INTERVAL: Duration = Duration::from_millis(40);
/// Ticks without a leader before an election, and between heartbeats.
const ELECTION_AND_HEARTBEAT_TICKS: (u32, u32) = (10, 2);
/// Ticks without a leader before a warning is logged (10 s).
const LEADERLESS_WARNING_TICKS: u32 = 250;
/// Maximum number of inputs received at a time.
const MAX_INPUT_BATCH: usize = 1024;
/// How long a stopping leader waits for another member to take over.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// An error that ends the Raft thread. Memory and disk may disagree afterwards.
#[derive(Debug, Error)]
pub enum Fatal {
    /// The member failed.
    #[error(transparent)]
    Member(#[from] muster_coordinator_core::Fatal<DiskError>),
    /// The leader reports that this member's disk has lost acknowledged entries.
    #[error("{0}")]
    LogLost(StepError),
    /// The thread panicked.
    #[error("the Raft thread panicked; the coordinator must be started again")]
    Panicked,
}

type Core = Member<Reply, Reader>;

/// A member's data directory and initial identity.
#[derive(Debug, Clone)]
pub struct DriverConfig {
    /// The directory of the log, snapshots and records.
    pub data: PathBuf,
    /// How to initialize an empty directory.
    pub origin: Origin,
    /// The addresses that a new member was given when it joined. Empty at later starts.
    pub known: AddressBook,
    /// The directory of the keys that encrypt Secrets.
    pub keys: KeyDirectory,
    /// The size of the log's new segments, or `None` for the default.
    pub segment_bytes: Option<u64>,
}

/// The Raft thread's connections to the rest of the coordinator.
pub struct Parts {
    /// The receiver of commit notifications.
    pub subscriber: Box<dyn Subscriber>,
    /// The metrics to update.
    pub metrics: Metrics,
    /// The queues for messages to peers.
    pub outbox: Outbox,
    /// Stops the thread gracefully.
    pub stop: CancellationToken,
    /// Released once this member leads or follows.
    pub ready: Latch,
    /// Called on the Raft thread before it waits.
    pub on_idle: fn(),
}

/// Why a member cannot start.
#[derive(Debug, Error)]
pub enum OpenError {
    /// The disk cannot be recovered.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Consensus rejected the configuration or the recovered state.
    #[error(transparent)]
    Node(#[from] muster_consensus::NodeError),
    /// The thread cannot be spawned.
    #[error("the Raft thread cannot be started: {0}")]
    Thread(std::io::Error),
}

/// A recovered, running member.
#[derive(Debug)]
pub struct Opened {
    /// Reads and changes the state.
    pub driver: Driver,
    /// Receives events from peers.
    pub peers: PeerInbox,
    /// The cluster's uid.
    pub cluster: String,
    /// The id of this member.
    pub member: u64,
    /// The snapshots of this member.
    pub snapshots: Snapshots,
    /// Resolves when the thread ends. An error is fatal for the process.
    pub ended: oneshot::Receiver<Result<(), Fatal>>,
}

/// Recovers a member from its data directory and starts the Raft thread.
pub fn open(config: &DriverConfig, parts: Parts) -> Result<Opened, OpenError> {
    // These are stored before the identity, after which the member does not join again.
    let join_addresses = join_addresses::store_or_load(&config.data, &config.known)?;
    let Recovery { disk, boot, state, cluster, member, applied } =
        recovery::open(&config.data, &config.origin, &config.keys, config.segment_bytes)?;
    let Parts { subscriber, metrics, outbox, stop, ready, on_idle } = parts;
    let mut consensus = Config::new(MemberId(member));
    consensus.seed = seed(&cluster);
    consensus.max_entry_bytes = MAX_ENTRY_BYTES;
    consensus.max_receive_bytes = muster_proto::MAX_MESSAGE_BYTES;
    (consensus.election_ticks, consensus.heartbeat_ticks) = ELECTION_AND_HEARTBEAT_TICKS;

    let node = Node::new(consensus, boot)?;
    info!(member, applied = %state.applied(), jobs = state.job_count(), "state recovered");
    let snapshots = disk.snapshots();
    let (inputs, queue) = mpsc::channel(INPUT_QUEUE_CAPACITY);
    let (peer_inputs, peer_queue) = mpsc::channel(PEER_QUEUE_CAPACITY);
    let (role, roles) = watch::channel(RoleView { member, ..RoleView::default() });
    let (members, members_rx) = watch::channel(AddressBook::new());

    let (state_tx, states) = watch::channel(Arc::new(state.clone()));
    let (purged_tx, purged) = watch::channel(disk.purge.done);
    let machine = Machine {
        disk,
        subscriber,
        metrics,
        outbox,
        role,
        members,
        join_addresses,
        state: state_tx,
        purged: purged_tx,
        proposed: None,
        latency: DiskLatency::default(),
    };
    machine.publish_members(&state);

    let core: Core = Member::new(MemberParts { node, state, applied, policy: Policy::default() });
    let event_loop =
        EventLoop { core, machine, ready: Some(ready), leaderless: 0, is_clock_ignored: false };
    let (done, ended) = oneshot::channel();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .on_thread_park(on_idle)
        .build()
        .map_err(OpenError::Thread)?;

    let work = move || {
        let result = runtime.block_on(event_loop.run(queue, peer_queue, stop));
        let _ = done.send(result);
    };
    std::thread::Builder::new().name("raft".into()).spawn(work).map_err(OpenError::Thread)?;

    Ok(Opened {
        driver: Driver { inputs, role: roles, members: members_rx, state: states, purged },
        peers: PeerInbox { inputs: peer_inputs },
        cluster,
        member,
        snapshots,
        ended,
    })
}

/// Hashes the cluster uid, so that different clusters use different election timeouts.
fn seed(cluster: &str) -> u64 {
    cluster.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

struct EventLoop {
    core: Core,
    machine: Machine,
    ready: Option<Latch>,
    /// The number of consecutive ticks without a known leader.
    leaderless: u32,
    /// Whether the wall clock is far from cluster time.
    is_clock_ignored: bool,
}

impl EventLoop {
    async fn run(
        mut self,
        mut queue: mpsc::Receiver<Input>,
        mut peers: mpsc::Receiver<PeerInput>,
        stop: CancellationToken,
    ) -> Result<(), Fatal> {
        let mut inputs = Vec::with_capacity(MAX_INPUT_BATCH);
        let mut from_peers = Vec::with_capacity(MAX_INPUT_BATCH);
        let mut tick = tokio::time::interval(TICK_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut stop_deadline: Option<Instant> = None;
        loop {
            if let Err(fatal) = self.work() {
                self.core.stop(&mut self.machine);
                return Err(fatal);
            }

            if stop_deadline
                .is_some_and(|deadline| deadline <= Instant::now() || !self.core.retire())
            {
                break;
            }

            let due = self.core.next_due().map(|at| {
                let wait = at.since(Clock.now());
                Instant::now() + Duration::from_millis(wait.0)
            });
            tokio::select! {
                biased;
                () = stop.cancelled(), if stop_deadline.is_none() => {
                    stop_deadline = Some(Instant::now() + LEADER_TRANSFER_TIMEOUT);
                }
                // Messages of peers come first: heartbeats must not wait behind requests.
                count = peers.recv_many(&mut from_peers, MAX_INPUT_BATCH) => {
                    if count == 0 {
                        break;
                    }
                    for input in from_peers.drain(..) {
                        self.handle_peer_input(input)?;
                    }
                }
                count = queue.recv_many(&mut inputs, MAX_INPUT_BATCH) => {
                    if count == 0 {
                        break;
                    }
                    for input in inputs.drain(..) {
                        self.handle_input(input);
                    }
                }
                () = muster_service::sleep_until(due), if due.is_some() => {}
                _ = tick.tick() => {
                    self.core.tick();
                    self.warn_if_leaderless();
                }
            }
        }

        queue.close();
        while let Ok(input) = queue.try_recv() {
            self.handle_input(input);
        }

        self.core.stop(&mut self.machine);
        self.machine.disk.close();
        Ok(())
    }

    fn work(&mut self) -> Result<(), Fatal> {
        let clock = Clock.read();
        self.core.work(clock, &mut self.machine)?;
        let purged = self.machine.advance_purge(self.core.committed_state());
        purged.map_err(muster_coordinator_core::Fatal::Host)?;
        self.publish_time(clock);

        // The snapshot is retried when the peer answers the next heartbeat.
        for member in self.machine.outbox.lost_snapshots() {
            self.core.snapshot_sent(MemberId(member), SnapshotOutcome::Failed);
        }
        let role = *self.machine.role.borrow();
        if role.leads
            && let Some(mean) = self.machine.latency.report_if_slow(std::time::Instant::now())
        {
            match self.core.transfer(None) {
                Ok(()) => {
                    warn!(?mean, "the disk is slow; transferring leadership to another member")
                }
                Err(_) => warn!(?mean, "the disk is slow, and every change waits for it"),
            }
        }
        if role.leads || role.leader.is_some_and(|leader| leader != role.member) {
            self.ready.take();
        }
        Ok(())
    }

    /// Publishes cluster time, and logs when the wall clock leaves it or returns to it.
    fn publish_time(&mut self, clock: ClockReading) {
        let time = self.core.now();
        let is_established = self.core.established_time().is_some();
        Clock.publish(Published { time, uptime: clock.uptime, is_established });

        let is_ignored = are_far_apart(clock.wall, time);
        if is_ignored == self.is_clock_ignored {
            return;
        }
        self.is_clock_ignored = is_ignored;
        if is_ignored {
            warn!(
                seconds_ahead = clock.wall.0.wrapping_sub(time.0).cast_signed() / 1000,
                "this machine's clock is far from cluster time, and is ignored. Correct the clock, \
                 or run `muster members reset-time` if it is right"
            );
        } else {
            info!("this machine's clock agrees with cluster time again");
        }
    }

    /// Logs a warning when there has been no leader for a long time.
    fn warn_if_leaderless(&mut self) {
        let role = *self.machine.role.borrow();
        self.leaderless = if role.leads || role.leader.is_some() { 0 } else { self.leaderless + 1 };
        if self.leaderless == LEADERLESS_WARNING_TICKS {
            warn!(
                member = role.member,
                "no leader is known for 10 s: more than half of the members must run, reach each \
                 other and agree on the time. `muster members` at another one shows whether this \
                 one still belongs to the cluster. If the majority is lost for good, stop this \
                 member and run `muster recover` on its data directory"
            );
        }
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Command { request, body, reply } => self.core.command(request, *body, reply),
            Input::Read(reader) => self.core.read(reader),
            Input::Transfer { to, reply } => {
                let _ = reply.send(self.core.transfer(to));
            }
            Input::Keys(keys, reply) => {
                self.core.set_keys(keys);
                self.machine.keys_changed(self.core.committed_state());
                let _ = reply.send(());
            }
            Input::Status(reply) => {
                let _ = reply.send(self.core.status());
            }
        }
    }

    fn handle_peer_input(&mut self, input: PeerInput) -> Result<(), Fatal> {
        match input {
            PeerInput::Messages(messages) => {
                for message in messages {
                    let mut result = self.core.step(&message);
                    if matches!(result, Err(StepError::WritePending)) {
                        self.work()?;
                        result = self.core.step(&message);
                    }
                    match result {
                        Ok(()) => {}
                        Err(error @ StepError::LogLost { .. }) => {
                            warn!(%error, "this member must be replaced");
                            return Err(Fatal::LogLost(error));
                        }
                        Err(error) => debug!(%error, "a peer's message was not taken"),
                    }
                }
            }
            PeerInput::Time(member, time) => {
                let clock = Clock.read();
                self.core.hear_time(member, time, clock);
                self.publish_time(clock);
            }
            PeerInput::Unreachable(member) => self.core.report_unreachable(member),
            PeerInput::Died(member) => self.core.report_dead(member),
            PeerInput::SnapshotSent(member, outcome) => self.core.snapshot_sent(member, outcome),
        }
        Ok(())
    }
}
