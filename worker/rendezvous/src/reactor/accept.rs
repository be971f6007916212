//! Accepts new connections.
//!
//! When the process is out of file descriptors, it accepts a new connection with a spare descriptor
//! and closes it. The client sees a reset and retries until its own timeout, whereas it would hang
//! forever in the accept queue. If even that fails, the listener pauses instead of spinning.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::event::epoll::EventFlags;
use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;
use rustix::net::{SocketFlags, acceptfrom_with};

use super::{Epoll, LISTENER_TOKEN};

#[derive(Debug)]
pub(super) struct Listener {
    socket: OwnedFd,
    /// Released to accept and close a connection when no other descriptor is available.
    spare: Option<OwnedFd>,
    paused_until: Option<Instant>,
}

/// The result of one batch of accepts.
#[derive(Debug, Default)]
pub(super) struct AcceptCounts {
    pub(super) accepted: u64,
    pub(super) refused: u64,
}

/// The maximum number of connections accepted at once, so that open connections are served in
/// between.
const MAX_ACCEPTS_PER_ITERATION: usize = 256;

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

impl Listener {
    pub(super) fn new(socket: OwnedFd, epoll: &Epoll) -> Result<Self, Errno> {
        epoll.add(&socket, LISTENER_TOKEN, EventFlags::IN)?;
        Ok(Self { socket, spare: spare(), paused_until: None })
    }

    /// Accepts pending connections and passes each to `admit`.
    pub(super) fn accept(
        &mut self,
        epoll: &Epoll,
        mut admit: impl FnMut(OwnedFd, IpAddr) -> Result<(), Errno>,
    ) -> AcceptCounts {
        let mut counts = AcceptCounts::default();
        for _ in 0..MAX_ACCEPTS_PER_ITERATION {
            match self.accept_one() {
                Ok((socket, peer)) => match admit(socket, peer) {
                    Ok(()) => counts.accepted += 1,
                    Err(_) => counts.refused += 1,
                },
                Err(Errno::AGAIN) => break,
                Err(Errno::MFILE | Errno::NFILE) if self.spare.is_some() => {
                    self.spare = None;
                    // Use the descriptor that was just released. Dropping the connection closes it.
                    let connection = self.accept_one();
                    counts.refused += u64::from(connection.is_ok());
                    drop(connection);
                    self.spare = spare();
                }
                Err(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM) => {
                    self.pause(epoll);
                    break;
                }
                // The connection was closed before it was accepted, or a signal arrived.
                Err(_) => {}
            }
        }

        counts
    }

    /// Returns the remaining time of the current pause.
    pub(super) fn remaining_pause(&self) -> Option<Duration> {
        self.paused_until.map(|until| until.saturating_duration_since(Instant::now()))
    }

    /// Resumes accepting if the pause has ended.
    pub(super) fn resume_if_due(&mut self, epoll: &Epoll) -> Result<(), Errno> {
        if self.paused_until.is_some_and(|until| until <= Instant::now()) {
            self.paused_until = None;
            self.spare = self.spare.take().or_else(spare);
            epoll.modify(&self.socket, LISTENER_TOKEN, EventFlags::IN)?;
        }
        Ok(())
    }

    fn pause(&mut self, epoll: &Epoll) {
        if epoll.modify(&self.socket, LISTENER_TOKEN, EventFlags::empty()).is_ok() {
            self.paused_until = Some(Instant::now() + ACCEPT_PAUSE);
        }
    }

    fn accept_one(&self) -> Result<(OwnedFd, IpAddr), Errno> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let (socket, peer) = acceptfrom_with(&self.socket, flags)?;
        let peer = peer.and_then(|peer| SocketAddr::try_from(peer).ok());
        let address = peer.map_or(Ipv6Addr::UNSPECIFIED.into(), |peer| peer.ip().to_canonical());
        Ok((socket, address))
    }
}

/// Opens the cheapest kind of descriptor.
fn spare() -> Option<OwnedFd> {
    eventfd(0, EventfdFlags::CLOEXEC).ok()
}
