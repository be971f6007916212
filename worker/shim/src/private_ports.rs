//! Makes the TCP ports of a service's replica private, without a network namespace and without
//! root.
//!
//! The replica keeps its node's network, but the shim performs its calls of bind(2) and connect(2).
//! Each port that the replica binds is replaced by a free one on loopback, and its own connections
//! follow. A `Guard` on the listening socket drops the packets of others. A replica without a TCP
//! endpoint binds real ports, and only its connections to upstreams are redirected. See
//! `docs/development/adr/0034-services.md`.

mod guard;
mod handover;
mod interception;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use muster_model::service::ServiceSpec;
use rustix::fs::{OFlags, fchown, fcntl_getfl, fstat};
use rustix::net::sockopt::{set_ipv6_v6only, set_socket_reuseport, socket_domain};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, connect, listen, socket_with};
use rustix::process::geteuid;

use crate::ports::FreePort;
use guard::Guard;
pub use handover::{Request, receive_socket};
use interception::{Call, Operation};

/// Limit for the ports of a replica, each of which stays reserved until it exits.
const MAX_PORTS: usize = 1024;
const UPSTREAM_BACKLOG: i32 = 1024;

/// The replica's ports, with the reserved ports that stand for them.
#[derive(Debug, Default)]
struct Ports {
    reserved: Mutex<BTreeMap<u16, FreePort>>,
    /// Counts the connections, each of which needs a source address of its own.
    connections: AtomicU32,
    guard: Guard,
    upstreams: Vec<u16>,
    /// Whether the ports that the replica binds are replaced.
    replaces_binds: bool,
}

/// Makes the ports of this thread and of everything that it starts from now on private, and serves
/// the agent's requests on `requests`.
pub(crate) fn enable(service: &ServiceSpec, requests: UnixListener) -> io::Result<()> {
    let ports = Arc::new(Ports {
        guard: Guard::choose()?,
        upstreams: service.upstreams.iter().map(|upstream| upstream.port).collect(),
        replaces_binds: service.endpoints.iter().any(|endpoint| !endpoint.is_socket),
        ..Ports::default()
    });
    for port in service.tcp_ports() {
        ports.reserve(port)?;
    }
    let mut upstreams = BTreeMap::new();
    for upstream in &service.upstreams {
        let listener = tcp_socket(AddressFamily::INET, true)?;
        ports.bind(listener.as_fd(), upstream.port)?;
        listen(&listener, UPSTREAM_BACKLOG)?;
        upstreams.insert(upstream.port, listener);
    }
    let for_agent = Arc::clone(&ports);
    let serve = move || handover::serve(&requests, &for_agent, &upstreams);
    thread::Builder::new().name("ports".into()).spawn(serve)?;
    interception::start(move |call| handle(&ports, call))
}

fn handle(ports: &Arc<Ports>, call: Call) {
    let port = call.address.port();
    let target = match call.operation {
        Operation::Bind if ports.upstreams.contains(&port) && call.is_tcp() => {
            return call.finish(Err(rustix::io::Errno::ADDRINUSE.into()));
        }
        Operation::Bind => (port != 0 && ports.replaces_binds).then_some(port),
        Operation::Connect => match ports.find(port) {
            Some(target) if is_local(call.address) => Some(target),
            _ => None,
        },
    };

    let Some(target) = target else { return call.proceed() };
    if !call.is_tcp() {
        return call.proceed();
    }

    let socket = match call.socket() {
        Ok(socket) => socket,
        Err(error) => return call.finish(Err(error)),
    };
    if call.operation == Operation::Bind {
        return call.finish(ports.bind(socket.as_fd(), target));
    }

    let is_blocking = !fcntl_getfl(&socket).is_ok_and(|flags| flags.contains(OFlags::NONBLOCK));
    let ports = Arc::clone(ports);
    let connect = move || call.finish(ports.connect(socket.as_fd(), target));
    if is_blocking {
        // It waits while the listener's backlog is full. Without a thread, the call is dropped and
        // fails.
        let _ = thread::Builder::new().name("connect".into()).spawn(connect);
    } else {
        connect();
    }
}

impl Ports {
    /// Returns the reserved port that stands for `port`, and reserves one if necessary.
    fn reserve(&self, port: u16) -> io::Result<u16> {
        let mut reserved = self.reserved.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = reserved.len() >= MAX_PORTS;
        match reserved.entry(port) {
            Entry::Occupied(entry) => Ok(entry.get().number),
            Entry::Vacant(_) if is_full => Err(rustix::io::Errno::ADDRINUSE.into()),
            Entry::Vacant(entry) => {
                let free = FreePort::bind(0)?;
                // From now on, the sockets of this user can share the port, and no others.
                set_socket_reuseport(&free.socket, true)?;
                Ok(entry.insert(free).number)
            }
        }
    }

