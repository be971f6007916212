//! Sends the program a signal before its job's time is up or it is preempted, so that it can save
//! its state.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use muster_model::JobDeadline;
use rustix::process::Signal;

use super::{Phase, Supervisor};
use crate::signals::parse_signal;

/// A scheduled signal.
pub(super) struct EarlySignal {
    signal: Signal,
    pub(super) at: Instant,
}

impl Supervisor {
    /// Schedules the signal. If its time has already passed it is skipped, because the program
    /// could not handle it yet.
    pub(super) fn schedule_early_signal(&mut self) {
        let spec = &self.launch.spec;
        let Some(at_launch) = spec.deadline else { return };
        // The program takes a signal before `MUSTER_SIGNAL_TIME` for one with another purpose.
        let ends = match self.job_deadline {
            Some(JobDeadline::At(deadline)) => deadline.max(at_launch),
            Some(JobDeadline::Never) => return,
            None => at_launch,
        };

        match spec.role.pod.options().signal() {
            Ok(None) => {}
            Ok(Some(early)) => {
                let due = Duration::from_millis(early.due(ends).0);
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let at = due.checked_sub(now).and_then(|left| Instant::now().checked_add(left));
                self.early_signal =
                    parse_signal(early.name).zip(at).map(|(signal, at)| EarlySignal { signal, at });
            }
            Err(error) => self.control.notice(error.to_string()),
        }
    }

    /// Moves a signal that has not been sent. A program expects it only once.
    pub(super) fn follow_job_deadline(&mut self, deadline: JobDeadline) {
        let has_changed = self.job_deadline.replace(deadline) != Some(deadline);
        if has_changed && self.early_signal.take().is_some() {
            self.schedule_early_signal();
        }
    }

    pub(super) fn send_early_signal(&mut self) {
        let Some(early) = self.early_signal.take_if(|early| Instant::now() >= early.at) else {
            return;
        };
        if self.phase == Phase::Running {
            self.signal_main(early.signal);
        }
    }

    pub(super) fn send_preemption_signal(&mut self) {
        let requested = self.launch.spec.role.pod.options().signal().ok().flatten();
        if let Some(signal) = requested.and_then(|requested| parse_signal(requested.name)) {
            self.signal_main(signal);
        }
    }

    fn signal_main(&mut self, signal: Signal) {
        // The signal would kill the monitor of an engine container.
        let is_program = |pid| !self.monitors.contains_key(&pid);
        self.children.request_save(signal, is_program);
    }
}
