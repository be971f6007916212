//! Tells a Launcher's shim about daemons that were killed while `mpirun` needed them.
//!
//! Open MPI 5 and Intel MPI then exit with 0, so the job would succeed without its result.
//! Each remote shell of such a daemon keeps a connection to the shim, and sends a byte if the
//! daemon fails. The shim reads the connections when the command has ended.

use std::fs::{self, Permissions};
use std::io::{self, Read as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::machine::socket;

const SOCKET: &str = "daemons.sock";
/// How long after `mpirun` a remote shell may learn how its daemon has ended.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// How a daemon has failed, as its remote shell reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DaemonFailure {
    /// It was killed, or its replica has ended.
    Killed = 1,
    /// It has exited with an error, as all daemons do when one is lost. They also do so when
    /// `mpirun` itself fails, so this counts only for the script's last `mpirun`.
    Error = 2,
}

/// The shim's end.
#[derive(Debug)]
pub(crate) struct LostDaemons(UnixListener);

/// Connects a remote shell to the shim. `folder` is that of `MUSTER_SOCKET`. Returns `None` if the
/// socket's backlog is full, as after thousands of daemons.
///
/// # Errors
/// As for connect(2).
pub fn watch_daemon(folder: &Path) -> io::Result<Option<UnixStream>> {
    socket::try_connect(folder, SOCKET)
}

impl LostDaemons {
    pub(crate) fn listen(folder: &Path) -> io::Result<Self> {
        let listener = socket::listen(folder, SOCKET)?;
        listener.set_nonblocking(true)?;
        // The container may run as any user. Others cannot enter the replica's directory.
        fs::set_permissions(folder.join(SOCKET), Permissions::from_mode(0o666))?;
        Ok(Self(listener))
    }

    /// Waits for the remote shells to end, and returns whether a daemon was lost.
    pub(crate) fn any(&self) -> bool {
        let deadline = Instant::now() + END_TIMEOUT;
        let mut has_last_failed = false;
        while let Ok((mut stream, _)) = self.0.accept() {
            let left = deadline.saturating_duration_since(Instant::now());
            let mut report = [0];
            has_last_failed = stream
                .set_read_timeout(Some(left.max(Duration::from_micros(1))))
                .and_then(|()| stream.read_exact(&mut report))
                .is_ok();
            if report == [DaemonFailure::Killed as u8] {
                return true;
            }
        }
        has_last_failed
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::DaemonFailure::{Error, Killed};
    use super::*;

    #[test]
    fn a_later_run_excuses_an_error_but_not_a_kill() {
        for (failures, is_lost) in [
            ([None, None], false),
            ([Some(Error), None], false),
            ([None, Some(Error)], true),
            ([Some(Killed), None], true),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let daemons = LostDaemons::listen(folder.path()).unwrap();
            for failure in failures {
                let mut watch = watch_daemon(folder.path()).unwrap().unwrap();
                watch.write_all(failure.map(|failure| failure as u8).as_slice()).unwrap();
            }
            assert_eq!(daemons.any(), is_lost, "{failures:?}");
        }
    }
}
