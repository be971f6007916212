//! Holds back the stop signal of a launcher until its ranks, which get it directly, have exited.
//!
//! A launcher would kill them after a time of its own: torchrun after 30 s, and mpirun after 1 s.
//! The death of `torch.multiprocessing.spawn` interrupts them, and uv would repeat the signal.
//!
//! The fork server of `multiprocessing` waits for its parent, which may need batches from the
//! server's workers until it has saved.

use rustix::process::{Signal, kill_process};

use crate::machine::inspection::{handles, ignores, is_uv};
use crate::machine::processes::{Process, is_multiprocessing_server};
use crate::ranks::Ranks;
use crate::recipients::is_dedicated_launcher;

/// A signal that waits for the exit of other processes.
#[derive(Debug)]
pub(super) struct Deferred {
    process: Process,
    signal: Signal,
    awaited: Vec<Process>,
    /// Whether `awaited` are ranks.
    awaits_ranks: bool,
    /// Whether the process is their parent, and has not been paused yet.
    may_pause: bool,
    /// Whether one of them has exited. Its status is known only later, when its last thread has.
    has_seen_exit: bool,
}

impl Deferred {
    /// Returns `None` if the process should get the signal now. `others` must include the deferred
    /// signals of its descendants. `gets_signal` tells which other processes the shim signals.
    pub(super) fn plan(
        process: Process,
        signal: Signal,
        all: &[Process],
        ranks: &Ranks,
        others: &[Self],
        gets_signal: impl Fn(&Process) -> bool,
    ) -> Option<Self> {
        // Any other child waits for its parent, as the resource tracker of multiprocessing does.
        let will_exit = |child: &Process| gets_signal(child) && !ignores(child, signal);
        let children = || process.children(all).copied().filter(will_exit);
        let is_handled = handles(&process, signal);
        let is_launcher = is_dedicated_launcher(&process, all, ranks)
            || (ranks.is_pure_launcher(&process) && !is_handled);
        // A wrapper with a handler may forward the signal to the launcher.
        let below = others.iter().filter(|other| other.awaits_ranks);
        let below = below.filter(|other| other.process.is_below(&process, all));

        let mut awaits_ranks = true;
        let awaited: Vec<Process> = if is_launcher {
            children().filter(|child| ranks.is_rank(child)).collect()
        } else if is_uv(&process) {
            awaits_ranks = false;
            children().filter(|child| child.group == process.group).collect()
        } else if is_multiprocessing_server(&process) && !ranks.is_rank(&process) {
            awaits_ranks = false;
            let parent = all.iter().filter(|other| other.pid.as_raw_pid() == process.parent);
            // An orphan's parent is in another group, and waits for the orphan.
            parent.filter(|it| it.group == process.group && gets_signal(it)).copied().collect()
        } else if is_handled && !ranks.is_rank(&process) {
            below.flat_map(|other| other.awaited.iter().copied()).collect()
        } else {
            Vec::new()
        };

        let deferred = Self {
            process,
            signal,
            awaited,
            awaits_ranks,
            may_pause: is_launcher,
            has_seen_exit: false,
        };
        (!deferred.awaited.is_empty()).then_some(deferred)
    }

    /// Sends the signal if it is due, and returns whether it was.
    pub(super) fn poll(&mut self, ranks: &Ranks) -> bool {
        if !self.process.is_alive() {
            return true;
        }

        let count = self.awaited.len();
        self.awaited.retain(Process::is_alive);
        self.has_seen_exit |= self.awaited.len() < count;
        if self.awaited.is_empty() {
            let _ = kill_process(self.process.pid, self.signal);
            let _ = kill_process(self.process.pid, Signal::CONT);
            return true;
        }

        // The launcher would answer the failure of one rank by terminating those that still save.
        // Until then it keeps running, because it may serve their store.
        if self.may_pause && self.has_seen_exit && ranks.first_failure().is_some() {
            self.may_pause = false;
            let _ = kill_process(self.process.pid, Signal::STOP);
        }
        false
    }
}
