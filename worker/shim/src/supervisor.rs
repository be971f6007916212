//! Supervises one replica from preparation to exit, in a single-threaded event loop.
//!
//! ```text
//!            init containers          order Start
//!  Preparing ---------------> Ready ---------------> Running
//!      |                        |                       | the main container ends,
//!      | failure, order Stop    | order Stop            | fails in one process, or is stopped
//!      |                        |                       v
//!      |                        |                    Stopping: the others got SIGTERM
//!      |                        |                       | nothing is left, or the grace period ends
//!      +------------------------+-----------------------+--> Killing: SIGKILL to all that is left
//!                                                              | nothing is left
//!                                                              v
//!                                                           Exited
//! ```
//!
//! The replica's exit status is that of the main container: of its first process that fails, or
//! success when all of them have succeeded. Later exits of sidecars, or a later SIGKILL, do not
//! change it. If a rank behind a launcher was killed, the replica counts as killed.

mod amd;
mod blame;
mod checkpoint;
mod containers;
mod curves;
mod early_failure;
mod early_signal;
mod exec;
mod gpu_probe;
mod health;
mod metrics;
mod mpi;
mod newest;
mod notebook;
mod probing;
mod service;
mod settings;
mod shutdown;
mod software;
mod standby;
mod start;
mod stop;
mod stuck_ranks;
mod survival;

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_model::{ExitStatus, GenerationContext, JobDeadline, Recovery};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::children::{Children, Reaped};
use crate::collector::Collector;
use crate::control::Control;
use crate::events::Events;
use crate::exec::Execs;
use crate::keeper::KeeperLink;
use crate::lease::{LeaseAction, LeaseTimer};
use crate::leases::CacheLeases;
use crate::log_error;
use crate::machine::cgroup::InheritedKills;
use crate::machine::inspection::TorchUse;
use crate::machine::processes;
use crate::mounts::Namespaces;
use crate::network::Network;
use crate::output::Output;
use crate::ports::FreePort;
use crate::program::Program;
use crate::progress::ProgressThrottle;
use crate::protocol::Order;
use crate::python_stack::StackReader;
use crate::record::Launch;
use crate::signals::{Received, Signals};
use crate::standby::Interpreters;
use crate::start_directory::SubstituteDirectory;
use crate::store::Store;
use crate::training::Training;
use crate::watch::Watch;
use containers::Monitor;
use curves::EventFiles;
use early_signal::EarlySignal;
use gpu_probe::GpuProbe;
use probing::Probing;
use shutdown::{Action, Event, Shutdown};
use standby::Forecaster;

/// How often SIGKILL is repeated while processes are left.
const KILL_INTERVAL: Duration = Duration::from_millis(10);

/// How long a process may take to exit after SIGKILL. One that takes longer is stuck in the kernel.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// The replica's phase; see the diagram above.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    Preparing {
        /// How many init containers were started.
        started: usize,
    },
    Ready,
    Running,
    Stopping,
    Killing {
        since: Instant,
        /// When SIGKILL is repeated.
        next_kill: Instant,
    },
    Exited,
}

