//! GPUs that break under running programs, and are repaired later.

use std::collections::BTreeMap;

use muster_agent_core::Observation;
use muster_model::{Exit, ExitStatus, ResourceName, Resources};
use muster_state::{ReplicaReport, Reported};

use crate::processes::Stage;
use crate::time::{SimTime, Span};
use crate::trace::TraceEvent;
use crate::violation::Violation;
use crate::wire::Key;
use crate::world::World;

/// How a program ends whose GPU has broken. No program has this exit code for another reason.
pub(crate) const FAULT_EXIT: ExitStatus = ExitStatus::Code(48);
const FAULT_MESSAGE: &str = "a GPU is broken";

/// What has happened to a GPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GpuFault {
    /// Its program fails.
    Xid,
    /// Its program fails, and the other GPUs are withdrawn too.
    Lost,
    /// It still works, and asks to be drained.
    Drain,
}

/// The faults of one machine's GPUs. Like the real ones, they outlast its agent.
#[derive(Debug, Default)]
pub(crate) struct BrokenGpus {
    withdrawn: u64,
    repaired_at: SimTime,
    /// The replicas whose GPU has had a fault.
    victims: BTreeMap<Key, GpuFault>,
}

impl BrokenGpus {
    /// Returns what remains of a machine's capacity.
    pub(crate) fn offer(&self, capacity: &Resources) -> Resources {
        let broken = Resources::new().with("nvidia.com/gpu", self.withdrawn);
        if self.withdrawn == 0 { capacity.clone() } else { capacity.saturating_sub(&broken) }
    }

    pub(crate) fn report_exit(&self, key: Key, exit: Exit) -> Reported {
        if self.victims.contains_key(&key) {
            Reported::ExitedWithFault { exit, fault: FAULT_MESSAGE.into() }
        } else {
            Reported::Exited(exit)
        }
    }

    /// Returns the request to drain a running replica's GPU, if there is one.
    pub(crate) fn drain_request(&self, (id, fence): Key) -> Option<ReplicaReport> {
        let change = Reported::Drain(FAULT_MESSAGE.into());
        let is_draining = self.victims.get(&(id, fence)) == Some(&GpuFault::Drain);
        is_draining.then_some(ReplicaReport { id, fence, change })
    }
}

impl World {
    /// Repairs the GPUs that are due, and breaks one at the plan's rate.
    pub(crate) fn inject_gpu_faults(&mut self) -> Result<(), Violation> {
        self.repair_gpus();
        if !self.gpu_rng.hits(self.plan.rates.gpu_fault) {
            return Ok(());
        }

        let gpu = ResourceName::nvidia_gpu();
        let mut running = Vec::new();
        for agent in &self.agents {
            for (key, shim) in &agent.processes.shims {
                if shim.stage == Stage::Running && shim.spec.role.pod.request().get(&gpu) > 0 {
                    running.push((agent.index, *key));
                }
            }
        }
        let Some((index, key)) = self.gpu_rng.pick(&running) else { return Ok(()) };
        let faults = [GpuFault::Xid, GpuFault::Xid, GpuFault::Lost, GpuFault::Drain];
        let fault = self.gpu_rng.pick(&faults).expect("there are four");
        self.note(TraceEvent::Fault(format!("the GPU of {key:?} on agent {index}: {fault:?}")));
        self.counts.gpu_faults += 1;

        let agent = &mut self.agents[index];
        let broken = &mut agent.broken_gpus;
        broken.victims.insert(key, fault);
        broken.withdrawn += if fault == GpuFault::Lost { agent.capacity.get(&gpu) } else { 1 };
        broken.repaired_at = self.now + self.gpu_rng.span(Span::seconds(1), Span::seconds(15));
        agent.announce_capacity(self.now);
        if fault == GpuFault::Drain {
            return Ok(());
        }

        let shim = agent.processes.shims.get_mut(&key).expect("it was just found");
        let exit = Exit { status: FAULT_EXIT, after_stop: shim.stopping, message: None };
        shim.stage = Stage::Exited(exit.clone());
        let effects = agent.saw(key, Observation::Exited(exit), self.now);
        self.apply_effects(index, effects)
    }

    /// Repairs the GPUs that are due. Once the faults have ended, all are.
    pub(crate) fn repair_gpus(&mut self) {
        for agent in &mut self.agents {
            let broken = &mut agent.broken_gpus;
            if broken.withdrawn > 0 && (self.is_calm || broken.repaired_at <= self.now) {
                broken.withdrawn = 0;
                agent.announce_capacity(self.now);
            }
        }
    }
}
