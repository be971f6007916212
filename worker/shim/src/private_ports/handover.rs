//! Hands sockets of private ports to the agent, which then moves the bytes itself.
//!
//! The agent connects to the replica's `ports.sock` and sends a [`Request`]. The reply is an error
//! number in four bytes, which is 0 if a socket comes with it.

use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut, Read as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::socket_domain;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

use super::{Ports, tcp_socket};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// What the agent asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// A socket that is connecting to this port of the replica.
    Connect(u16),
    /// The listening socket of the upstream with this port.
    Upstream(u16),
}

impl Request {
    /// The bytes to send.
    pub fn encode(self) -> [u8; 3] {
        let (kind, port) = match self {
            Self::Connect(port) => (b'C', port),
            Self::Upstream(port) => (b'U', port),
        };
        let [high, low] = port.to_be_bytes();
        [kind, high, low]
    }

    fn decode([kind, high, low]: [u8; 3]) -> Option<Self> {
        let port = u16::from_be_bytes([high, low]);
        match kind {
            b'C' => Some(Self::Connect(port)),
            b'U' => Some(Self::Upstream(port)),
            _ => None,
        }
    }
}

pub(super) fn serve(requests: &UnixListener, ports: &Ports, upstreams: &BTreeMap<u16, OwnedFd>) {
    for stream in requests.incoming().flatten() {
        // The agent reports a connection that ends without a reply.
        let _ = answer(&stream, ports, upstreams);
    }
}

fn answer(
    mut stream: &UnixStream,
    ports: &Ports,
    upstreams: &BTreeMap<u16, OwnedFd>,
) -> io::Result<()> {
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    let mut request = [0; 3];
    stream.read_exact(&mut request)?;
    let socket = match Request::decode(request) {
        Some(Request::Connect(port)) => start_connecting(ports, port),
        Some(Request::Upstream(port)) => {
            upstreams.get(&port).map_or(Err(Errno::NOENT.into()), OwnedFd::try_clone)
        }
        None => Err(Errno::INVAL.into()),
    };
    let errno = socket.as_ref().map_or_else(super::interception::errno_of, |_| 0);
    let sockets: Vec<BorrowedFd<'_>> = socket.iter().map(|socket| socket.as_fd()).collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(&sockets));
    }
    sendmsg(stream, &[IoSlice::new(&errno.to_be_bytes())], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

fn start_connecting(ports: &Ports, port: u16) -> io::Result<OwnedFd> {
    let reserved = ports.find(port).ok_or(Errno::CONNREFUSED)?;
    let socket = tcp_socket(AddressFamily::INET, true)?;
    match ports.connect(socket.as_fd(), reserved) {
        Err(error) if Errno::from_io_error(&error) != Some(Errno::INPROGRESS) => Err(error),
        _ => Ok(socket),
    }
}

/// Reads the reply to a [`Request`].
///
/// # Errors
/// The shim's error, or as for recvmsg(2).
pub fn receive_socket(stream: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    let mut errno = [0; 4];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut errno)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let socket = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
        _ => None,
    });
    match (i32::from_be_bytes(errno), socket) {
        // A job may control its shim, and must not make the agent write to anything else.
        (0, Some(socket)) if socket_domain(&socket)? == AddressFamily::INET => Ok(socket),
        (0, _) => Err(io::ErrorKind::UnexpectedEof.into()),
        (errno, _) => Err(io::Error::from_raw_os_error(errno)),
    }
}
