//! Intercepts bind(2) and connect(2) with seccomp's user notifications; see seccomp_unotify(2).
//!
//! This protects a server from others, not others from the server: a program that wants to can
//! evade it.
#![allow(unsafe_code, reason = "system calls that have no safe wrapper, see the SAFETY comments")]

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::sync::{Arc, mpsc};
use std::thread;

use nix::libc::{self, sock_filter, sock_fprog};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::net::AddressFamily;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

use super::tcp_socket;

/// `AUDIT_ARCH_*` of `linux/audit.h`.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURE: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const ARCHITECTURE: u32 = 0xc000_00b7;

/// Instructions of classic BPF.
const LOAD_WORD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
pub(super) const RETURN: u16 = 0x06;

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
    thread: u32,
    descriptor: RawFd,
    reply: Reply,
}

/// Answers a call when it is dropped.
#[derive(Debug)]
struct Reply {
    listener: Arc<OwnedFd>,
    id: u64,
    /// The call's error number, or 0. With `None`, the kernel performs the call.
    errno: Option<i32>,
}

/// Passes the calls of this thread and of its future descendants to `handle`, on another thread.
pub(super) fn start(handle: impl Fn(Call) + Send + 'static) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    // The thread must exist before the filter, or it would inherit it and wait for itself.
    thread::Builder::new().name("intercept".into()).spawn(move || {
        if let Ok(listener) = receiver.recv() {
            serve(&Arc::new(listener), handle);
        }
    })?;
    let listener = install_filter().or_else(|error| {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return Err(error);
        }
        rustix::thread::set_no_new_privs(true)?;
        install_filter()
    })?;
    sender.send(listener).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

pub(super) fn instruction(code: u16, k: u32) -> sock_filter {
    sock_filter { code, jt: 0, jf: 0, k }
}

/// Skips `if_equal` or `otherwise` instructions.
pub(super) fn jump(k: u32, if_equal: u8, otherwise: u8) -> sock_filter {
    sock_filter { code: JUMP_IF_EQUAL, jt: if_equal, jf: otherwise, k }
}

fn install_filter() -> io::Result<OwnedFd> {
    let mut filter = [
        instruction(LOAD_WORD, std::mem::offset_of!(libc::seccomp_data, arch) as u32),
        jump(ARCHITECTURE, 0, 3),
        instruction(LOAD_WORD, std::mem::offset_of!(libc::seccomp_data, nr) as u32),
        jump(libc::SYS_bind as u32, 2, 0),
        jump(libc::SYS_connect as u32, 1, 0),
        instruction(RETURN, libc::SECCOMP_RET_ALLOW),
        instruction(RETURN, libc::SECCOMP_RET_USER_NOTIF),
    ];

    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let install = |flags: libc::c_ulong| {
        // SAFETY: the kernel reads the program, which outlives the call.
        let descriptor = unsafe {
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const program,
            )
        };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the call has returned a new descriptor, which nothing else owns.
        Ok(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) })
    };

    // Without `SPEC_ALLOW`, older kernels would slow the replica down with mitigations.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // From Linux 5.19 on, signals can be kept from interrupting a call that is being performed.
    install(flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV).or_else(|_| install(flags))
}

fn serve(listener: &Arc<OwnedFd>, handle: impl Fn(Call)) {
    loop {
        let mut watched = [PollFd::new(&**listener, PollFlags::IN)];
        let _ = poll(&mut watched, None);
        if watched[0].revents().contains(PollFlags::HUP) {
            return;
        }

        // SAFETY: the structure has only numbers, and the kernel requires it to be zeroed.
        let mut notification: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the request writes one `seccomp_notif`.
        let result = unsafe {
            libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut notification)
        };

        // It fails if the caller was killed meanwhile.
        if result != 0 {
            continue;
        }

        let [descriptor, pointer, length, ..] = notification.data.args;
        let length = length as u32 as usize;
        let is_bind = i64::from(notification.data.nr) == libc::SYS_bind;
        let operation = if is_bind { Operation::Bind } else { Operation::Connect };

        let mut reply = Reply { listener: Arc::clone(listener), id: notification.id, errno: None };
        match read_address(notification.pid, pointer, length) {
            Ok(Some(address)) => {
                let thread = notification.pid;
                let descriptor = descriptor as RawFd;
                reply.errno = Some(libc::EAGAIN);
                handle(Call { operation, address, thread, descriptor, reply });
            }
            // A server whose memory cannot be read must not open its port to everybody.
            Err(error) if is_bind && [IPV4_ADDRESS_BYTES, IPV6_ADDRESS_BYTES].contains(&length) => {
                reply.errno = Some(errno_of(&error));
                drop(reply);
            }
            Ok(None) | Err(_) => drop(reply),
        }
    }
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
        let path = format!("/proc/{}/fd/{}", self.thread, self.descriptor);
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
        let request = libc::seccomp_notif_addfd {
            id: self.reply.id,
            flags: libc::SECCOMP_ADDFD_FLAG_SETFD as u32,
            srcfd: socket.as_raw_fd().cast_unsigned(),
            newfd: self.descriptor.cast_unsigned(),
            newfd_flags: (flags & libc::O_CLOEXEC).cast_unsigned(),
        };
        let listener = self.reply.listener.as_raw_fd();
        // SAFETY: the request reads one `seccomp_notif_addfd`.
        let result =
            unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_ADDFD, &raw const request) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(socket) }
    }

    /// Reads the number after `label` in one of the caller's files in `/proc`.
    fn number_in(&self, file: &str, label: &str, radix: u32) -> io::Result<i32> {
        let text = fs::read(format!("/proc/{}/{file}", self.thread))?;
        let text = String::from_utf8_lossy(&text);
        let number = text.lines().find_map(|line| line.strip_prefix(label));
        let number = number.and_then(|number| i32::from_str_radix(number.trim(), radix).ok());
        number.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Lets the kernel perform the call as it was made.
    pub(super) fn proceed(mut self) {
        self.reply.errno = None;
    }

    /// Makes the call return this result.
    pub(super) fn finish(mut self, result: io::Result<()>) {
        self.reply.errno = Some(result.map_or_else(|error| errno_of(&error), |()| 0));
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        let flags = if self.errno.is_none() { libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE } else { 0 };
        let error = -self.errno.unwrap_or(0);
        let mut response =
            libc::seccomp_notif_resp { id: self.id, val: 0, error, flags: flags as u32 };
        // SAFETY: the request reads one `seccomp_notif_resp`. It fails only if the caller no longer
        // waits.
        unsafe {
            libc::ioctl(
                self.listener.as_raw_fd(),
                libc::SECCOMP_IOCTL_NOTIF_SEND,
                &raw mut response,
            );
        }
    }
}