    /// Returns the reserved port for one of the replica's ports. A server that has asked its socket
    /// for its port knows the reserved one, so that is accepted too.
    fn find(&self, port: u16) -> Option<u16> {
        let reserved = self.reserved.lock().unwrap_or_else(PoisonError::into_inner);
        let is_reserved = || reserved.values().any(|free| free.number == port).then_some(port);
        reserved.get(&port).map(|free| free.number).or_else(is_reserved)
    }

    /// Binds a socket in place of one of the replica's ports.
    fn bind(&self, socket: BorrowedFd<'_>, port: u16) -> io::Result<()> {
        let reserved = self.reserve(port)?;
        self.guard.protect(socket, reserved)?;
        bind_shared(socket, Ipv4Addr::LOCALHOST, reserved)
    }

    /// Connects a socket to a reserved port.
    fn connect(&self, socket: BorrowedFd<'_>, reserved: u16) -> io::Result<()> {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        // From 127.1.0.0 to 127.128.255.255.
        let source = Ipv4Addr::from(0x7f01_0000 + number % 0x80_0000);
        self.guard.admit(socket, reserved)?;
        bind_shared(socket, source, reserved)?;
        Ok(connect(socket, &address_for(socket, Ipv4Addr::LOCALHOST, reserved)?)?)
    }
}

/// Binds a socket to a reserved port, unless it has that port already: programs repeat connect(2)
/// to learn its result.
fn bind_shared(socket: BorrowedFd<'_>, ip: Ipv4Addr, reserved: u16) -> io::Result<()> {
    let bound = SocketAddr::try_from(rustix::net::getsockname(socket)?)?;
    if bound.port() == reserved {
        return Ok(());
    }
    if fstat(socket)?.st_uid != geteuid().as_raw() {
        fchown(socket, Some(geteuid()), None)?;
    }
    set_socket_reuseport(socket, true)?;
    if bound.is_ipv6() {
        set_ipv6_v6only(socket, false)?;
    }
    Ok(bind(socket, &address_for(socket, ip, reserved)?)?)
}

/// Writes an IPv4 address in the family of a socket.
fn address_for(socket: BorrowedFd<'_>, ip: Ipv4Addr, port: u16) -> io::Result<SocketAddr> {
    let is_ipv6 = socket_domain(socket)? == AddressFamily::INET6;
    Ok(if is_ipv6 { (ip.to_ipv6_mapped(), port).into() } else { (ip, port).into() })
}

/// Whether an address belongs to this machine.
fn is_local(address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    ip.is_loopback() || ip.is_unspecified() || UdpSocket::bind((ip, 0)).is_ok()
}

fn tcp_socket(family: AddressFamily, is_nonblocking: bool) -> io::Result<OwnedFd> {
    let mut flags = SocketFlags::CLOEXEC;
    flags.set(SocketFlags::NONBLOCK, is_nonblocking);
    Ok(socket_with(family, SocketType::STREAM, flags, None)?)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use muster_model::service::Endpoint;

    use super::*;

    #[test]
    fn replicas_bind_the_same_port_and_nobody_else_reaches_it() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let replica = move |number: u8| {
            if number == 2 {
                // Recent kernels then refuse the filter.
                let mut sets = rustix::thread::capabilities(None).unwrap();
                sets.effective.remove(rustix::thread::CapabilitySet::NET_ADMIN);
                rustix::thread::set_capabilities(None, sets).unwrap();
            }

            let folder = tempfile::tempdir().unwrap();
            let requests = UnixListener::bind(folder.path().join("ports")).unwrap();
            let endpoints = vec![Endpoint { name: "http".into(), port, is_socket: false }];
            enable(&ServiceSpec { endpoints, ..ServiceSpec::default() }, requests).unwrap();

            let refused = TcpStream::connect(("127.0.0.1", port)).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
            let server = TcpListener::bind(("0.0.0.0", port)).unwrap();
            TcpStream::connect(("127.0.0.1", port)).unwrap().write_all(&[number]).unwrap();

            let mut received = [0];
            server.accept().unwrap().0.read_exact(&mut received).unwrap();
            assert_eq!(received, [number]);
            server
        };

        // The interception applies to the thread that enables it.
        let servers = [1, 2].map(|number| thread::spawn(move || replica(number)).join().unwrap());
        for server in &servers {
            let address = server.local_addr().unwrap();
            assert!(address.ip().is_loopback() && address.port() != port);
            assert!(TcpStream::connect_timeout(&address, Duration::from_millis(100)).is_err());
        }
    }
}
