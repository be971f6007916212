//! Keeps strangers from connecting to a listening socket on loopback.
#![allow(unsafe_code, reason = "socket options that have no safe wrapper, see the SAFETY comment")]

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};

use nix::libc::{self, sock_fprog};
use rustix::io::Errno;
use rustix::net::sockopt::{socket_domain, socket_error};
use rustix::net::{AddressFamily, connect};

use super::tcp_socket;
use crate::machine::random;
use crate::machine::seccomp::{RETURN_CONSTANT, instruction, jump};

/// An instruction of classic BPF.
const LOAD_HALF_WORD: u16 = 0x28;
/// `TCP_MD5SIG_FLAG_PREFIX` of `linux/tcp.h`.
const FLAG_PREFIX: u8 = 1;

#[derive(Default)]
pub(super) enum Guard {
    /// A filter drops packets unless they come from the listener's own port, which is reserved for
    /// the shim's user.
    #[default]
    SourcePort,
    /// Each packet is signed with this key (RFC 2385). That takes a few milliseconds for each
    /// megabyte.
    Signature(String),
}

/// `struct tcp_md5sig` of `linux/tcp.h`.
#[repr(C)]
struct SignatureOption {
    peers: [u8; size_of::<libc::sockaddr_storage>()],
    flags: u8,
    prefix_length: u8,
    key_length: u16,
    interface: i32,
    key: [u8; libc::TCP_MD5SIG_MAXKEYLEN],
}

impl Guard {
    /// Chooses the filter if possible. Recent kernels allow it on TCP sockets only with
    /// `CAP_NET_ADMIN`.
    pub(super) fn choose() -> io::Result<Self> {
        match accept_only_source_port(tcp_socket(AddressFamily::INET, true)?.as_fd(), 0) {
            Ok(()) => Ok(Self::SourcePort),
            Err(_) => Ok(Self::Signature(random::hexadecimal()?)),
        }
    }

    /// Prepares a socket that will listen on a reserved port.
    pub(super) fn protect(&self, socket: BorrowedFd<'_>, port: u16) -> io::Result<()> {
        match self {
            Self::SourcePort => accept_only_source_port(socket, port),
            Self::Signature(key) => sign(socket, key),
        }
    }

    /// Prepares a socket that will connect to a reserved port.
    pub(super) fn admit(&self, socket: BorrowedFd<'_>, port: u16) -> io::Result<()> {
        let Self::Signature(key) = self else { return Ok(()) };
        // A closed port ignores signed packets, but refuses others at once.
        let unsigned = tcp_socket(AddressFamily::INET, true)?;
        let started = connect(&unsigned, &SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        if [started, socket_error(&unsigned)?].contains(&Err(Errno::CONNREFUSED)) {
            return Err(Errno::CONNREFUSED.into());
        }
        sign(socket, key)
    }
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SourcePort => "SourcePort",
            Self::Signature(_) => "Signature",
        })
    }
}

fn accept_only_source_port(socket: BorrowedFd<'_>, port: u16) -> io::Result<()> {
    // The filter sees each packet from its TCP header on, which starts with the source port.
    let mut filter = [
        instruction(LOAD_HALF_WORD, 0),
        jump(port.into(), 0, 1),
        instruction(RETURN_CONSTANT, u32::MAX),
        instruction(RETURN_CONSTANT, 0),
    ];
    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    set_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)
}

/// Makes a socket sign its packets to all IPv4 addresses, and require the same of them.
fn sign(socket: BorrowedFd<'_>, key: &str) -> io::Result<()> {
    let mut option = SignatureOption {
        peers: [0; size_of::<libc::sockaddr_storage>()],
        flags: FLAG_PREFIX,
        prefix_length: 0,
        key_length: key.len() as u16,
        interface: 0,
        key: [0; libc::TCP_MD5SIG_MAXKEYLEN],
    };
    option.key[..key.len()].copy_from_slice(key.as_bytes());
    let family = socket_domain(socket)?;
    option.peers[..2].copy_from_slice(&family.as_raw().to_ne_bytes());
    if family == AddressFamily::INET6 {
        let start = std::mem::offset_of!(libc::sockaddr_in6, sin6_addr);
        let any = Ipv4Addr::UNSPECIFIED.to_ipv6_mapped().octets();
        option.peers[start..start + any.len()].copy_from_slice(&any);
    }
    set_option(socket, libc::IPPROTO_TCP, libc::TCP_MD5SIG_EXT, &option)
}

fn set_option<T>(socket: BorrowedFd<'_>, level: i32, name: i32, value: &T) -> io::Result<()> {
    let pointer = std::ptr::from_ref(value).cast();
    let length = size_of::<T>() as libc::socklen_t;
    // SAFETY: the kernel only reads the value and what it points to, which outlive the call.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, pointer, length) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
