//! Notices daemons that have ended while `mpirun` needed them.
//!
//! Open MPI 5 and Intel MPI then exit with 0, so the job would succeed without its result. The
//! remote shell of each such daemon keeps a connection to the wrapper of its `mpirun`, and sends a
//! byte if the daemon fails. The wrapper passes a loss on to the shim, because a script may ignore
//! the exit code. Remote shells of an `mpirun` without a wrapper connect to the shim themselves.

use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::geteuid;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::SocketAddrUnix;

use crate::machine::exit_watch::ExitWatch;
use crate::machine::processes::Process;
use crate::machine::socket;

/// The variable with the name of the abstract socket of `mpirun`'s wrapper.
pub const WATCH_VARIABLE: &str = "MUSTER_RSH_WATCH";

const SOCKET: &str = "daemons.sock";
/// How long after the Launcher's command a remote shell may learn how its daemon has ended.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a remote shell waits for the exit of `mpirun`, which may in turn wait for the shell.
const MPIRUN_TIMEOUT: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

/// How a daemon has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonFailure {
    /// It was killed, or its replica has ended.
    Killed = 1,
    /// It has exited with an error, as all daemons do when one is lost. They also do so when
    /// `mpirun` cannot start the ranks.
    Error = 2,
    /// It has failed in either way, and `mpirun` has exited with 0.
    Lost = 3,
}

impl DaemonFailure {
    fn read(stream: &mut UnixStream, deadline: Instant) -> Option<Self> {
        let left = deadline.saturating_duration_since(Instant::now());
        stream.set_read_timeout(Some(left.max(Duration::from_micros(1)))).ok()?;
        let mut report = [0];
        stream.read_exact(&mut report).ok()?;
        [Self::Killed, Self::Error, Self::Lost].into_iter().find(|it| [*it as u8] == report)
    }
}

/// The end of a connection at which failures are reported.
#[derive(Debug)]
pub struct DaemonWatch {
    stream: UnixStream,
    /// Watches an `mpirun` whose exit code no wrapper sees.
    mpirun: Option<ExitWatch>,
}

impl DaemonWatch {
    /// Connects a remote shell, which must be a grandchild of `mpirun`. `folder` is that of
    /// `MUSTER_SOCKET`, and `wrapper` is the value of [`WATCH_VARIABLE`]. Returns `None` if the
    /// sockets' backlogs are full, as after thousands of daemons.
    ///
    /// # Errors
    /// As for connect(2).
    pub fn of_remote_shell(folder: &Path, wrapper: Option<&str>) -> io::Result<Option<Self>> {
        if let Some(name) = wrapper {
            let address = SocketAddrUnix::new_abstract_name(name.as_bytes())?;
            // A process that has outlived the wrapper may have inherited the variable.
            if let Ok(Some(stream)) = socket::try_connect_to(&address) {
                return Ok(Some(Self { stream, mpirun: None }));
            }
        }
        Ok(Self::of_wrapper(folder)?.map(|watch| Self { mpirun: watch_grandparent(), ..watch }))
    }

    /// Connects to the shim.
    pub(super) fn of_wrapper(folder: &Path) -> io::Result<Option<Self>> {
        Ok(socket::try_connect(folder, SOCKET)?.map(|stream| Self { stream, mpirun: None }))
    }

    /// Reports a failure.
    ///
    /// # Errors
    /// As for write(2).
    pub fn report(mut self, failure: DaemonFailure) -> io::Result<()> {
        let is_lost = self.mpirun.as_mut().is_some_and(is_known_to_succeed);
        let failure = if is_lost { DaemonFailure::Lost } else { failure };
        self.stream.write_all(&[failure as u8])
    }
}

fn watch_grandparent() -> Option<ExitWatch> {
    let parent = Process::read(std::os::unix::process::parent_id().cast_signed())?;
    let mut watch = ExitWatch::new().ok()?;
    watch.add(Process::read(parent.parent)?).ok()?;
    Some(watch)
}

/// Waits for the watched process. Before Linux 6.15, its exit status is rarely known.
fn is_known_to_succeed(watch: &mut ExitWatch) -> bool {
    let _ = poll(&mut [PollFd::new(&watch.descriptor(), PollFlags::IN)], Some(&MPIRUN_TIMEOUT));
    watch.take_ended().into_iter().filter_map(|ended| ended.status).any(|it| it.is_success())
}

/// The end of the connections at which failures are read.
#[derive(Debug)]
pub(crate) struct LostDaemons {
    listener: UnixListener,
    /// Whether any user of the machine can connect.
    is_public: bool,
}

impl LostDaemons {
    /// Creates the shim's socket.
    pub(crate) fn listen(folder: &Path) -> io::Result<Self> {
        let listener = socket::listen(folder, SOCKET)?;
        listener.set_nonblocking(true)?;
        // The container may run as any user. Others cannot enter the replica's directory.
        fs::set_permissions(folder.join(SOCKET), Permissions::from_mode(0o666))?;
        Ok(Self { listener, is_public: false })
    }

    /// Creates a wrapper's socket. It is abstract, because a container may have no writable folder.
    pub(super) fn listen_as(name: &str) -> io::Result<Self> {
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, is_public: true })
    }

    /// Waits for the connections to end, and returns their reports in the order of connection.
    pub(super) fn reports(&self, timeout: Duration) -> Vec<Option<DaemonFailure>> {
        let deadline = Instant::now() + timeout;
        let mut reports = Vec::new();
        while let Ok((mut stream, _)) = self.listener.accept() {
            let peer = getsockopt(&stream, sockopt::PeerCredentials);
            if !self.is_public || peer.is_ok_and(|peer| peer.uid() == geteuid().as_raw()) {
                reports.push(DaemonFailure::read(&mut stream, deadline));
            }
        }
        reports
    }

    /// Returns whether a command that has just ended has lost a daemon.
    pub(crate) fn any(&self, has_succeeded: bool) -> bool {
        if !has_succeeded {
            return self.reports(Duration::ZERO).contains(&Some(DaemonFailure::Lost));
        }
        let reports = self.reports(END_TIMEOUT);
        // The script may have handled the failure of an earlier `mpirun`.
        matches!(reports.last(), Some(Some(_)))
            || reports.iter().flatten().any(|failure| *failure != DaemonFailure::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::DaemonFailure::{Error, Killed, Lost};
    use super::*;

    #[test]
    fn a_later_run_excuses_an_error_but_not_a_loss() {
        for (failures, has_succeeded, is_lost) in [
            ([None, None], true, false),
            ([Some(Error), None], true, false),
            ([None, Some(Error)], true, true),
            ([Some(Killed), None], true, true),
            ([Some(Lost), None], true, true),
            ([Some(Lost), None], false, true),
            ([Some(Killed), Some(Error)], false, false),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let daemons = LostDaemons::listen(folder.path()).unwrap();
            for failure in failures {
                let watch = DaemonWatch::of_wrapper(folder.path()).unwrap().unwrap();
                if let Some(failure) = failure {
                    watch.report(failure).unwrap();
                }
            }
            assert_eq!(daemons.any(has_succeeded), is_lost, "{failures:?}");
        }
    }
}
