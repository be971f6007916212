//! Identifies the peer of a local TCP connection from the kernel's socket tables.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// A socket of this machine.
#[derive(Debug, PartialEq, Eq)]
pub struct Socket {
    /// The user who created the socket.
    pub uid: u32,
    /// The socket's inode number.
    pub inode: u64,
}

/// Returns the peer's socket, or `None` if it is closed.
///
/// # Errors
/// Fails if `/proc` cannot be read.
pub fn socket_of(remote: SocketAddr, local: SocketAddr) -> io::Result<Option<Socket>> {
    let (remote, local) = (table_suffix(remote), table_suffix(local));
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
        let (uid, inode) = (fields.get(7)?.parse().ok()?, fields.get(9)?.parse().ok()?);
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
