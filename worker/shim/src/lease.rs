//! The replica's lease, which limits how long it may run.
//!
//! The agent extends the lease as long as the replica cannot have been started elsewhere. The shim
//! enforces it, so it holds even if the agent dies or hangs. Without a lease the replica runs
//! indefinitely.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use muster_model::Millis;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use crate::machine::clock::since_boot;
use crate::protocol::LeaseDeadline;

/// The action that the lease requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaseAction {
    Nothing,
    /// Send SIGTERM now, and SIGKILL after this grace period.
    Terminate(Millis),
    /// Send SIGKILL to the remaining processes.
    Kill,
}

#[derive(Debug)]
pub(super) struct LeaseTimer {
    timer: OwnedFd,
    until: Option<LeaseDeadline>,
    /// Whether SIGTERM was sent. Extending the lease does not undo that.
    terminated: bool,
}

impl LeaseTimer {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        Ok(Self { timer, until: None, terminated: false })
    }

    /// Returns a descriptor that becomes readable when an action is due.
    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.timer.as_fd()
    }

    /// Sets the lease that the agent has sent.
    pub(super) fn set(&mut self, until: Option<LeaseDeadline>) -> io::Result<()> {
        self.until = until;
        self.arm()
    }

    /// Returns the action that is due. Each action is returned once.
    pub(super) fn due(&mut self) -> io::Result<LeaseAction> {
        let Some(until) = self.until else { return Ok(LeaseAction::Nothing) };
        let now = since_boot();
        let due = if now >= until.kill {
            self.until = None;
            LeaseAction::Kill
        } else if now >= until.stop && !self.terminated {
            self.terminated = true;
            LeaseAction::Terminate(Millis(until.kill.0 - now.0))
        } else {
            return Ok(LeaseAction::Nothing);
        };
        self.arm()?;
        Ok(due)
    }

    /// Sets the timer for the next action, which also clears its readiness.
    fn arm(&self) -> io::Result<()> {
        let next = self.until.map(|until| if self.terminated { until.kill } else { until.stop });
        // Zero disarms the timer.
        let at = next.map_or(Millis(0), |at| Millis(at.0.max(1)));
        let at = Timespec {
            tv_sec: i64::try_from(at.0 / 1000).unwrap_or(i64::MAX),
            tv_nsec: i64::try_from(at.0 % 1000 * 1_000_000).unwrap_or(0),
        };
        let no_repeat = Timespec { tv_sec: 0, tv_nsec: 0 };
        let timer = Itimerspec { it_interval: no_repeat, it_value: at };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &timer)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;

    fn wait_for(lease: &LeaseTimer) -> bool {
        let mut watched = [PollFd::from_borrowed_fd(lease.descriptor(), PollFlags::IN)];
        poll(&mut watched, None).is_ok_and(|ready| ready == 1)
    }

    #[test]
    fn processes_get_sigterm_and_then_sigkill() {
        let mut lease = LeaseTimer::new().unwrap();
        assert_eq!(lease.due().unwrap(), LeaseAction::Nothing);
        let now = since_boot().0;
        let stop = Millis(now + 30);
        lease
            .set(Some(LeaseDeadline { stop, kill: Millis(now + 600_000), leader_contact: None }))
            .unwrap();
        assert!(wait_for(&lease));
        assert!(
            matches!(lease.due().unwrap(), LeaseAction::Terminate(left) if left.0 <= 600_000 - 30)
        );
        assert_eq!(lease.due().unwrap(), LeaseAction::Nothing);
        lease
            .set(Some(LeaseDeadline {
                stop,
                kill: Millis(since_boot().0 + 30),
                leader_contact: None,
            }))
            .unwrap();
        assert!(wait_for(&lease));
        assert_eq!(lease.due().unwrap(), LeaseAction::Kill);
        assert_eq!(lease.due().unwrap(), LeaseAction::Nothing);
    }

    #[test]
    fn a_lease_is_extended_and_removed() {
        let mut lease = LeaseTimer::new().unwrap();
        let now = since_boot().0;
        lease
            .set(Some(LeaseDeadline {
                stop: Millis(now),
                kill: Millis(now + 600_000),
                leader_contact: None,
            }))
            .unwrap();
        let far = LeaseDeadline {
            stop: Millis(now + 600_000),
            kill: Millis(now + 700_000),
            leader_contact: None,
        };
        lease.set(Some(far)).unwrap();
        assert_eq!(lease.due().unwrap(), LeaseAction::Nothing);
        lease
            .set(Some(LeaseDeadline { stop: Millis(0), kill: Millis(0), leader_contact: None }))
            .unwrap();
        lease.set(None).unwrap();
        assert_eq!(lease.due().unwrap(), LeaseAction::Nothing);
    }
}
