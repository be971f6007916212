//! Checks whether a loopback connection comes from a program started by the coordinator's own user.
//!
//! Such programs may use plaintext without a token, which clients that do not support tokens need.
//! The kernel reports who owns the other end of the connection. Requests from browsers, proxies,
//! replicas and containers are not trusted.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use http::{HeaderMap, header};
use muster_disk::ProcessStat;
pub use muster_trust::{UntrustedOrigin, is_own_connection, own_socket};

/// Headers that only browsers and proxies send.
const BROWSER_AND_PROXY_HEADERS: [&str; 9] = [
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
/// Limit on the number of parent processes that are inspected.
const MAX_ANCESTORS: usize = 64;

/// Checks that the headers of a request are not those of a browser or a proxy.
///
/// # Errors
/// When they are, or when the request is for another host.
pub fn check_headers(headers: &HeaderMap) -> Result<(), UntrustedOrigin> {
    if let Some(name) =
        BROWSER_AND_PROXY_HEADERS.into_iter().find(|name| headers.contains_key(*name))
    {
        return Err(UntrustedOrigin::ProxyHeader(name));
    }
    let agent = headers.get(header::USER_AGENT).map(|agent| agent.as_bytes());
    if agent.is_some_and(|agent| agent.starts_with(b"Mozilla/")) {
        return Err(UntrustedOrigin::Browser);
    }
    check_host(headers).map(drop)
}

/// Returns the `Host` header if it names loopback. Other names are rejected, because a foreign web
/// page can make its own name resolve to loopback (DNS rebinding).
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

/// Checks that the client of a local connection runs as this process's user, outside replicas and
/// containers. Reads `/proc`, which takes a few milliseconds.
///
/// # Errors
/// The reason why the client is not trusted.
pub fn check_program(
    client_address: SocketAddr,
    server_address: SocketAddr,
) -> Result<(), UntrustedOrigin> {
    let holder = socket_holder(own_socket(client_address, server_address)?.inode)?;
    if is_confined(holder.ok_or(UntrustedOrigin::ProcessHidden)?) {
        Err(UntrustedOrigin::ProcessConfined)
    } else {
        Ok(())
    }
}

/// Returns the id of a process that has the socket open.
///
/// Listing the files of every process takes tens of milliseconds, so the likeliest come first: the
/// previous client, and then the newest processes.
fn socket_holder(inode: u64) -> io::Result<Option<u32>> {
    static PREVIOUS: AtomicU32 = AtomicU32::new(0);
    let socket = format!("socket:[{inode}]");
    let is_socket = |file: fs::DirEntry| {
        fs::read_link(file.path()).is_ok_and(|target| target == Path::new(&socket))
    };
    // Processes of other users cannot be inspected, and some processes have exited.
    let is_holder = |pid: &u32| {
        fs::read_dir(format!("/proc/{pid}/fd")).is_ok_and(|files| files.flatten().any(is_socket))
    };
    if let Some(previous) = Some(PREVIOUS.load(Ordering::Relaxed)).filter(is_holder) {
        return Ok(Some(previous));
    }
    let entries = fs::read_dir("/proc")?.flatten();
    let mut pids: Vec<u32> =
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable_by_key(|pid| std::cmp::Reverse(*pid));
    let holder = pids.into_iter().find(is_holder);
    PREVIOUS.store(holder.unwrap_or(0), Ordering::Relaxed);
    Ok(holder)
}

/// Returns whether a process runs in another PID namespace, or descends from a shim or a
/// fork server.
fn is_confined(pid: u32) -> bool {
    let pid_namespace = |pid: &str| fs::read_link(format!("/proc/{pid}/ns/pid"));
    let is_same_namespace = match (pid_namespace(&pid.to_string()), pid_namespace("self")) {
        (Ok(other), Ok(own)) => other == own,
        _ => false,
    };
    if !is_same_namespace {
        return true;
    }
    let mut pid = pid;
    for _ in 0..MAX_ANCESTORS {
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
    ProcessStat::read(pid)?.parent.try_into().ok()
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
            let client_address = client.local_addr().unwrap();
            let server_address = client.peer_addr().unwrap();
            check_program(client_address, server_address).unwrap();
            drop(client);
        }
        let unused = "127.0.0.1:1".parse().unwrap();
        assert!(matches!(check_program(unused, unused), Err(UntrustedOrigin::ProcessEnded)));
        let remote = "10.0.0.1:5000".parse().unwrap();
        assert!(matches!(check_program(remote, unused), Err(UntrustedOrigin::OtherMachine(_))));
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
        for name in BROWSER_AND_PROXY_HEADERS {
            let headers = headers(&[("host", "localhost"), (name, "x")]);
            assert!(check_headers(&headers).unwrap_err().to_string().contains(name));
        }
    }
}
