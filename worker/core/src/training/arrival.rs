//! Tracks whether the replica's processes reach the step of a requested checkpoint.
//!
//! No process is told to save before all have reached that step. With uneven inputs some never do,
//! and the request then fails instead of stalling the others until the barrier's timeout.

use muster_model::{Arrival, Gathering, Millis, TrainingStep};

use super::{Process, State, Trainers, add};

/// How long others wait for a process that makes no step, in addition to two of its steps.
const STALL_TIMEOUT: Millis = Millis(10_000);

impl Process {
    fn has_reached(&self, agreed: TrainingStep) -> bool {
        self.step >= Some(agreed) || matches!(self.state, State::Stepped(step) if step >= agreed)
    }
}

impl Trainers {
    pub(super) fn update_arrival(&mut self, now: Millis) {
        let request = self.order.as_ref().and_then(|order| order.request);
        let is_awaited = request.is_some_and(|request| request.gathering == Gathering::Begun);
        self.awaited_since = is_awaited.then(|| self.awaited_since.unwrap_or(now));
        let Some(agreed) = request.and_then(|request| request.step) else { return };
        let is_stalled = |process: &Process| self.stalls_at(process).is_some_and(|at| at <= now);
        let stalled: Vec<_> = self
            .processes
            .iter()
            .filter_map(|(rank, process)| is_stalled(process).then_some(*rank))
            .collect();
        for (rank, process) in &mut self.processes {
            process.is_stalled |= stalled.contains(rank);
        }
        let reached = self.processes.values().filter(|process| process.has_reached(agreed)).count();
        let arrival = match reached {
            _ if !stalled.is_empty() => Arrival::Stalled,
            0 => Arrival::Pending,
            _ if reached < self.local_size as usize => Arrival::Partial,
            _ => Arrival::Complete,
        };
        if let Some(offer) = &mut self.report.offer {
            offer.arrival = Some(arrival);
        }
    }

    /// Returns when the gang stops waiting for a process that has not reached the agreed step.
    pub(super) fn stalls_at(&self, process: &Process) -> Option<Millis> {
        let awaited_since = self.awaited_since?;
        let agreed = self.order.as_ref()?.request?.step?;
        match process.state {
            _ if process.has_reached(agreed) || process.background.is_some() => None,
            State::Gone => Some(awaited_since),
            State::Training if process.is_stalled => Some(awaited_since),
            State::Training if process.step.is_some() => {
                let patience = add(add(STALL_TIMEOUT, process.step_time), process.step_time);
                Some(add(awaited_since.max(process.since), patience))
            }
            _ => None,
        }
    }
}
