//! Ports for the listeners of a test's daemons.

use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};

use parking_lot::Mutex;

/// The ports to allocate from. They lie below the kernel's ephemeral ports and the ports that
/// Muster reserves for programs, so neither can take one before its daemon starts or while it
/// restarts.
const PORT_RANGE: std::ops::Range<u16> = 10_000..20_000;

/// The claims that this process holds, and the next port to try.
static CLAIMS: Mutex<(Vec<UnixListener>, Option<u16>)> = Mutex::new((Vec::new(), None));

/// Returns an unused port, which no other test gets while this process lives.
///
/// # Panics
/// Panics if no port is left.
pub fn free_port() -> u16 {
    let mut claims = CLAIMS.lock();
    // Each process starts at a different offset, so that they rarely probe the same ports.
    let width = u32::from(PORT_RANGE.end - PORT_RANGE.start);
    let start = u16::try_from(std::process::id() % width).expect("the range is of ports")
        + PORT_RANGE.start;
    let start = claims.1.unwrap_or(start);
    let (port, claim) = (start..PORT_RANGE.end)
        .chain(PORT_RANGE.start..start)
        .find_map(|port| Some((port, claim(port)?)))
        .expect("a port is free");
    claims.0.push(claim);
    claims.1 = Some(port + 1);
    port
}

/// Claims a port by binding an abstract socket name, which is exclusive within the network
/// namespace until the process exits.
fn claim(port: u16) -> Option<UnixListener> {
    let name = SocketAddr::from_abstract_name(format!("muster-test-port-{port}")).ok()?;
    let claim = UnixListener::bind_addr(&name).ok()?;
    TcpListener::bind(("127.0.0.1", port)).ok().map(|_| claim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_given_once_and_not_while_somebody_listens() {
        let first = free_port();
        assert!(PORT_RANGE.contains(&first));
        assert!(claim(first).is_none(), "it is this process's now");
        let second = free_port();
        assert_ne!(first, second);
        let _listener = TcpListener::bind(("127.0.0.1", second)).expect("it is free");
        release(second);
        assert!(claim(second).is_none(), "somebody listens");
    }

    /// Releases the claim on a port, as exiting the process would.
    fn release(port: u16) {
        let name = format!("muster-test-port-{port}");
        let is_other = |claim: &UnixListener| {
            let address = claim.local_addr().expect("it is bound");
            address.as_abstract_name() != Some(name.as_bytes())
        };
        CLAIMS.lock().0.retain(is_other);
    }
}
