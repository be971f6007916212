//! Decides which processes get SIGTERM when the replica terminates, and when.
//!
//! Each process gets it once, because a program may save a checkpoint on it. A process is
//! responsible for the children that it starts afterwards, until it exits. `tee` in `python
//! train.py | tee log` gets it last, because a program whose output pipe is broken would not save
//! either. So does a launcher; see [`deferred`].
//!
//! After Ctrl-C, some processes get SIGINT instead, all at once as in a terminal.

mod deferred;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use rustix::process::{Signal, getpid, kill_process};

use crate::machine::processes::{self, Process};
use crate::ranks::Ranks;
use deferred::Deferred;

/// How long a pipe reader may take to exit after its last writer has.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// How often deferred signals are checked, in case an exit does not wake the shim.
const DEFERRED_POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Terminations {
    /// The processes that got SIGTERM.
    signalled: BTreeSet<i32>,
    /// The processes that read from a pipe of another process, and whether the pipe had no writers
    /// at the last check.
    readers: BTreeMap<i32, bool>,
    next_check: Option<Instant>,
    /// The signals that count as sent, but still wait.
    deferred: Vec<Deferred>,
    interruption: Option<Interruption>,
}

/// The processes that get SIGINT first.
#[derive(Debug)]
struct Interruption {
    processes: Vec<Process>,
    /// When those that are left get SIGTERM.
    terminate_at: Instant,
}

impl Terminations {
    /// Makes [`send`](Self::send) give SIGINT to these processes. SIGTERM follows at
    /// `terminate_at`.
    pub(super) fn prefer_interrupt(&mut self, processes: Vec<Process>, terminate_at: Instant) {
        self.interruption = Some(Interruption { processes, terminate_at });
    }

    /// Whether a process gets SIGINT first.
    pub(super) fn interrupts(&self, process: &Process) -> bool {
        let mut interrupted = self.interruption.iter().flat_map(|it| &it.processes);
        interrupted.any(|other| other.pid == process.pid)
    }

    /// Sends the signal that `wanted` returns to each process of the replica that has not been
    /// signalled yet. `all` lists those processes, parents first.
    pub(super) fn send(
        &mut self,
        all: &[Process],
        ranks: &Ranks,
        wanted: impl Fn(&Process) -> Option<Signal>,
    ) {
        for process in all.iter().rev() {
            let pid = process.pid.as_raw_pid();
            let gets_signal = |other: &Process| {
                wanted(other).is_some() || self.signalled.contains(&other.pid.as_raw_pid())
            };
            if !self.signalled.contains(&pid)
                && !self.interrupts(process)
                && let Some(signal) = wanted(process)
                && let Some(deferred) =
                    Deferred::plan(*process, signal, all, ranks, &self.deferred, gets_signal)
            {
                self.signalled.insert(pid);
                self.deferred.push(deferred);
            }
        }

        let readers = processes::readers(all);
        for process in all {
            let pid = process.pid.as_raw_pid();
            let Some(signal) = wanted(process) else { continue };
            if self.signalled.contains(&pid) || self.readers.contains_key(&pid) {
                continue;
            }
            if readers.contains(&pid) {
                self.readers.insert(pid, false);
                self.next_check.get_or_insert_with(|| Instant::now() + DRAIN_TIMEOUT);
            } else {
                self.signalled.insert(pid);
                let signal = if self.interrupts(process) { Signal::INT } else { signal };
                let _ = kill_process(process.pid, signal);
            }
        }
    }

    pub(super) fn forget(&mut self, pid: i32) {
        self.signalled.remove(&pid);
        self.readers.remove(&pid);
    }

    /// Returns when [`poll`](Self::poll) must be called next.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let deferred = self.deferred.first().map(|_| Instant::now() + DEFERRED_POLL_INTERVAL);
        let interrupted = self.interruption.as_ref().map(|it| it.terminate_at);
        [self.next_check, deferred, interrupted].into_iter().flatten().min()
    }

    /// Sends the deferred signals that are due, and SIGTERM to the processes that did not exit
    /// after SIGINT or at the end of their input.
    pub(super) fn poll(&mut self, ranks: &Ranks) {
        self.deferred.retain_mut(|deferred| !deferred.poll(ranks));

        let now = Instant::now();
        if let Some(overdue) = self.interruption.take_if(|it| now >= it.terminate_at) {
            for process in overdue.processes.iter().filter(|process| process.is_alive()) {
                let _ = kill_process(process.pid, Signal::TERM);
            }
        }

        if self.next_check.is_none_or(|at| now < at) {
            return;
        }
        let descendants = processes::descendants(getpid().as_raw_pid());
        let reading = processes::readers(&descendants);
        let mut remaining = BTreeMap::new();
        for process in &descendants {
            let pid = process.pid.as_raw_pid();
            let Some(had_no_writers) = self.readers.get(&pid) else { continue };
            if reading.contains(&pid) {
                remaining.insert(pid, false);
            } else if !had_no_writers {
                remaining.insert(pid, true);
            } else {
                self.signalled.insert(pid);
                let _ = kill_process(process.pid, Signal::TERM);
            }
        }
        self.next_check = (!remaining.is_empty()).then(|| now + DRAIN_TIMEOUT);
        self.readers = remaining;
    }
}
