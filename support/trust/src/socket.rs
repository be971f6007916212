//! Identifies the peer of a local TCP connection from the kernel's socket tables.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;

/// A socket of this machine.
#[derive(Debug, PartialEq, Eq)]
pub struct Socket {
    /// The user who created the socket.
    pub uid: u32,
    /// The socket's inode number.
    pub inode: u64,
}

/// Why a request without credentials is not trusted. Each message continues a sentence that begins
/// with "this request".
#[derive(Debug, thiserror::Error)]
pub enum UntrustedOrigin {
    #[error("has the header {0}, as requests of browsers and proxies do")]
    ProxyHeader(&'static str),
    #[error("comes from a browser")]
    Browser,
    #[error("comes from another page")]
    OtherPage,
    #[error("is for {0:?}, and not for localhost")]
    OtherHost(String),
    #[error("comes from {0}, another machine")]
    OtherMachine(SocketAddr),
    #[error("comes from the user with the id {0}")]
    OtherUser(u32),
    #[error("comes from a program that has ended")]
    ProcessEnded,
    #[error("comes from a program that cannot be seen, as in a container")]
    ProcessHidden,
    #[error("comes from a replica or a container")]
    ProcessConfined,
    #[error("comes from a program that cannot be identified: {0}")]
    Lookup(#[from] io::Error),
}

/// Whether a connection comes from a process of this process's user.
pub async fn is_own_connection(from: SocketAddr, at: SocketAddr) -> bool {
    tokio::task::spawn_blocking(move || own_socket(from, at).is_ok()).await.unwrap_or(false)
}

/// Returns the client's socket if it belongs to this process's user.
pub fn own_socket(
    client_address: SocketAddr,
    server_address: SocketAddr,
) -> Result<Socket, UntrustedOrigin> {
    if !client_address.ip().is_loopback() {
        return Err(UntrustedOrigin::OtherMachine(client_address));
    }
    let own_uid = fs::metadata("/proc/self")?.uid();
    let socket = socket_of(client_address, server_address)?.ok_or(UntrustedOrigin::ProcessEnded)?;
    if socket.uid != own_uid {
        return Err(UntrustedOrigin::OtherUser(socket.uid));
    }
    Ok(socket)
}

/// Returns the peer's socket, or `None` if it is closed.
///
/// # Errors
/// Fails if `/proc` cannot be read.
pub fn socket_of(remote: SocketAddr, local: SocketAddr) -> io::Result<Option<Socket>> {
    if let Some(socket) = look_up(remote, local) {
        return Ok(Some(socket));
    }
    let remote = table_suffix(remote);
    let local = table_suffix(local);
    // The kernel writes a table in pieces, and may skip a line when other sockets close in between.
    for table in ["/proc/self/net/tcp", "/proc/self/net/tcp6"].repeat(3) {
        let text = match fs::read_to_string(table) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text?,
        };
        if let Some(socket) = find(&text, &remote, &local) {
            return Ok(Some(socket));
        }
    }
    Ok(None)
}

/// Asks the kernel for one socket, as described in sock_diag(7). That takes microseconds, whereas
/// its tables take milliseconds. Sandboxes may not offer it.
fn look_up(remote: SocketAddr, local: SocketAddr) -> Option<Socket> {
    use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

    const REQUEST_BYTES: u32 = 72;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const IPPROTO_TCP: u8 = 6;
    let octets = |address: SocketAddr| match address.ip().to_canonical() {
        IpAddr::V4(ip) => [&ip.octets()[..], &[0; 12][..]].concat(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    };
    let is_ipv4 = remote.ip().to_canonical().is_ipv4();
    let family = if is_ipv4 { AddressFamily::INET } else { AddressFamily::INET6 };
    let ports = [remote.port().to_be_bytes(), local.port().to_be_bytes()].concat();
    let mut request = REQUEST_BYTES.to_ne_bytes().to_vec();
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    request.extend([0_u8; 8]);
    request.extend([u8::try_from(family.as_raw()).ok()?, IPPROTO_TCP, 0, 0]);
    // Any state, these addresses, any interface, any cookie.
    request.extend([0xff_u8; 4]);
    request
        .extend([ports.clone(), octets(remote), octets(local), vec![0; 4], vec![0xff; 8]].concat());

    let domain = AddressFamily::NETLINK;
    let protocol = Some(netlink::SOCK_DIAG);
    let kernel =
        rustix::net::socket_with(domain, SocketType::DGRAM, SocketFlags::CLOEXEC, protocol).ok()?;
    rustix::net::send(&kernel, &request, SendFlags::empty()).ok()?;
    let mut reply = [0_u8; 512];
    rustix::net::recv(&kernel, &mut reply[..], RecvFlags::DONTWAIT).ok()?;
    let number = |at: usize| reply[at..].first_chunk::<4>().map(|bytes| u32::from_ne_bytes(*bytes));
    let uid = number(80)?;
    let inode = number(84)?;
    // Without such a connection, the kernel describes a listener on the same port.
    let is_match = reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && reply[20..24] == ports[..];
    (is_match && inode != 0).then(|| Socket { uid, inode: inode.into() })
}

/// Formats an address as a suffix of its entry in the kernel's tables. A suffix also matches an
/// IPv4 address in the IPv6 table.
fn table_suffix(address: SocketAddr) -> String {
    let words = |bytes: &[u8]| {
        let words = bytes
            .chunks(4)
            .map(|word| word.iter().rev().map(|byte| format!("{byte:02X}")).collect::<String>());
        words.collect::<String>()
    };
    let ip = match address.ip().to_canonical() {
        IpAddr::V4(ip) => words(&ip.octets()),
        IpAddr::V6(ip) => words(&ip.octets()),
    };
    format!("{ip}:{:04X}", address.port())
}

fn find(table: &str, remote: &str, local: &str) -> Option<Socket> {
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_match = fields.get(1)?.ends_with(remote) && fields.get(2)?.ends_with(local);
        let uid = fields.get(7)?.parse().ok()?;
        let inode = fields.get(9)?.parse().ok()?;
        // A socket that was closed has no inode, and is listed as root's.
        (is_match && inode != 0).then_some(Socket { uid, inode })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_socket_is_nobodys() {
        let table = |inode| format!("head\n0: A:1 B:2 05 0:0 0:0 0 0 0 {inode}");
        assert_eq!(find(&table(7), "A:1", "B:2"), Some(Socket { uid: 0, inode: 7 }));
        assert_eq!(find(&table(0), "A:1", "B:2"), None);
    }
}
