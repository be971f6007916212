//! Checks the machine's GPUs and network ports, periodically and on request. On a machine without
//! usable GPUs, it waits for them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use muster_machine::{
    self as machine, CardFaults, FatalXid, FatalXids, GpuMonitor, Machine, Overrides, XidMonitor,
};
use muster_model::{Nic, Transport};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use nvml_wrapper::error::NvmlError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

use super::health::{BlockingCall, Finding, Findings, NodeHealth, Request, Source};

const HEALTH_CHECK: TaskKind =
    TaskKind { name: "gpu-checkup", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time between attempts to start CUDA, while they fail.
const CUDA_RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The shortest time between the starts of CUDA that replicas cause. Each takes seconds.
const CUDA_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// What is needed to detect the machine again and to judge its devices.
pub(super) struct GpuSettings {
    pub(super) data: PathBuf,
    pub(super) overrides: Overrides,
    pub(super) fatal_xids: FatalXids,
    pub(super) sysfs: PathBuf,
    /// The agent's variables.
    pub(super) variables: Vec<(String, String)>,
    /// Whether the machine was detected without its GPUs, because the driver did not answer.
    pub(super) starts_blocked: bool,
}

/// The current state of the machine's GPUs.
pub(super) struct GpuWatch {
    /// Changes at most once, when the GPUs of a machine that had none become usable.
    pub(super) machine: watch::Receiver<Machine>,
    pub(super) health: NodeHealth,
    /// Set once the machine has GPUs.
    pub(super) monitor: Arc<OnceLock<GpuMonitor>>,
}

impl GpuWatch {
    /// Returns after the first check of the cards, so that a broken one is never offered.
    pub(super) async fn start(machine: Machine, settings: GpuSettings, tasks: &Tasks) -> Self {
        let health = NodeHealth::open(&settings.data, &machine.boot_id, tasks);
        let monitor = Arc::new(OnceLock::new());
        let xids = start_monitors(&machine, &settings, &monitor);
        let (machine_sender, machine) = watch::channel(machine);
        let mut checker = Checker {
            settings: Arc::new(settings),
            health: health.clone(),
            machine: machine_sender,
            monitor: Arc::clone(&monitor),
            gpus: xids.map_or(Gpus::Awaited, Gpus::monitored),
            cuda_due: Some(Instant::now()),
            next_cuda_recheck: Instant::now(),
            search: BlockingCall::new(),
            xids: BlockingCall::new(),
            cards: BlockingCall::new(),
            cuda: BlockingCall::new(),
            ports: BlockingCall::new(),
        };

        let outdated = outdated_by_restart(&health.current().findings);
        if checker.settings.starts_blocked {
            health.set(Source::Driver, Some(Finding::of_blocked_driver()));
        } else {
            checker.check_gpus(&outdated).await;
        }
        checker.check_ports(&outdated).await;
        tasks.spawn(HEALTH_CHECK, checker.run());
        Self { machine, health, monitor }
    }
}

/// Fills `monitor` and starts to collect XIDs. Returns `None` if the machine has no GPUs.
fn start_monitors(
    machine: &Machine,
    settings: &GpuSettings,
    monitor: &OnceLock<GpuMonitor>,
) -> Option<XidMonitor> {
    let new_monitor = GpuMonitor::new(&machine.gpus)?;
    Some(XidMonitor::new(monitor.get_or_init(|| new_monitor), settings.fatal_xids.clone()))
}

/// Returns the stored findings that a starting agent drops if their cards are healthy: what the
/// driver can report again, and the XIDs of cards that must have been reset since.
fn outdated_by_restart(stored: &Findings) -> BTreeSet<Source> {
    let mut outdated = BTreeSet::new();
    for (source, finding) in stored {
        match source {
            Source::Card(card) if finding.lasts_until_reset => {
                outdated.extend([Source::Card(*card), Source::Xid(*card)]);
            }
            Source::Card(_) | Source::Slice(_) => outdated.extend([source.clone()]),
            _ => {}
        }
    }
    outdated
}

#[derive(Clone)]
enum Gpus {
    /// The driver may be installed, loaded or connected to its fabric after the agent has started.
    Awaited,
    /// The agent's `CUDA_VISIBLE_DEVICES` hides all GPUs, and that does not change.
    Hidden,
    Monitored(Arc<Mutex<XidMonitor>>),
}

impl Gpus {
    fn monitored(xids: XidMonitor) -> Self {
        Self::Monitored(Arc::new(Mutex::new(xids)))
    }
}

/// The result of looking for GPUs.
enum Search {
    Found { machine: Box<Machine>, xids: XidMonitor, faults: CardFaults },
    Hidden,
    NoneUsable(CardFaults),
    BrokenDriver(NvmlError),
}

struct Checker {
    settings: Arc<GpuSettings>,
    health: NodeHealth,
    machine: watch::Sender<Machine>,
    monitor: Arc<OnceLock<GpuMonitor>>,
    gpus: Gpus,
    /// When to try to start CUDA. `None` once it has started.
    cuda_due: Option<Instant>,
    /// The earliest time at which a replica may cause another start of CUDA.
    next_cuda_recheck: Instant,
    search: BlockingCall<Search>,
    xids: BlockingCall<Vec<FatalXid>>,
    cards: BlockingCall<CardFaults>,
    cuda: BlockingCall<Option<String>>,
    ports: BlockingCall<Vec<Nic>>,
}

impl Checker {
    async fn run(mut self) -> Result<(), Infallible> {
        let mut requests = self.health.requests();
        let mut previous = Request::default();
        loop {
            let request = *requests.borrow_and_update();
            let mut outdated = BTreeSet::new();
            if request.clears > previous.clears {
                outdated.extend(self.health.current().findings.into_keys());
                self.cuda_due = Some(Instant::now());
            }
            if request.cuda_checks > previous.cuda_checks && self.cuda_due.is_none() {
                let due = self.next_cuda_recheck.max(Instant::now());
                self.cuda_due = Some(due);
                self.next_cuda_recheck = due + CUDA_RECHECK_INTERVAL;
            }

            self.check_gpus(&outdated).await;
            self.check_ports(&outdated).await;
            self.check_cuda().await;
            self.health.update(|health| health.checked = request);

            previous = request;
            let _ = tokio::time::timeout(CHECK_INTERVAL, requests.changed()).await;
        }
    }

    /// Records the faults of the driver and the cards, and drops those of the `outdated` ones that
    /// it does not find again. Other faults of cards stay, so that they can be investigated.
    async fn check_gpus(&mut self, outdated: &BTreeSet<Source>) {
        let mut outdated = outdated.clone();
        if matches!(self.gpus, Gpus::Awaited) {
            // These cards have never been offered, and may only be waiting for their fabric.
            let findings = self.health.current().findings;
            outdated
                .extend(findings.into_keys().filter(|source| matches!(source, Source::Card(_))));
            self.look_for_gpus(&outdated).await;
        }
        let Gpus::Monitored(xids) = self.gpus.clone() else { return };

        // An XID often precedes a call that blocks, so it is recorded first.
        for FatalXid { card, xid } in
            self.xids.run(move || xids.lock().poll()).await.unwrap_or_default()
        {
            let finding = Finding::of_xid(card, xid, self.gpus_of(card));
            self.health
                .update(|health| keep_worse(&mut health.findings, Source::Xid(card), finding));
            outdated.remove(&Source::Xid(card));
        }

        let monitor = Arc::clone(&self.monitor);
        let check = move || monitor.get().map(GpuMonitor::faults).unwrap_or_default();
        if let Some(faults) = self.cards.run(check).await {
            self.record_cards(&faults, &outdated);
        }

        let is_blocked = self.xids.is_pending() || self.cards.is_pending();
        self.health.set(Source::Driver, is_blocked.then(Finding::of_blocked_driver));
        if let Some(monitor) = self.monitor.get() {
            monitor.set_blocked(is_blocked);
        }
    }

    async fn look_for_gpus(&mut self, outdated: &BTreeSet<Source>) {
        let settings = Arc::clone(&self.settings);
        let monitor = Arc::clone(&self.monitor);
        let mut driver_fault = None;
        match self.search.run(move || search(&settings, &monitor)).await {
            Some(Search::Found { machine, xids, faults }) => {
                info!(gpus = machine.gpus.len(), "the GPUs have become usable");
                // The faults that have ended must be gone before the GPUs are offered.
                self.record_cards(&faults, outdated);
                self.health.set(Source::Driver, None);
                self.machine.send_replace(*machine);
                self.gpus = Gpus::monitored(xids);
            }
            Some(Search::Hidden) => {
                self.record_cards(&CardFaults::default(), outdated);
                self.gpus = Gpus::Hidden;
            }
            Some(Search::NoneUsable(faults)) => self.record_cards(&faults, outdated),
            Some(Search::BrokenDriver(error)) => {
                driver_fault = Some(Finding::of_broken_driver(&error));
            }
            None => driver_fault = self.search.is_pending().then(Finding::of_blocked_driver),
        }
        self.health.set(Source::Driver, driver_fault);
    }

    fn record_cards(&self, faults: &CardFaults, outdated: &BTreeSet<Source>) {
        let mut found = Findings::new();
        for (card, fault) in &faults.cards {
            found.insert(Source::Card(*card), Finding::of_card(*card, fault, self.gpus_of(*card)));
        }
        for gpu in &faults.missing_slices {
            found.insert(Source::Slice(gpu.index), Finding::of_slice(gpu.card, gpu.index));
        }

        self.health.update(|health| {
            health.findings.retain(|source, _| match source {
                Source::Xid(card) if faults.cards.contains_key(card) => true,
                Source::Xid(_) | Source::Card(_) | Source::Slice(_) | Source::AllReduce => {
                    !outdated.contains(source)
                }
                _ => true,
            });
            for (source, finding) in found {
                keep_worse(&mut health.findings, source, finding);
            }
        });
    }

    /// Returns the indices of a card's GPUs: the card itself, or its slices.
    fn gpus_of(&self, card: u32) -> BTreeSet<u32> {
        let machine = self.machine.borrow();
        let gpus = machine.gpus.iter().filter(|gpu| gpu.card == card).map(|gpu| gpu.index);
        // An adopted replica may hold a card that was already broken when the agent started.
        gpus.chain([card]).collect()
    }

    async fn check_cuda(&mut self) {
        if !matches!(self.gpus, Gpus::Monitored(_)) {
            return self.health.set(Source::Cuda, None);
        }
        if self.cuda_due.is_none_or(|due| due > Instant::now()) {
            return;
        }
        let settings = Arc::clone(&self.settings);
        if let Some(error) = self.cuda.run(move || machine::cuda_error(&settings.variables)).await {
            self.cuda_due = error.is_some().then(|| Instant::now() + CUDA_RETRY_INTERVAL);
            self.health.set(Source::Cuda, error.as_deref().map(Finding::of_cuda));
        }
    }

    /// An RDMA port has a fault from the loss of its link until its return. A port that has never
    /// had a link is merely unused.
    async fn check_ports(&mut self, outdated: &BTreeSet<Source>) {
        let settings = Arc::clone(&self.settings);
        let read = move || machine::topology(&[], &settings.sysfs).nics;
        let Some(nics) = self.ports.run(read).await else { return };
        let has_link = |name: &str| nics.iter().any(|nic| nic.name == name);

        self.health.update(|health| {
            health.findings.retain(|source, _| match source {
                Source::Port(name) => !has_link(name) && !outdated.contains(source),
                _ => true,
            });
            for nic in health.nics.replace(nics.clone()).unwrap_or_default() {
                if nic.transport != Transport::Socket && !has_link(&nic.name) {
                    let finding = Finding::of_port(&nic.name);
                    health.findings.insert(Source::Port(nic.name), finding);
                }
            }
        });
    }
}

fn search(settings: &GpuSettings, monitor: &OnceLock<GpuMonitor>) -> Search {
    match machine::unusable_cards(&settings.sysfs) {
        Err(error) => Search::BrokenDriver(error),
        Ok(Some(faults)) => Search::NoneUsable(faults),
        Ok(None) => {
            let Ok(machine) = machine::detect(&settings.data, &settings.overrides) else {
                return Search::NoneUsable(CardFaults::default());
            };
            let Some(xids) = start_monitors(&machine, settings, monitor) else {
                return Search::Hidden;
            };
            let faults = monitor.get().map(GpuMonitor::faults).unwrap_or_default();
            Search::Found { machine: Box::new(machine), xids, faults }
        }
    }
}

/// Records a finding, unless its source already has one that is as bad.
fn keep_worse(findings: &mut Findings, source: Source, finding: Finding) {
    if findings.get(&source).is_none_or(|known| known.effect < finding.effect) {
        findings.insert(source, finding);
    }
}
