//! Intercepts bind(2) and connect(2).
//!
//! This protects a server from others, not others from the server: a program that wants to can
//! evade it.
#![allow(unsafe_code, reason = "system calls that have no safe wrapper, see the SAFETY comments")]

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd, RawFd};

use nix::libc;
use rustix::io::Errno;
use rustix::net::AddressFamily;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::tcp_socket;
use crate::machine::seccomp::{self, SystemCall};

/// The sizes of `sockaddr_in` and `sockaddr_in6`.
const IPV4_ADDRESS_BYTES: usize = 16;
const IPV6_ADDRESS_BYTES: usize = 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Bind,
    Connect,
}

/// A call with an IP address, whose thread waits for the result.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) operation: Operation,
    pub(super) address: SocketAddr,
    descriptor: RawFd,
    call: SystemCall,
}

/// Passes the calls of this thread and of its future descendants to `handle`, on another thread.
pub(super) fn start(handle: impl Fn(Call) + Send + 'static) -> io::Result<()> {
    seccomp::intercept(&[libc::SYS_bind, libc::SYS_connect], move |mut call| {
        let [descriptor, pointer, length, ..] = call.arguments;
        let length = length as u32 as usize;
        let is_bind = call.number == libc::SYS_bind;
        let operation = if is_bind { Operation::Bind } else { Operation::Connect };

        match read_address(call.thread, pointer, length) {
            Ok(Some(address)) => {
                call.errno = Some(libc::EAGAIN);
                handle(Call { operation, address, descriptor: descriptor as RawFd, call });
            }
            // A server whose memory cannot be read must not open its port to everybody.
            Err(error) if is_bind && [IPV4_ADDRESS_BYTES, IPV6_ADDRESS_BYTES].contains(&length) => {
                call.errno = Some(errno_of(&error));
                drop(call);
            }
            Ok(None) | Err(_) => drop(call),
        }
    })
}

/// Reads a `sockaddr` from the memory of a thread. Returns `None` unless it is an IP address.
fn read_address(thread: u32, pointer: u64, length: usize) -> io::Result<Option<SocketAddr>> {
    let mut bytes = [0_u8; IPV6_ADDRESS_BYTES];
    let length = length.min(bytes.len());
    let local = libc::iovec { iov_base: bytes.as_mut_ptr().cast(), iov_len: length };
    let remote = libc::iovec { iov_base: pointer as *mut libc::c_void, iov_len: length };
    // SAFETY: at most `length` bytes are written to `bytes`. The other pointer is not used in this
    // process.
    let read = unsafe {
        libc::process_vm_readv(thread.cast_signed(), &raw const local, 1, &raw const remote, 1, 0)
    };
    let read = usize::try_from(read).map_err(|_| io::Error::last_os_error())?;
    Ok(parse_address(&bytes[..read]))
}

fn parse_address(bytes: &[u8]) -> Option<SocketAddr> {
    let [first, second, high, low] = *bytes.first_chunk::<4>()?;
    let port = u16::from_be_bytes([high, low]);
    match i32::from(u16::from_ne_bytes([first, second])) {
        libc::AF_INET => Some((Ipv4Addr::from(*bytes.get(4..)?.first_chunk::<4>()?), port).into()),
        libc::AF_INET6 => {
            Some((Ipv6Addr::from(*bytes.get(8..)?.first_chunk::<16>()?), port).into())
        }
        _ => None,
    }
}

pub(super) fn errno_of(error: &io::Error) -> i32 {
    error.raw_os_error().unwrap_or(libc::EIO)
}

impl Call {
    /// Whether the socket is one of TCP. In doubt it is, so that no port is left open.
    pub(super) fn is_tcp(&self) -> bool {
        let path = format!("/proc/{}/fd/{}", self.call.thread, self.descriptor);
        let mut name = [0_u8; 32];
        let read = rustix::fs::getxattr(path, "system.sockprotoname", &mut name[..]);
        read.is_err() || name.starts_with(b"TCP") || name.starts_with(b"MPTCP")
    }

    /// Returns the caller's socket.
    pub(super) fn socket(&self) -> io::Result<OwnedFd> {
        let process = self.number_in("status", "Tgid:", 10)?;
        let process = Pid::from_raw(process).ok_or(Errno::SRCH)?;
        let taken = pidfd_open(process, PidfdFlags::empty())
            .and_then(|process| pidfd_getfd(process, self.descriptor, PidfdGetfdFlags::empty()));
        match taken {
            // Docker's default profile forbids the call.
            Err(Errno::PERM | Errno::NOSYS) => self.replace_socket(),
            other => Ok(other?),
        }
    }

    /// Gives the caller a new socket in place of its own. The options that it has set are lost.
    fn replace_socket(&self) -> io::Result<OwnedFd> {
        let flags = self.number_in(&format!("fdinfo/{}", self.descriptor), "flags:", 8)?;
        let family =
            if self.address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
        let socket = tcp_socket(family, flags & libc::O_NONBLOCK != 0)?;
        self.call.replace_descriptor(self.descriptor, socket.as_fd(), flags & libc::O_CLOEXEC)?;
        Ok(socket)
    }

    /// Reads the number after `label` in one of the caller's files in `/proc`.
    fn number_in(&self, file: &str, label: &str, radix: u32) -> io::Result<i32> {
        let text = fs::read(format!("/proc/{}/{file}", self.call.thread))?;
        let text = String::from_utf8_lossy(&text);
        let number = text.lines().find_map(|line| line.strip_prefix(label));
        let number = number.and_then(|number| i32::from_str_radix(number.trim(), radix).ok());
        number.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Lets the kernel perform the call as it was made.
    pub(super) fn proceed(mut self) {
        self.call.errno = None;
    }

    /// Makes the call return this result.
    pub(super) fn finish(mut self, result: io::Result<()>) {
        self.call.errno = Some(result.map_or_else(|error| errno_of(&error), |()| 0));
    }
}
