//! Whether a connection on loopback is from a program that the coordinator's owner has started himself.
//!
//! Clients that know nothing of tokens may speak in the clear then. The kernel says whose the other end of a connection is. What
//! a browser sends on behalf of a page, what a proxy passes on, and what runs in a replica or a container is not the owner's.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use http::{HeaderMap, header};
use muster_trust::{Socket, socket_of};

/// Headers that only browsers and proxies send.
const OF_OTHERS: [&str; 9] = [
    "origin",
    "referer",
    "sec-fetch-site",
    "sec-fetch-mode",
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-real-ip",
    "via",
];
/// Processes have no more ancestors.
const DEEPEST: usize = 64;

/// Why a request without credentials is not trusted. Each message continues a sentence that begins with "this request".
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

/// Checks that the headers of a request are not those of a browser or a proxy.
///
/// # Errors
/// When they are, or when the request is for another host.
pub fn check_headers(headers: &HeaderMap) -> Result<(), UntrustedOrigin> {
    if let Some(name) = OF_OTHERS.into_iter().find(|name| headers.contains_key(*name)) {
        return Err(UntrustedOrigin::ProxyHeader(name));
    }
    let agent = headers.get(header::USER_AGENT).map(|agent| agent.as_bytes());
    if agent.is_some_and(|agent| agent.starts_with(b"Mozilla/")) {
        return Err(UntrustedOrigin::Browser);
    }
    check_host(headers).map(drop)
}

/// The `Host` of a request for this machine. Any other name may point to loopback for the sake of somebody else's page.
pub fn check_host(headers: &HeaderMap) -> Result<&str, UntrustedOrigin> {
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    let is_loopback = name.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    if is_loopback || name.eq_ignore_ascii_case("localhost") {
        return Ok(host);
    }
    Err(UntrustedOrigin::OtherHost(host.to_owned()))
}

/// Whether the other end of a connection between two addresses of this machine is a program of this process' user that runs
/// outside of replicas and containers. Reads files of the kernel: it takes a few milliseconds.
///
/// # Errors
/// The reason why it is not.
pub fn check_program(theirs: SocketAddr, ours: SocketAddr) -> Result<(), UntrustedOrigin> {
    let holders = holders(own_socket(theirs, ours)?.inode)?;
    if holders.is_empty() {
        return Err(UntrustedOrigin::ProcessHidden);
    }
    match holders.into_iter().any(is_confined) {
        true => Err(UntrustedOrigin::ProcessConfined),
        false => Ok(()),
    }
}

/// The other end of a connection, if it belongs to this process' user.
pub fn own_socket(theirs: SocketAddr, ours: SocketAddr) -> Result<Socket, UntrustedOrigin> {
    if !theirs.ip().is_loopback() {
        return Err(UntrustedOrigin::OtherMachine(theirs));
    }
    let me = fs::metadata("/proc/self")?.uid();
    let socket = socket_of(theirs, ours)?.ok_or(UntrustedOrigin::ProcessEnded)?;
    if socket.uid != me {
        return Err(UntrustedOrigin::OtherUser(socket.uid));
    }
    Ok(socket)
}

/// The processes that have a socket.
fn holders(inode: u64) -> io::Result<Vec<u32>> {
    let socket = format!("socket:[{inode}]");
    let mut holders = Vec::new();
    for entry in fs::read_dir("/proc")?.flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else {
            continue;
        };
        // Others' processes cannot be looked into, and some are gone.
        let Ok(files) = fs::read_dir(entry.path().join("fd")) else { continue };
        let is_it = |file: fs::DirEntry| {
            fs::read_link(file.path()).is_ok_and(|to| to == Path::new(&socket))
        };
        if files.flatten().any(is_it) {
            holders.push(pid);
        }
    }
    Ok(holders)
}

/// Whether a process runs in another set of processes, or below a shim or a fork server.
fn is_confined(pid: u32) -> bool {
    let space = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/pid"));
    let is_here =
        matches!((space(&pid.to_string()), space("self")), (Ok(its), Ok(ours)) if its == ours);
    if !is_here {
        return true;
    }
    let mut pid = pid;
    for _ in 0..DEEPEST {
        if pid <= 1 {
            return false;
        }
        let Ok(arguments) = fs::read(format!("/proc/{pid}/cmdline")) else { return true };
        if matches!(arguments.split(|byte| *byte == 0).nth(1), Some(b"shim" | b"muster-warm")) {
            return true;
        }
        let Some(parent) = parent(pid) else { return true };
        pid = parent;
    }
    true
}

fn parent(pid: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name of a program may have anything in it.
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_connection_of_this_process_is_the_owners() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let Ok(listener) = TcpListener::bind(address) else { continue };
            let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let (theirs, ours) = (client.local_addr().unwrap(), client.peer_addr().unwrap());
            check_program(theirs, ours).unwrap();
            drop(client);
        }
        let nobody = "127.0.0.1:1".parse().unwrap();
        assert!(matches!(check_program(nobody, nobody), Err(UntrustedOrigin::ProcessEnded)));
        let elsewhere = "10.0.0.1:5000".parse().unwrap();
        assert!(matches!(check_program(elsewhere, nobody), Err(UntrustedOrigin::OtherMachine(_))));
    }

    #[test]
    fn browsers_and_proxies_are_told_by_their_headers() {
        let headers = |pairs: &[(&'static str, &'static str)]| -> HeaderMap {
            let pairs = pairs.iter();
            pairs
                .map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)))
                .collect()
        };
        for host in ["localhost:7451", "127.0.0.1", "[::1]:7451", "LOCALHOST"] {
            assert!(check_headers(&headers(&[("host", host)])).is_ok(), "{host}");
        }
        for host in ["evil.example.org:7451", "localhost.example.org", "10.0.0.1", "[::2]:1", ""] {
            assert!(check_headers(&headers(&[("host", host)])).is_err(), "{host}");
        }
        for name in OF_OTHERS {
            let headers = headers(&[("host", "localhost"), (name, "x")]);
            assert!(check_headers(&headers).unwrap_err().to_string().contains(name));
        }
    }
}