pub(super) struct Supervisor {
    directory: PathBuf,
    launch: Launch,
    control: Control,
    signals: Signals,
    lease: LeaseTimer,
    watch: Option<Watch>,
    output: Output,
    events: Events,
    probing: Probing,
    gpu_probe: Option<GpuProbe>,
    progress: ProgressThrottle,
    training: Training,
    health: health::HealthReporter,
    settings: settings::SettingsReporter,
    /// See [`muster_model::TrainingOrder::is_after_failure`].
    is_after_failure: bool,
    /// See [`muster_model::TrainingOrder::is_interrupted`].
    is_interrupted: bool,
    /// The last rank behind a launcher whose failure was noticed.
    failed_rank: Option<processes::Process>,
    stuck_ranks: Option<stuck_ranks::StuckRanks>,
    metrics: Option<Collector>,
    /// The address to which the program pushes metrics, if it does.
    metrics_address: Option<Ipv4Addr>,
    event_files: EventFiles,
    /// The first process of the main container, once it has started without an engine.
    main_program: Option<Program>,
    deletions: Option<crate::deletions::Deletions>,
    execs: Execs,
    mpi_host: mpi::Host,
    /// The socket for the agent's requests about private ports, until they are served.
    port_requests: Option<UnixListener>,
    network: &'static dyn Network,
    read_stack: StackReader,
    /// Addresses and ports of the generation, once it is open.
    opened: Option<GenerationContext>,
    children: Children,
    /// The monitors of containers, by pid.
    monitors: BTreeMap<i32, Monitor>,
    /// The number of exec sessions in engine containers so far. Used to name their task files.
    container_execs: u64,
    /// Empty if the replica has a keeper, which holds them.
    _cache_leases: CacheLeases,
    keeper: Option<KeeperLink>,
    namespaces: Namespaces,
    free_port: Option<FreePort>,
    store: Option<Store>,
    /// Set while the replica runs, if another replica holds the gang's store.
    store_verifier: Option<muster_rendezvous::Verifier>,
    phase: Phase,
    /// The replica's exit status, once it is certain.
    exit_status: Option<ExitStatus>,
    shutdown: Shutdown,
    /// Whether the shim itself has received SIGTERM.
    is_terminating: bool,
    /// The signal to send ahead of the job's time limit.
    early_signal: Option<EarlySignal>,
    /// See [`muster_model::TrainingOrder::deadline`].
    job_deadline: Option<JobDeadline>,
    /// Set while the replica runs, if it gets a standby.
    forecaster: Option<Forecaster>,
    /// Set if the replica is or was a standby.
    interpreters: Option<Interpreters>,
    /// A start order that arrived before the replica was ready.
    early_start: Option<GenerationContext>,
    /// How many processes of a notebook were reported as killed for lack of memory.
    reported_oom_kills: u64,
    inherited_kills: Option<InheritedKills>,
    /// Set until the warning about it has been sent.
    substitute_directory: Option<SubstituteDirectory>,
}

/// The arguments of [`Supervisor::new`].
pub(super) struct SupervisorParts {
    pub(super) directory: PathBuf,
    pub(super) launch: Launch,
    pub(super) control: Control,
    pub(super) signals: Signals,
    pub(super) lease: LeaseTimer,
    pub(super) output: Output,
    pub(super) events: Events,
    pub(super) execs: Execs,
    pub(super) port_requests: Option<UnixListener>,
    pub(super) keeper: Option<KeeperLink>,
    pub(super) network: &'static dyn Network,
    pub(super) read_stack: StackReader,
}

impl Supervisor {
    pub(super) fn new(parts: SupervisorParts) -> Self {
        Self {
            training: Training::of_launch(&parts.launch.spec, &parts.launch.node.address),
            health: health::HealthReporter::default(),
            settings: settings::SettingsReporter::default(),
            is_after_failure: false,
            is_interrupted: false,
            failed_rank: None,
            stuck_ranks: None,
            watch: if parts.launch.is_standby { None } else { Watch::new(&parts.launch.spec) },
            directory: parts.directory,
            launch: parts.launch,
            control: parts.control,
            signals: parts.signals,
            lease: parts.lease,
            output: parts.output,
            events: parts.events,
            probing: Probing::default(),
            gpu_probe: None,
            progress: ProgressThrottle::default(),
            metrics: None,
            metrics_address: None,
            event_files: EventFiles::Ignored,
            main_program: None,
            deletions: None,
            execs: parts.execs,
            mpi_host: mpi::Host::default(),
            port_requests: parts.port_requests,
            network: parts.network,
            read_stack: parts.read_stack,
            opened: None,
            children: Children::default(),
            monitors: BTreeMap::new(),
            container_execs: 0,
            _cache_leases: CacheLeases::default(),
            keeper: parts.keeper,
            namespaces: Namespaces::default(),
            free_port: None,
            store: None,
            store_verifier: None,
            phase: Phase::Preparing { started: 0 },
            exit_status: None,
            shutdown: Shutdown::default(),
            is_terminating: false,
            early_signal: None,
            job_deadline: None,
            forecaster: None,
            interpreters: None,
            early_start: None,
            reported_oom_kills: 0,
            inherited_kills: InheritedKills::start(),
            substitute_directory: None,
        }
    }

