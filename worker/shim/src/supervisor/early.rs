//! Sends the program a signal before its job's time is up, so that it can save its state.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::Signal;

use super::{Phase, Supervisor};
use crate::signals::named;

/// A signal that is due some time.
pub(super) struct Early {
    signal: Signal,
    pub(super) at: Instant,
}

impl Supervisor {
    /// Finds out when the signal is due. Nothing is sent if that is over: the program could not handle it yet.
    pub(super) fn plan_early_signal(&mut self) {
        let spec = &self.launch.spec;
        let Some(ends) = spec.ends else { return };
        match spec.role.pod.options().signal() {
            Ok(None) => {}
            Ok(Some(early)) => {
                let due = Duration::from_millis(ends.0.saturating_sub(early.before.0));
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let at = due.checked_sub(now).and_then(|left| Instant::now().checked_add(left));
                self.early = named(early.name).zip(at).map(|(signal, at)| Early { signal, at });
            }
            Err(error) => self.control.notice(error.to_string()),
        }
    }

    pub(super) fn send_early_signal(&mut self) {
        let Some(early) = self.early.take_if(|early| Instant::now() >= early.at) else { return };
        if self.phase != Phase::Running {
            return;
        }
        let pod = &self.launch.spec.role.pod;
        // The monitor of a container that an engine runs would end by it.
        self.children.signal(pod.init_containers.len() + pod.main, |pid| {
            (!self.monitors.contains_key(&pid)).then_some(early.signal)
        });
    }
}
