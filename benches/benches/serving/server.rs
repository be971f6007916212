//! The smallest HTTP/1.1 server and client, so that a measurement shows what lies between them.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

const FIXED_RESPONSE: &[u8] =
    b"HTTP/1.1 200 OK\r\ncontent-length: 21\r\n\r\n{\"predictions\":[1,1]}";

/// Reads a message with a `Content-Length`, and returns its first line and its body.
fn read_message(stream: &mut BufReader<TcpStream>) -> io::Result<(String, Vec<u8>)> {
    let mut first = String::new();
    let mut length = 0;
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if line == "\r\n" {
            let mut body = vec![0; length];
            stream.read_exact(&mut body)?;
            return Ok((first, body));
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
        if first.is_empty() {
            first = line;
        }
    }
}

/// Accepts every request, and works on one at a time for `work`, whether or not its client has
/// left.
pub(crate) fn serve(port: u16, work: Duration) {
    static WORK_LOCK: Mutex<()> = Mutex::new(());
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("the port is free");
    for stream in listener.incoming().flatten() {
        std::thread::spawn(move || -> io::Result<()> {
            stream.set_nodelay(true)?;
            let mut stream = BufReader::new(stream);
            loop {
                let (first_line, _) = read_message(&mut stream)?;
                if first_line.starts_with("POST") && !work.is_zero() {
                    let _turn = WORK_LOCK.lock();
                    crate::pause(work);
                }
                stream.get_mut().write_all(FIXED_RESPONSE)?;
            }
        });
    }
}

/// A request, and where it goes.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) address: String,
    request: String,
}

impl Target {
    pub(crate) fn new(address: &str, path: &str, token: &str, body: &str) -> Self {
        let request = format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\nauthorization: Bearer {token}\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        Self { address: address.to_owned(), request }
    }

    /// Opens a connection whose requests are given up after `patience`.
    pub(crate) fn connect(&self, patience: Duration) -> io::Result<Connection<'_>> {
        let stream = TcpStream::connect(&self.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(patience))?;
        Ok(Connection { target: self, stream: BufReader::new(stream) })
    }

    /// Sends the request on a new connection, and returns whether it succeeded in time.
    pub(crate) fn succeeds(&self, patience: Duration) -> bool {
        self.connect(patience).is_ok_and(|mut connection| connection.succeeds())
    }
}

pub(crate) struct Connection<'t> {
    target: &'t Target,
    stream: BufReader<TcpStream>,
}

impl Connection<'_> {
    /// Sends the request, and returns the body of a successful response.
    pub(crate) fn call(&mut self) -> Option<Vec<u8>> {
        self.stream.get_mut().write_all(self.target.request.as_bytes()).ok()?;
        let (status, body) = read_message(&mut self.stream).ok()?;
        status.contains(" 200 ").then_some(body)
    }

    pub(crate) fn succeeds(&mut self) -> bool {
        self.call().is_some()
    }
}
