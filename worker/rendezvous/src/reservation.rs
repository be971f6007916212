//! A port that is bound ahead of being served.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::sockopt::{set_ipv6_v6only, set_socket_reuseaddr, set_tcp_nodelay};
use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, ipproto, listen, socket_with,
};

use crate::Error;

/// A listening socket that is not served yet. Clients wait in the kernel's accept queue, which is
/// safer than accepting them: an accepted client waits for a reply without a timeout. Dropping the
/// reservation resets their connections.
#[derive(Debug)]
pub struct Reservation {
    socket: OwnedFd,
    port: u16,
}

/// Larger than any limit, so the kernel uses `net.core.somaxconn`.
const LISTEN_BACKLOG: i32 = i32::MAX;

impl Reservation {
    /// Binds a port on all addresses of the machine, dual-stack if possible. If the preferred port
    /// is in use, a free one is chosen; see [`port`](Self::port).
    pub fn bind(prefer_port: Option<u16>) -> Result<Self, Error> {
        Self::bind_first([Ipv6Addr::UNSPECIFIED.into(), Ipv4Addr::UNSPECIFIED.into()], prefer_port)
    }

    /// Binds a loopback port on `address`, or on ::1 if there is no IPv4.
    pub fn bind_loopback(
        address: impl Into<IpAddr>,
        prefer_port: Option<u16>,
    ) -> Result<Self, Error> {
        Self::bind_first([address.into(), Ipv6Addr::LOCALHOST.into()], prefer_port)
    }

    /// Returns the bound port.
    pub fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn into_socket(self) -> OwnedFd {
        self.socket
    }

    /// Binds the first available address, on the preferred port if it is free.
    fn bind_first(addresses: [IpAddr; 2], prefer_port: Option<u16>) -> Result<Self, Error> {
        let mut failure = Errno::ADDRNOTAVAIL;
        for port in prefer_port.into_iter().chain([0]) {
            for address in addresses {
                match Self::bind_address(SocketAddr::new(address, port)) {
                    Ok(reservation) => return Ok(reservation),
                    // Do not try the other address family: two sockets on one port would split the
                    // job's processes.
                    Err(Errno::ADDRINUSE) => break,
                    Err(errno) => failure = errno,
                }
            }
        }
        Err(Error::Bind { source: failure })
    }

    fn bind_address(address: SocketAddr) -> Result<Self, Errno> {
        let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(family, SocketType::STREAM, flags, Some(ipproto::TCP))?;
        if address.is_ipv6() {
            set_ipv6_v6only(&socket, false)?;
        }
        // Connections of an earlier generation may linger on the port; two listeners are still
        // impossible.
        set_socket_reuseaddr(&socket, true)?;
        // Accepted sockets inherit it.
        set_tcp_nodelay(&socket, true)?;
        bind(&socket, &address)?;
        listen(&socket, LISTEN_BACKLOG)?;
        let bound = SocketAddr::try_from(getsockname(&socket)?)?;
        Ok(Self { socket, port: bound.port() })
    }
}

impl AsFd for Reservation {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
