//! Tells a Launcher's shim about daemons that were killed while `mpirun` needed them.
//!
//! Open MPI 5 and Intel MPI then exit with 0, so the job would succeed without its result.
//! Each remote shell of such a daemon keeps a connection to the shim, and sends a byte if the
//! daemon fails. The shim reads the connections when the command has ended.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};

use crate::machine::socket;

const SOCKET: &str = "daemons.sock";
/// How long after `mpirun` a remote shell may learn how its daemon has ended.
const END_TIMEOUT: Duration = Duration::from_secs(3);

/// The shim's end.
#[derive(Debug)]
pub(crate) struct LostDaemons(UnixListener);

/// Connects a remote shell to the shim. `folder` is that of `MUSTER_SOCKET`. Returns `None` if the
/// socket's backlog is full, as after thousands of daemons.
///
/// # Errors
/// As for connect(2).
pub fn watch_daemon(folder: &Path) -> io::Result<Option<UnixStream>> {
    let folder = File::open(folder)?;
    let address = SocketAddrUnix::new(format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd()))?;
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let stream = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    match connect(&stream, &address) {
        Ok(()) => Ok(Some(stream.into())),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(error.into()),
    }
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
        while let Ok((mut stream, _)) = self.0.accept() {
            let left = deadline.saturating_duration_since(Instant::now());
            let timeout = left.max(Duration::from_micros(1));
            if stream.set_read_timeout(Some(timeout)).is_ok() && stream.read_exact(&mut [0]).is_ok()
            {
                return true;
            }
        }
        false
    }
}
