//! Acts on the node's faults: withdraws GPUs, stops their replicas, and tells the coordinator.
//!
//! A program often notices a broken card before the periodic check does. Its exit is therefore
//! reported only after a new check, together with the fault.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use muster_agent_core::Observation;
use muster_model::{Exit, Fence, Millis, ReplicaId, Transport};
use muster_proto::v1 as wire;
use muster_proto::v1::agent_message::Body as ToCoordinator;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_shim::machine::clock::since_boot;
use tokio::sync::{mpsc, watch};

use super::Agent;
use crate::agent::convert;
use crate::agent::health::{Effect, Finding, Health, NodeHealth, Request};

const CLEAR_FAULTS: TaskKind =
    TaskKind { name: "clear-faults", on_stop: OnStop::Abort, on_end: OnEnd::Log };

type Key = (ReplicaId, Fence);

/// The main loop's view of the node's health.
pub(super) struct Faults {
    pub(super) changes: watch::Receiver<Health>,
    /// The health that the agent has acted on.
    pub(super) applied: Health,
    withdrawn: BTreeSet<u32>,
    /// The GPUs of each replica, which the runtime forgets when the replica exits.
    gpus: BTreeMap<Key, Vec<u32>>,
    /// The exits that wait for a check.
    held_exits: BTreeMap<Key, (Request, Observation)>,
}

impl Faults {
    pub(super) fn new(health: &NodeHealth) -> Self {
        Self {
            changes: health.subscribe(),
            applied: Health::default(),
            withdrawn: BTreeSet::new(),
            gpus: BTreeMap::new(),
            held_exits: BTreeMap::new(),
        }
    }

    /// Returns the worst finding about a replica's GPUs. Of equal ones, an XID says most.
    fn of_replica(&self, key: Key) -> Option<&Finding> {
        let gpus = self.gpus.get(&key)?;
        let findings = self.applied.findings.values().rev();
        let own = findings.filter(|finding| gpus.iter().any(|gpu| finding.gpus.contains(gpu)));
        own.max_by_key(|finding| finding.effect)
    }

    /// Encodes an observation, and adds to an exit the fault of the replica's GPUs.
    pub(super) fn report(&self, key: Key, observation: &Observation) -> wire::Report {
        let mut report = convert::report(key.0, key.1, observation);
        if let Some(wire::report::What::Exited(exited)) = &mut report.what {
            exited.fault = self.of_replica(key).map(|finding| finding.fault.message.clone());
        }
        report
    }

    /// Returns a warning if a replica has succeeded although one of its GPUs is broken.
    pub(super) fn warning(&self, key: Key, observation: &Observation) -> Option<wire::Report> {
        let Observation::Exited(exit) = observation else { return None };
        let finding = self.of_replica(key)?;
        if !has_succeeded(exit) || finding.effect == Effect::Drain {
            return None;
        }
        let fault = &finding.fault.message;
        let text = format!("it has succeeded on a broken GPU ({fault}); check its results");
        Some(convert::notice(key.0, key.1, text))
    }

    pub(super) fn forget(&mut self, key: Key) {
        self.gpus.remove(&key);
    }
}

impl Agent {
    /// Acts on the faults that are known before the first session.
    pub(super) async fn apply_initial_health(&mut self) {
        let live: Vec<Key> = self.replicas.live().map(|(id, fence, _)| (id, fence)).collect();
        for key in live {
            self.faults.gpus.insert(key, self.runtime.gpus(key.0, key.1));
        }
        self.apply_health().await;
        self.capacity_changed_at = Millis(0);
    }

    pub(super) async fn apply_health(&mut self) {
        let health = self.faults.changes.borrow_and_update().clone();
        let before = std::mem::replace(&mut self.faults.applied, health);
        let mut reports = Vec::new();

        if before.findings != self.faults.applied.findings {
            self.withdraw_gpus();
            reports = self.vacate_broken_gpus();
            self.send_heartbeat().await;
        }
        if let Some(nics) = &self.faults.applied.nics
            && *nics != self.topology.nics
        {
            self.topology.nics.clone_from(nics);
            self.send_topology().await;
        }

        for (key, (request, exit)) in std::mem::take(&mut self.faults.held_exits) {
            if request <= self.faults.applied.checked || self.faults.of_replica(key).is_some() {
                let actions = self.replicas.apply_observation(key.0, key.1, exit);
                reports.extend(self.perform(actions));
            } else {
                self.faults.held_exits.insert(key, (request, exit));
            }
        }
        self.report(reports).await;
    }

