//! Processes that leave a failed generation, wait, and adopt the next one.

use muster_model::{Fence, GenerationContext, Millis, ProcessRank, Recovery, Survival};

use super::{Reply, State, Trainers, add};

impl Trainers {
    /// Handles a process that has caught an exception and could continue in another generation.
    pub(super) fn handle_broken(&mut self, rank: ProcessRank, now: Millis) -> Option<Reply> {
        if self.report.survival == Survival::No {
            return Some(Reply::Unavailable);
        }
        self.report.survival = Survival::Broken;
        self.processes.get_mut(&rank)?.enter(State::Broken, now);
        None
    }

    /// Starts the pause deadline once a pause is ordered.
    pub(super) fn start_pause_timer(&mut self, now: Millis) {
        if self.recovery() == Some(&Recovery::Pause(self.generation)) {
            let within = self.report.settings.pause_within.unwrap_or_default();
            self.pause_by.get_or_insert(add(now, within));
        }
    }

    /// Returns the reply that preempts the one that a process is waiting for, if any.
    pub(super) fn interrupt(&mut self, rank: ProcessRank, now: Millis) -> Option<Reply> {
        let process = self.processes.get_mut(&rank)?;
        let (state, reply) = match process.state {
            State::Broken | State::Paused if self.is_stopping => (State::Gone, Reply::Unavailable),
            State::Broken
            | State::Restoring(_)
            | State::Stepped(_)
            | State::Written(_)
            | State::Pinning(_)
                if self.pause_by.is_some() =>
            {
                (State::Pausing, Reply::Pause)
            }
            _ => return None,
        };
        process.enter(state, now);
        Some(reply)
    }

    fn recovery(&self) -> Option<&Recovery> {
        self.order.as_ref()?.recovery.as_ref()
    }

    fn is_paused(&self) -> bool {
        matches!(self.report.survival, Survival::Paused { .. })
    }

    /// While the replica is pausing, returns the time at which it must be stopped instead.
    pub fn pause_deadline(&self) -> Option<Millis> {
        let deadline = self.pause_by?;
        if self.is_paused() || self.is_stopping { None } else { Some(deadline) }
    }

    /// Whether all processes have paused, and that is yet to be reported.
    pub fn have_paused(&self) -> bool {
        let paused = self.processes.values().filter(|process| process.state == State::Paused);
        self.pause_deadline().is_some() && paused.count() == self.local_size.max(1) as usize
    }

    /// Marks the replica as paused in the report.
    pub fn report_paused(&mut self, store_port: Option<u16>, now: Millis) {
        self.update_report(now);
        self.report.survival = Survival::Paused { store_port };
    }

    /// Enters the next generation once that is ordered. The caller must notify all processes, which
    /// then send a new hello.
    pub fn adopt(&mut self) -> Option<GenerationContext> {
        let Recovery::Adopt { attempt, context } = self.recovery()? else { return None };
        if !self.is_paused() || self.is_stopping || context.generation <= self.generation {
            return None;
        }
        let fence = Fence { attempt: *attempt, generation: context.generation };
        let context = context.clone();
        *self = Self { order: self.order.take(), ..Self::new(self.replica, fence.generation) };
        self.report.adopted = Some(fence);
        Some(context)
    }
}
