//! Reaches the ports of a replica: its Unix socket, a private port through its shim, or a port of
//! the node.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_model::service::ServiceSpec;
use muster_shim::machine::socket;
use muster_shim::private_ports::{Request, receive_socket};
use muster_shim::record::{ENDPOINT_DIR, ENDPOINT_SOCKET, PORTS_SOCKET};
use muster_trust::tunnel::Stream;
use tokio::io::{AsyncWriteExt as _, Interest};
use tokio::net::{TcpListener, TcpStream, UnixStream};

/// Connects to a port. `service` has the specification and the directory of a service's replica.
pub(super) async fn connect(
    service: Option<(Arc<ServiceSpec>, PathBuf)>,
    port: u16,
) -> io::Result<Stream> {
    let stream = match service {
        Some((service, directory)) if service.socket().is_some_and(|it| it.port == port) => {
            let socket = socket::open_untrusted(&directory, ENDPOINT_DIR, ENDPOINT_SOCKET)?;
            return Ok(Box::pin(connect_unix(&socket, "").await?));
        }
        Some((service, directory)) if service.tcp_ports().next().is_some() => {
            let socket = ask_shim(&directory, Request::Connect(port)).await?;
            let stream = TcpStream::from_std(socket.into())?;
            stream.writable().await?;
            if let Some(error) = stream.take_error()? {
                return Err(error);
            }
            stream
        }
        _ => TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?,
    };
    stream.set_nodelay(true)?;
    Ok(Box::pin(stream))
}

/// Returns the socket on which a replica's connections to an upstream arrive.
pub(super) async fn upstream(directory: &Path, port: u16) -> io::Result<TcpListener> {
    TcpListener::from_std(ask_shim(directory, Request::Upstream(port)).await?.into())
}

async fn ask_shim(directory: &Path, request: Request) -> io::Result<OwnedFd> {
    let directory = OwnedFd::from(std::fs::File::open(directory)?);
    let mut shim = connect_unix(&directory, &format!("/{PORTS_SOCKET}")).await?;
    shim.write_all(&request.encode()).await?;
    let socket = shim.async_io(Interest::READABLE, || receive_socket(shim.as_fd())).await?;
    rustix::io::ioctl_fionbio(&socket, true)?;
    Ok(socket)
}

/// Connects to the path of a descriptor followed by `suffix`, which may be longer than the address
/// of a socket.
async fn connect_unix(descriptor: &OwnedFd, suffix: &str) -> io::Result<UnixStream> {
    UnixStream::connect(format!("/proc/self/fd/{}{suffix}", descriptor.as_raw_fd())).await
}
