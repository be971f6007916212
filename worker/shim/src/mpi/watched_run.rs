//! Runs `mpirun` as a child of its wrapper, so that the wrapper can fail in its place.
//!
//! Each signal must still reach `mpirun` once: a second SIGTERM makes it abort at once, and a
//! second SIGUSR1 would ask the ranks for another checkpoint.
#![allow(unsafe_code, reason = "code between fork and exec; see the SAFETY comment")]

use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;

use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill, raise};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::Pid;
use rustix::process::{set_parent_process_death_signal, setpgid};

use super::lost_daemons::{DaemonFailure, DaemonWatch, LostDaemons, WATCH_VARIABLE};
use crate::machine::random;

const FORWARDED: [Signal; 8] = [
    Signal::SIGABRT,
    Signal::SIGALRM,
    Signal::SIGHUP,
    Signal::SIGINT,
    Signal::SIGQUIT,
    Signal::SIGTERM,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
];
/// How long the end of a daemon may stay unknown, as it does while its node's agent restarts.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// How `mpirun` has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunEnd {
    /// With this exit code, as a shell would report it.
    Code(u8),
    /// With 0, although one of its daemons has failed.
    LostDaemon,
}

/// Runs `mpirun`, and tells the shim if it has lost a daemon. If a signal ends it, that also ends
/// this process, which must have no other thread. `folder` is that of `MUSTER_SOCKET`.
///
/// # Errors
/// If `mpirun` cannot be started, or the shim cannot be told.
pub fn run_watched(mut mpirun: Command, folder: &Path, shim_pid: u32) -> io::Result<RunEnd> {
    let name = format!("muster-mpirun-{}", random::hexadecimal()?);
    let daemons = LostDaemons::listen_as(&name)?;

    let signals: SigSet = FORWARDED.into_iter().chain([Signal::SIGCHLD]).collect();
    let earlier_mask = signals.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let prepare_child = move || {
        set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
        Ok(earlier_mask.thread_set_mask()?)
    };
    // SAFETY: it makes two system calls, and neither allocates nor locks.
    unsafe { mpirun.pre_exec(prepare_child) };
    let child = mpirun.env(WATCH_VARIABLE, name).spawn()?;
    // Signals to the process group then reach only `mpirun`. The leader of a group cannot leave it.
    let _ = setpgid(None, None);
    let status = forward_until_exit(child, &signals, shim_pid)?;
    earlier_mask.thread_set_mask()?;

    let timeout = if status.success() { REPORT_TIMEOUT } else { Duration::ZERO };
    let failures: Vec<DaemonFailure> = daemons.reports(timeout).into_iter().flatten().collect();
    let is_lost = status.success() && !failures.is_empty();
    if (is_lost || failures.contains(&DaemonFailure::Killed))
        && let Some(shim) = DaemonWatch::of_wrapper(folder)?
    {
        shim.report(if is_lost { DaemonFailure::Lost } else { DaemonFailure::Killed })?;
    }
    if is_lost {
        return Ok(RunEnd::LostDaemon);
    }

    if let Some(Ok(signal)) = status.signal().map(Signal::try_from) {
        raise(signal)?;
    }
    let code = status.code().or_else(|| status.signal().map(|number| 128 + number));
    Ok(RunEnd::Code(code.and_then(|code| code.try_into().ok()).unwrap_or(u8::MAX)))
}

/// Passes the blocked `signals` on to a child until it exits.
fn forward_until_exit(mut child: Child, signals: &SigSet, shim_pid: u32) -> io::Result<ExitStatus> {
    let pending = SignalFd::with_flags(signals, SfdFlags::SFD_CLOEXEC)?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        let Some(received) = pending.read_signal()? else { continue };
        let signal = Signal::try_from(received.ssi_signo.cast_signed())?;
        // The shim and a terminal signal `mpirun` themselves. The sender is 0 for a terminal, and
        // for a shim outside the namespace of this process.
        if signal != Signal::SIGCHLD && ![0, shim_pid].contains(&received.ssi_pid) {
            kill(Pid::from_raw(child.id().cast_signed()), signal)?;
        }
    }
}
