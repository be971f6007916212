//! Delivers signals to the shim's main loop through a signalfd. They stay blocked, so that none
//! interrupts the shim. Child processes get an empty mask and default actions.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::process;

/// A signal that the shim acts on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Received {
    /// A child has ended.
    Child,
    /// The shim must terminate, for example because the host shuts down.
    Terminate,
}

#[derive(Debug)]
pub struct Signals(SignalFd);

impl Signals {
    /// Blocks the signals. To be called before any thread is started.
    pub fn listen() -> io::Result<Self> {
        let mut mask = SigSet::empty();
        for signal in
            [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGQUIT]
        {
            mask.add(signal);
        }
        mask.thread_block()?;
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        Ok(Self(SignalFd::with_flags(&mask, flags)?))
    }

    pub fn descriptor(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }

    /// The signals that have arrived.
    pub fn read(&self) -> Vec<Received> {
        let mut received = Vec::new();
        while let Ok(Some(info)) = self.0.read_signal() {
            let number = i32::try_from(info.ssi_signo).unwrap_or_default();
            match Signal::try_from(number) {
                Ok(Signal::SIGCHLD) => received.push(Received::Child),
                Ok(Signal::SIGTERM) => received.push(Received::Terminate),
                // Signals of the terminal in which the agent was started do not concern replicas.
                _ => {}
            }
        }
        received
    }
}

/// Parses a signal number or name, with or without the `SIG` prefix.
pub(super) fn parse_signal(text: &str) -> Option<process::Signal> {
    let plain = text.strip_prefix("SIG").unwrap_or(text);
    let by_name = || Some(format!("SIG{plain}").parse::<Signal>().ok()? as i32);
    process::Signal::from_named_raw(plain.parse().ok().or_else(by_name)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for text in ["SIGINT", "INT", "2"] {
            assert_eq!(parse_signal(text), Some(process::Signal::INT), "{text}");
        }
        for text in ["", "SIG", "0", "nothing", "SIGRTMIN+3"] {
            assert_eq!(parse_signal(text), None, "{text}");
        }
    }
}
