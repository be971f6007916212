//! Network probes. Each runs on its own thread, so that an unresponsive server does not block the
//! shim.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use muster_model::{ExitStatus, host_of};
use rustix::net::sockopt::{Timeout, set_socket_timeout};

use crate::failure::Failure;
use crate::machine::socket;
use crate::network::NetworkError;
use crate::record::ENDPOINT_SOCKET;

/// The error message of a probe that timed out.
pub const PROBE_TIMEOUT_MESSAGE: &str = "no answer in time";

/// The kubelet's user agent, which programs recognize and omit from their logs.
pub const PROBE_USER_AGENT: &str = "kube-probe/1.36";

/// How much of a probe's response is read, so that the server does not see a broken connection.
const MAX_PROBE_RESPONSE_BYTES: u64 = 10 << 10;

/// The size limit of a metrics response.
const MAX_SCRAPE_BYTES: u64 = 8 << 20;

/// Why a probe has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{}", PROBE_TIMEOUT_MESSAGE)]
    Timeout,
    #[error("{0} has no address")]
    NoAddress(String),
    #[error("{}:{port}: {source}", host_of(host))]
    Connect { host: String, port: u16, source: io::Error },
    #[error("HTTP status {0}")]
    HttpStatus(u16),
    #[error("the response is not HTTP")]
    NotHttp,
    #[error("{status}{}", last_line.as_ref().map(|line| format!(": {line}")).unwrap_or_default())]
    Command { status: ExitStatus, last_line: Option<String> },
    #[error(transparent)]
    Start(#[from] Failure),
    #[error(transparent)]
    Network(NetworkError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What a probe connects to.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
    /// The folder with the Unix socket that stands for the port, if one does.
    pub(super) socket_dir: Option<PathBuf>,
}

impl Target {
    fn tcp(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), port, socket_dir: None }
    }
}

/// Runs `attempt` on a new thread.
pub(super) fn spawn_thread(attempt: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name("probe".into()).spawn(attempt).map(drop)
}

/// Returns the last non-empty line of a command's output.
pub fn last_line(text: &str) -> Option<&str> {
    text.lines().rev().map(str::trim).find(|line| !line.is_empty())
}

/// Whether a port accepts connections.
pub(super) fn tcp(target: &Target, until: Instant) -> Result<(), Error> {
    connect(target, until).map(drop)
}

/// Whether a GET is answered with success or a redirection.
pub(super) fn http(
    target: &Target,
    path: &str,
    headers: &[(String, String)],
    until: Instant,
) -> Result<(), Error> {
    let request = Request { version: "1.1", path, headers, max_bytes: MAX_PROBE_RESPONSE_BYTES };
    match status(&get(target, &request, until)?)? {
        200..400 => Ok(()),
        code => Err(Error::HttpStatus(code)),
    }
}

/// Fetches the body of a metrics endpoint.
pub(super) fn scrape(host: &str, port: u16, path: &str, until: Instant) -> Result<String, Error> {
    // HTTP/1.0 responses are never chunked.
    let request = Request { version: "1.0", path, headers: &[], max_bytes: MAX_SCRAPE_BYTES };
    let response = get(&Target::tcp(host, port), &request, until)?;
    match status(&response)? {
        200 => {
            let response = String::from_utf8_lossy(&response);
            Ok(response.split_once("\r\n\r\n").map_or_else(String::new, |(_, body)| body.into()))
        }
        code => Err(Error::HttpStatus(code)),
    }
}

struct Request<'a> {
    version: &'a str,
    path: &'a str,
    headers: &'a [(String, String)],
    /// The size limit of the response.
    max_bytes: u64,
}

fn time_left(until: Instant) -> Result<Duration, Error> {
    let left = until.saturating_duration_since(Instant::now());
    if left.is_zero() { Err(Error::Timeout) } else { Ok(left) }
}

fn connect(target: &Target, until: Instant) -> Result<File, Error> {
    let host = target.host.as_str();
    let port = target.port;
    let connect_error = |source| Error::Connect { host: host.to_owned(), port, source };
    if let Some(directory) = &target.socket_dir {
        let stream = socket::connect(directory, ENDPOINT_SOCKET).map_err(connect_error)?;
        return Ok(OwnedFd::from(stream).into());
    }
    let mut last = Error::NoAddress(host.to_owned());
    for address in (host, port).to_socket_addrs().map_err(connect_error)? {
        match TcpStream::connect_timeout(&address, time_left(until)?) {
            Ok(stream) => return Ok(OwnedFd::from(stream).into()),
            Err(error) => last = connect_error(error),
        }
    }
    Err(last)
}

