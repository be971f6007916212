//! Ports for the listeners of a test's daemons.

use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};

use parking_lot::Mutex;

/// Below the ports that the kernel gives to outgoing connections, and below those that Muster keeps free for
/// programs: none of them can take a port between its choice and the daemon's start, or while a killed daemon
/// is away.
const PORTS: std::ops::Range<u16> = 10_000..20_000;

/// The claims of this process, and the port after the last one that it took.
static TAKEN: Mutex<(Vec<UnixListener>, Option<u16>)> = Mutex::new((Vec::new(), None));

/// A port on which nobody listens, and which no other test gets as long as this process lives.
///
/// # Panics
/// When none is left.
#[must_use]
pub fn free_port() -> u16 {
    let mut taken = TAKEN.lock();
    // Processes begin apart, so that they seldom look at each other's ports.
    let width = u32::from(PORTS.end - PORTS.start);
    let begin =
        u16::try_from(std::process::id() % width).expect("the range is of ports") + PORTS.start;
    let begin = taken.1.unwrap_or(begin);
    let (port, claim) = (begin..PORTS.end)
        .chain(PORTS.start..begin)
        .find_map(|port| Some((port, claim(port)?)))
        .expect("a port is free");
    taken.0.push(claim);
    taken.1 = Some(port + 1);
    port
}

/// Claims a port by a name that only one process of this network namespace can have, until it ends.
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
        assert!(PORTS.contains(&first));
        assert!(claim(first).is_none(), "it is this process's now");
        let second = free_port();
        assert_ne!(first, second);
        let _listener = TcpListener::bind(("127.0.0.1", second)).expect("it is free");
        taken_back(second);
        assert!(claim(second).is_none(), "somebody listens");
    }

    /// Gives up the claim of a port, as the end of the process would.
    fn taken_back(port: u16) {
        let name = format!("muster-test-port-{port}");
        let is_other = |claim: &UnixListener| {
            let address = claim.local_addr().expect("it is bound");
            address.as_abstract_name() != Some(name.as_bytes())
        };
        TAKEN.lock().0.retain(is_other);
    }
}