    /// Runs until the replica has ended and its exit status is written.
    pub(super) fn run(mut self) -> io::Result<()> {
        self.prepare();
        while self.phase != Phase::Exited {
            self.wait()?;
            self.reap();
            for order in self.control.read() {
                self.handle_order(order);
            }
            let metrics = self.metrics.as_mut().map(|collector| &mut collector.metrics);
            if let Some(notice) = self.output.read(metrics) {
                self.control.notice(notice);
            }
            self.handle_events();
            self.serve_training();
            self.serve_standby();
            self.poll_metrics();
            self.poll_curves();
            self.poll_health();
            self.run_probes();
            self.report_oom_kills();
            if let Some(used) = self.substitute_directory.take_if(|it| it.poll(Instant::now())) {
                self.control.notice(used.warning);
            }
            self.execs.poll();
            self.start_execs();
            self.check_lease()?;
            self.check_isolation();
            self.report_unreached_watcher();
            self.watch_ranks();
            self.report_failed_remote_rank();
            self.kill_stuck_ranks();
            self.send_early_signal();
            self.check_deadlines();
        }
        Ok(())
    }

    /// Blocks until a descriptor is ready or the next deadline is due, and then handles store
    /// notices and signals.
    fn wait(&mut self) -> io::Result<()> {
        let mut watched: Vec<PollFd<'_>> = self
            .control
            .descriptors()
            .chain(self.output.pipes())
            .chain(self.training.descriptors())
            .chain(self.interpreters.iter().flat_map(Interpreters::descriptors))
            .chain([self.signals.descriptor(), self.lease.descriptor(), self.events.descriptor()])
            .chain(self.store.as_ref().map(Store::descriptor))
            .chain(self.children.ranks().descriptor())
            .chain(self.children.remote_ranks().descriptor())
            .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
            .chain(self.execs.descriptors())
            .collect();

        let now = Instant::now();
        let next_kill = match &self.phase {
            Phase::Killing { next_kill, .. } => Some(*next_kill),
            _ => None,
        };
        let probing = self.probing.deadline();

        let execs = self.execs.deadline();
        let next = [
            self.shutdown.kill_at(),
            self.early_signal.as_ref().map(|signal| signal.at),
            self.children.deadline(),
            self.forecaster.as_ref().map(|forecaster| forecaster.next_inspection),
            self.interpreters.as_ref().and_then(Interpreters::deadline),
            self.watch.as_ref().map(Watch::deadline),
            self.substitute_directory.as_ref().map(|directory| directory.next_check),
            self.output.deadline(),
            self.progress.deadline(),
            self.training.deadline(),
            self.curves_deadline(),
            self.health_deadline(),
            self.stuck_ranks.as_ref().map(|ranks| ranks.next_check),
            self.shutdown.terminate_at(self.is_checkpoint_busy()),
            self.metrics
                .as_ref()
                .and_then(|collector| collector.deadline(self.phase == Phase::Running)),
            self.store.as_ref().and_then(Store::deadline),
            probing,
            execs,
            next_kill,
        ];

        let timeout = next.into_iter().flatten().min().map(|at| {
            // Rounded up, so that the deadline has passed afterwards.
            let left = at.saturating_duration_since(now) + Duration::from_micros(50);
            Timespec::try_from(left).unwrap_or(Timespec { tv_sec: 60, tv_nsec: 0 })
        });

        match poll(&mut watched, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        drop(watched);
        // Once a process is observed, the findings tell which group it is in.
        let inspect = || {
            if self.training.observers.is_empty() {
                TorchUse::of(&self.children.main_processes())
            } else {
                TorchUse::InGroup
            }
        };
        let notices = self.store.as_mut().map(|store| store.take_notices(Instant::now(), inspect));
        for notice in notices.unwrap_or_default() {
            self.control.notice(notice);
        }

        for received in self.signals.read() {
            match received {
                Received::Child => {}
                Received::Terminate => {
                    self.is_terminating = true;
                    self.stop(self.launch.spec.role.pod.termination_grace);
                }
            }
        }

        Ok(())
    }

    /// Enforces the lease. Soon after it expires, the replica may be started elsewhere.
    fn check_lease(&mut self) -> io::Result<()> {
        match self.lease.due()? {
            LeaseAction::Nothing => {}
            LeaseAction::Terminate(grace) => {
                self.control.notice(format!(
                    "{} is stopped: its node is cut off from the coordinator, which may start it \
                     elsewhere soon",
                    self.launch.spec.name
                ));
                self.stop(grace);
            }
            LeaseAction::Kill => self.stop_by_force(),
        }
        Ok(())
    }

    /// Kills a replica that reaches neither its watcher nor a leader. It gets no grace period,
    /// because it may be started elsewhere within seconds.
    fn check_isolation(&mut self) {
        if self.watch.as_mut().is_some_and(Watch::is_isolated) {
            if !self.shutdown.is_forced() {
                self.control.notice(format!(
                    "{} is killed: its node reaches neither the coordinator nor the next node of \
                     its gang",
                    self.launch.spec.name
                ));
            }
            self.stop_by_force();
        }
    }

    fn report_unreached_watcher(&mut self) {
        let node = &self.launch.node;
        if let Some(watch) = &mut self.watch
            && let Some(notice) = watch.take_notice(node.name.as_str(), &node.address)
        {
            self.control.notice(notice);
        }
    }

    fn check_deadlines(&mut self) {
        self.children.poll();
        let now = Instant::now();
        if self.shutdown.handle(Event::Tick, now) == Some(Action::Kill) {
            self.kill();
        }

        if let Phase::Killing { since, next_kill } = self.phase
            && now >= next_kill
        {
            if now >= since + KILL_TIMEOUT {
                self.control.notice(format!(
                    "processes of {} do not end although they got SIGKILL; they hang in the \
                     kernel, perhaps on a device or a network file system",
                    self.launch.spec.name
                ));
                self.finish();
                return;
            }

            Children::kill_everything(&self.launch.groups, |pid| {
                self.monitors.get(&pid).map_or(Some(Signal::KILL), Monitor::kill_signal)
            });
            if !self.monitors.is_empty() {
                // This works even if both the monitor and the engine are unresponsive.
                processes::kill_marked(&self.launch.marker);
            }

            self.phase = Phase::Killing { since, next_kill: now + KILL_INTERVAL };
            self.reap();
        }
    }

    fn reap(&mut self) {
        let Reaped { ended, others, any_ended, mut nothing_left } = self.children.reap();
        if let Some(interpreters) = &mut self.interpreters {
            for (pid, status) in others {
                interpreters.record_exit(pid, &status, &mut self.children);
            }
        }
        for child in ended {
            let child = self.container_outcome(child);
            self.handle_exit(&child);
        }
        // The loop above may have started a monitor that removes a container.
        nothing_left &= self.monitors.is_empty();
        match self.phase {
            Phase::Killing { .. } if nothing_left && !self.has_forks() => self.finish(),
            Phase::Stopping if self.all_started_exited() && nothing_left => self.kill(),
            Phase::Stopping if self.all_started_exited() && any_ended => self.terminate_orphans(),
            _ => {}
        }
    }

    /// Whether warm-start processes are left. They are not descendants of the shim.
    fn has_forks(&self) -> bool {
        crate::warm::is_offered(&self.launch) && !self.launch.groups.is_empty()
    }

    fn handle_order(&mut self, order: Order) {
        match order {
            Order::Start(context) => match self.phase {
                Phase::Ready => self.start(&context),
                Phase::Preparing { .. } => self.early_start = Some(context),
                _ => {}
            },
            Order::Stop { grace } => {
                // Reap first, so that processes that exited before the order are not counted as
                // stopped by it.
                self.reap();
                self.report_failed_remote_rank();
                self.blame_killed_rank();
                self.save_and_stop(grace);
            }
            Order::Preload(forecast) => self.preload(&forecast),
            Order::Claim(variables) => self.claim(variables),
            Order::Training(order) => {
                // The watcher's node may have left the gang. The leader ignores its reports from
                // now on.
                if let Some(Recovery::Adopt { attempt, .. }) = order.recovery
                    && attempt != self.launch.spec.fence.attempt
                {
                    self.watch = None;
                }
                if let Some(deadline) = order.deadline {
                    self.follow_job_deadline(deadline);
                }
                self.is_after_failure = order.is_after_failure;
                self.is_interrupted = order.is_interrupted;
                self.shutdown.handle(Event::SignalLead(order.signal_lead), Instant::now());
                self.training.trainers.apply_order(*order);
            }
            Order::Lease(until) => {
                if let Some(watch) = &mut self.watch {
                    watch.set_lease(until);
                }
                if let Err(error) = self.lease.set(until) {
                    // Without its timer the lease would not be enforced.
                    log_error(format_args!(
                        "the timer of the replica's lease cannot be set: {error}"
                    ));
                    self.stop(self.launch.spec.role.pod.termination_grace);
                }
            }
        }
    }
}