/// Sends a GET request and returns the response, including its headers.
fn get(target: &Target, request: &Request<'_>, until: Instant) -> Result<Vec<u8>, Error> {
    let Target { host, port, .. } = target;
    let Request { version, path, headers, max_bytes } = *request;
    let mut stream = connect(target, until)?;
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock => Error::Timeout,
        _ => Error::Io(error),
    };
    let has = |name: &str| headers.iter().any(|(header, _)| header.eq_ignore_ascii_case(name));

    let mut request = format!("GET {path} HTTP/{version}\r\nConnection: close\r\n");
    for (name, value) in [
        ("Host", format!("{}:{port}", host_of(host))),
        ("User-Agent", PROBE_USER_AGENT.into()),
        ("Accept", "*/*".into()),
    ] {
        if !has(name) {
            request.push_str(&format!("{name}: {value}\r\n"));
        }
    }

    for (name, value) in headers {
        request.push_str(&format!("{name}: {value}\r\n"));
    }

    request.push_str("\r\n");
    set_socket_timeout(&stream, Timeout::Send, Some(time_left(until)?)).map_err(io::Error::from)?;
    stream.write_all(request.as_bytes()).map_err(failed)?;
    let mut response = Vec::new();

    let mut chunk = [0; 1024];
    while (response.len() as u64) < max_bytes {
        let read = time_left(until).and_then(|left| {
            set_socket_timeout(&stream, Timeout::Recv, Some(left)).map_err(io::Error::from)?;
            stream.read(&mut chunk).map_err(failed)
        });
        match read {
            Ok(0) => break,
            Ok(length) => response.extend_from_slice(&chunk[..length]),
            // The status line is enough.
            Err(_) if response.contains(&b'\n') => break,
            Err(error) => return Err(error),
        }
    }

    Ok(response)
}

/// Parses the status code of a response.
fn status(response: &[u8]) -> Result<u16, Error> {
    let line =
        String::from_utf8_lossy(response.split(|byte| *byte == b'\n').next().unwrap_or_default());
    let mut words = line.split_ascii_whitespace();
    let code = words
        .next()
        .filter(|word| word.starts_with("HTTP/"))
        .and_then(|_| words.next()?.parse().ok());
    code.ok_or(Error::NotHttp)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use muster_tests::until;

    use super::*;

    fn soon() -> Instant {
        Instant::now() + Duration::from_secs(20)
    }

    /// Probes a server that sends `response`. Returns the result and the request that the server
    /// received.
    fn probe_server(response: &'static str) -> (Result<(), Error>, String) {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        let serving = thread::spawn(move || {
            let (mut stream, _) = server.accept().unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                stream.read_exact(&mut byte).unwrap();
                request.push(byte[0]);
            }
            stream.write_all(response.as_bytes()).unwrap();
            String::from_utf8(request).unwrap()
        });
        let headers = vec![("Host".to_owned(), "me".to_owned())];
        (
            http(&Target::tcp("127.0.0.1", port), "/healthz", &headers, soon()),
            serving.join().unwrap(),
        )
    }

    #[test]
    fn an_answer_counts_by_its_code() {
        let (result, request) = probe_server("HTTP/1.1 204 No Content\r\n\r\n");
        result.unwrap();
        assert!(request.starts_with("GET /healthz HTTP/1.1\r\n"), "{request}");
        assert_eq!(request.matches("Host:").count(), 1, "{request}");
        assert!(request.contains("Host: me\r\n"), "{request}");
        assert!(matches!(probe_server("HTTP/1.0 503 no\r\n\r\n").0, Err(Error::HttpStatus(503))));
        assert!(matches!(probe_server("SSH-2.0\r\n").0, Err(Error::NotHttp)));
    }

    #[test]
    fn a_port_counts_when_it_accepts() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        tcp(&Target::tcp("127.0.0.1", port), soon()).unwrap();
        drop(server);
        // A process that another test is just starting may still have a copy of the socket.
        until("it is refused", || {
            tcp(&Target::tcp("127.0.0.1", port), soon()).err().filter(|error| {
 matches!(error, Error::Connect { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
})
        });
    }

    #[test]
    fn a_server_that_says_nothing_fails_in_time() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = server.local_addr().unwrap().port();
        let until = Instant::now() + Duration::from_millis(30);
        assert!(matches!(
            http(&Target::tcp("127.0.0.1", port), "/", &[], until),
            Err(Error::Timeout)
        ));
    }
}