    /// Applies an observation and returns its reports, unless it has to wait for a check.
    pub(super) fn observe(&mut self, key: Key, observation: Observation) -> Vec<wire::Report> {
        let (id, fence) = key;
        let mut drain = None;
        match &observation {
            Observation::Ready { .. } | Observation::Running => {
                // A replica that has exited meanwhile no longer holds any.
                let gpus = self.runtime.gpus(id, fence);
                if !gpus.is_empty() {
                    self.faults.gpus.insert(key, gpus);
                }
                drain = self.vacate_if_broken(key);
            }
            Observation::Exited(exit) => {
                if let Some(request) = self.request_check_for(key, exit) {
                    self.faults.held_exits.insert(key, (request, observation));
                    return Vec::new();
                }
            }
        }

        let actions = self.replicas.apply_observation(id, fence, observation);
        let mut reports = self.perform(actions);
        reports.extend(drain);
        reports
    }

    /// Asks for a check if a fault that is not known yet may bear on an exit.
    fn request_check_for(&self, key: Key, exit: &Exit) -> Option<Request> {
        if self.faults.of_replica(key).is_some() {
            return None;
        }

        let has_gpus = self.uses_real_gpus(key);
        let has_rdma = self.topology.nics.iter().any(|nic| nic.transport != Transport::Socket);
        if has_gpus && !exit.status.is_success() && !exit.after_stop {
            return Some(self.gpus.health.request_cuda_check());
        }
        (has_gpus || (has_rdma && !has_succeeded(exit))).then(|| self.gpus.health.request_check())
    }

    /// Checks that CUDA still starts, because a replica's warning may be that of its GPU probe.
    pub(super) fn check_after_notice(&self, key: Key) {
        let is_preparing = !self.faults.gpus.contains_key(&key);
        if is_preparing && self.uses_real_gpus(key) {
            self.gpus.health.request_cuda_check();
        }
    }

    fn uses_real_gpus(&self, key: Key) -> bool {
        let mut live = self.replicas.live();
        self.gpus.monitor.get().is_some()
            && live.any(|(id, fence, spec)| (id, fence) == key && spec.role.uses_gpus())
    }

    /// Kills the replicas on broken GPUs, and returns the requests to drain the others.
    pub(super) fn vacate_broken_gpus(&self) -> Vec<wire::Report> {
        let live = self.replicas.live();
        live.filter_map(|(id, fence, _)| self.vacate_if_broken((id, fence))).collect()
    }

    fn vacate_if_broken(&self, key: Key) -> Option<wire::Report> {
        let (id, fence) = key;
        let finding = self.faults.of_replica(key)?;
        if finding.effect != Effect::Drain {
            // The replica would hang or fail, and its gang with it. It must not save its state.
            self.runtime.stop(id, fence, Millis(0));
            return None;
        }
        let what = wire::report::What::Drain(finding.fault.message.clone());
        Some(convert::new_report(id, fence, what))
    }

    /// Withdraws the broken GPUs from a new offer.
    pub(super) fn withdraw_from_new_offer(&mut self) {
        self.faults.withdrawn.clear();
        self.withdraw_gpus();
    }

    /// Makes the node's capacity match its faults. GPUs that `--capacity` has made up have none.
    fn withdraw_gpus(&mut self) {
        let findings = self.faults.applied.findings.values();
        let is_closed = findings.clone().any(|finding| finding.effect == Effect::CloseNode);
        let is_broken = |gpu: &u32| findings.clone().any(|finding| finding.gpus.contains(gpu));
        let machine = self.gpus.machine.borrow().clone();
        let real_gpus = machine.gpus.iter().map(|gpu| gpu.index);
        let withdrawn: BTreeSet<u32> =
            real_gpus.filter(|gpu| is_closed || is_broken(gpu)).collect();
        if withdrawn == self.faults.withdrawn {
            return;
        }

        for (resource, remaining) in self.runtime.withdraw_gpus(&withdrawn) {
            self.hello.lock().capacity.insert(resource.to_string(), remaining as u64);
        }
        self.faults.withdrawn = withdrawn;
        // End the session, so that the next one announces the new capacity.
        self.session = None;
        self.capacity_changed_at = since_boot();
    }

    /// Forgets past faults in the background, and answers with those that remain.
    pub(super) fn clear_faults(&self, number: u64, session: mpsc::Sender<wire::AgentMessage>) {
        let health = self.gpus.health.clone();
        self.tasks.spawn(CLEAR_FAULTS, async move {
            let what = Some(wire::answer::What::Faults(health.clear().await.faults_json()));
            let body = Some(ToCoordinator::Answer(wire::Answer { number, what }));
            // The session may have ended meanwhile.
            let _ = session.send(wire::AgentMessage { body }).await;
            Ok::<(), Infallible>(())
        });
    }
}

fn has_succeeded(exit: &Exit) -> bool {
    exit.status.is_success() && !exit.after_stop
}
