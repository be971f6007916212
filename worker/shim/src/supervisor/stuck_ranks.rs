//! After a failure, kills the ranks that wait in native code and so cannot run their SIGTERM
//! handler: Python runs one only in the main thread, between two instructions.
//!
//! A rank that waits in a collective of gloo keeps its time, because that wait ends with an error
//! when a neighbour exits. Its handler then runs, and may save. So does a rank that waits for
//! another thread of its own, such as an upload, unless it uses NCCL without torch.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use muster_disk::ProcessStat;
use muster_health::Signals;
use muster_model::Millis;
use rustix::process::Signal;

use super::{Phase, Supervisor};
use crate::machine::activity::{Activity, OBSERVER_THREAD};
use crate::machine::inspection::{self, StartVariables};
use crate::machine::processes::{self, Process};
use crate::python_stack::{Reading, StackReader};

/// Any other grace period is the job's own choice.
const DEFAULT_GRACE: Millis = Millis(30_000);
/// The delivery of the signal must not count as work.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// How long all ranks must have done nothing.
const IDLE_WINDOW: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(super) struct StuckRanks {
    /// When the ranks got SIGTERM.
    since: Instant,
    pub(super) next_check: Instant,
    suspects: Vec<Suspect>,
}

/// A rank with a handler.
#[derive(Debug)]
struct Suspect {
    process: Process,
    /// The wait of its main thread before the signal.
    wait: Option<String>,
    reading: Option<Reading>,
    /// Whether its innermost frame rules out Python's own locks, whose waits run handlers.
    has_called_native_code: bool,
    window_start: Option<Activity>,
}

impl Supervisor {
    /// Must be called before the ranks get SIGTERM.
    pub(super) fn suspect_ranks(&mut self, is_signalled: impl Fn(&Process) -> bool) {
        let pod = &self.launch.spec.role.pod;
        if pod.termination_grace != DEFAULT_GRACE || !pod.options().is_observed() {
            return;
        }
        let ranks = self.python_programs().into_iter().map(|program| program.process);
        let ranks = ranks.filter(|it| is_signalled(it) && inspection::handles(it, Signal::TERM));
        let suspect = |process| Suspect {
            process,
            wait: futex_wait(&process),
            reading: None,
            has_called_native_code: false,
            window_start: None,
        };
        let since = Instant::now();
        let suspects = ranks.map(suspect).collect();
        self.stuck_ranks = Some(StuckRanks { since, next_check: since + SETTLING_TIME, suspects });
    }

    /// torchrun itself sends SIGTERM to the other ranks when one fails, and waits for 30 s.
    fn suspect_ranks_of_torchrun(&mut self) {
        let failure = self.children.ranks().first_failure().filter(|failure| failure.is_rank());
        let failed = failure.map(|failure| *failure.process());
        if std::mem::replace(&mut self.failed_rank, failed) != failed
            && let Some(failed) = failed
        {
            self.suspect_ranks(|rank| {
                let variables = StartVariables::of(rank);
                rank.parent == failed.parent
                    && variables.is_some_and(|it| it.get("TORCHELASTIC_ERROR_FILE").is_some())
            });
        }
    }

    pub(super) fn kill_stuck_ranks(&mut self) {
        if self.phase == Phase::Running {
            self.suspect_ranks_of_torchrun();
        }
        let now = Instant::now();
        let Some(mut ranks) = self.stuck_ranks.take_if(|ranks| ranks.next_check <= now) else {
            return;
        };
        ranks.suspects.retain(|suspect| suspect.process.is_alive());
        if ranks.suspects.is_empty() {
            return;
        }

        // One that still works may release the others.
        let trainers = &self.training.trainers;
        let mut are_stuck = !trainers.is_saving_in_background();
        for suspect in &mut ranks.suspects {
            let pid = suspect.process.pid.as_raw_pid();
            let signals = self.training.observers.current_signals(pid);
            are_stuck &= suspect.is_stuck(signals, ranks.since.elapsed(), self.read_stack);
        }
        if !are_stuck {
            self.stuck_ranks =
                Some(StuckRanks { next_check: Instant::now() + IDLE_WINDOW, ..ranks });
            return;
        }

        self.control.notice(
            "its ranks are killed early: they wait in native code after a failure, and cannot run \
             their handlers for SIGTERM"
                .into(),
        );
        for Suspect { process, .. } in ranks.suspects {
            processes::kill_if_started_at(process.pid.as_raw_pid(), process.started);
        }
    }
}

