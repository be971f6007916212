//! Unix sockets with paths of any length. The address of a socket is limited to about 100 bytes, so
//! it goes through a descriptor of the directory.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

/// Binds a socket named `name` in `directory`.
///
/// # Errors
/// As for bind(2).
pub fn listen(directory: &Path, name: &str) -> io::Result<UnixListener> {
    let directory = open(directory)?;
    UnixListener::bind(short_path(&directory, name))
}

/// Connects to a socket.
///
/// # Errors
/// As for connect(2).
pub fn connect(directory: &Path, name: &str) -> io::Result<UnixStream> {
    let directory = open(directory)?;
    UnixStream::connect(short_path(&directory, name))
}

/// Connects without waiting, and returns a non-blocking stream, or `None` if the backlog is full.
///
/// # Errors
/// As for connect(2).
pub fn try_connect(directory: &Path, name: &str) -> io::Result<Option<UnixStream>> {
    let directory = open(directory)?;
    try_connect_to(&SocketAddrUnix::new(short_path(&directory, name))?)
}

/// Like [`try_connect`], for any address.
pub fn try_connect_to(address: &SocketAddrUnix) -> io::Result<Option<UnixStream>> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let stream = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    match rustix::net::connect(&stream, address) {
        Ok(()) => Ok(Some(stream.into())),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Connects to a socket in a subdirectory that a job controls. Neither `subdirectory` nor `name`
/// may be a link.
///
/// # Errors
/// As for connect(2).
pub fn connect_untrusted(
    directory: &Path,
    subdirectory: &str,
    name: &str,
) -> io::Result<UnixStream> {
    let socket = open_untrusted(directory, subdirectory, name)?;
    UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd()))
}

/// Like [`connect_untrusted`], but returns a descriptor through whose path in `/proc` the caller
/// connects.
///
/// # Errors
/// As for open(2).
pub fn open_untrusted(directory: &Path, subdirectory: &str, name: &str) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let inner = openat(open(directory)?, subdirectory, flags | OFlags::DIRECTORY, Mode::empty())?;
    Ok(openat(inner, name, flags, Mode::empty())?)
}

fn open(directory: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(openat(CWD, directory, flags, Mode::empty())?)
}

fn short_path(directory: &OwnedFd, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", directory.as_raw_fd())
}