impl Suspect {
    fn is_stuck(
        &mut self,
        signals: Option<&Signals>,
        since_signal: Duration,
        reader: StackReader,
    ) -> bool {
        let pid = self.process.pid.as_raw_pid();
        if let Some(frames) = self.reading.get_or_insert_with(|| Reading::start(reader, pid)).take()
        {
            self.has_called_native_code =
                frames.first().is_some_and(|it| !it.is_standard_library());
        }
        let start = std::mem::replace(&mut self.window_start, Activity::read(pid));
        let Some((start, end)) = start.zip(self.window_start.as_ref()) else { return false };

        let is_in_same_wait = self.wait.is_some() && self.wait == futex_wait(&self.process);
        if signals.is_some_and(|signals| waits_for_device(signals, since_signal)) {
            // It spins, or awaits a backward pass that does. Any other wait may be its handler's.
            let spins = ProcessStat::read(pid).is_some_and(|stat| stat.state == 'R');
            return (spins || is_in_same_wait) && !end.has_worked_in_background_since(&start);
        }
        self.has_called_native_code
            && is_in_same_wait
            && !end.has_worked_since(&start)
            && !inspection::is_in_torch_group(&self.process)
            && (is_deadlocked(pid) || has_unobserved_collectives(pid))
    }
}

/// Whether a process has been at one instruction since about the signal, while a collective on a
/// GPU is unfinished.
fn waits_for_device(signals: &Signals, since_signal: Duration) -> bool {
    // The observer notices stillness late, and reports it late.
    let lag = Duration::from_secs(4);
    let still_for = Duration::from_millis(signals.still_for.0);
    still_for >= IDLE_WINDOW.max(since_signal.saturating_sub(lag)) && signals.waits_on_device()
}

/// Returns the arguments and the stack pointer of the main thread's wait for a lock or a condition.
/// They differ once it has gone on to anything else, such as a handler. A wait with a timeout
/// does not count: it ends by itself, and the program may then save.
fn futex_wait(process: &Process) -> Option<String> {
    endless_wait(Path::new(&format!("/proc/{}", process.pid.as_raw_pid())))
}

/// Like [`futex_wait`], for the thread with this folder in `/proc`.
fn endless_wait(thread: &Path) -> Option<String> {
    let call = fs::read_to_string(thread.join("syscall")).ok()?;
    let mut words = call.split(' ');
    let is_futex = words.next()?.parse() == Ok(nix::libc::SYS_futex);
    let timeout = words.nth(3)?;
    (is_futex && timeout == "0x0").then_some(call)
}

/// Whether a process has loaded NCCL without torch, as JAX does for its first collective. Nothing
/// reports whether it waits for one.
fn has_unobserved_collectives(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/maps")).is_ok_and(|maps| {
        (maps.contains("/libnccl") || maps.contains("/librccl")) && !maps.contains("/libtorch")
    })
}

/// Whether all threads of a program wait for each other.
fn is_deadlocked(pid: i32) -> bool {
    processes::threads(pid).all(|thread| {
        let name = fs::read_to_string(thread.join("comm"));
        name.is_ok_and(|name| name.trim_end() == OBSERVER_THREAD) || awaits_own_thread(&thread)
    })
}

/// Whether only another thread of its process can wake a thread.
fn awaits_own_thread(thread: &Path) -> bool {
    let operation = endless_wait(thread)
        .and_then(|call| i32::from_str_radix(call.split(' ').nth(2)?.strip_prefix("0x")?, 16).ok());
    operation.is_some_and(|operation| operation & nix::libc::FUTEX_PRIVATE_FLAG != 0)
}
