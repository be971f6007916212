//! A proxy between the operator and the API server that refuses, holds and cuts requests.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde_json::json;

use super::Kubernetes;
use super::api::{PROXY_PORT, Response};
use super::operator::OPERATOR_NAMESPACE;

/// A request of the operator.
#[derive(Debug, Clone)]
pub struct Request {
    /// The HTTP method.
    pub method: String,
    /// The path, without the query.
    pub path: String,
    /// Whether it starts a watch.
    pub is_watch: bool,
}

/// What happens to a request in place of an ordinary answer.
#[derive(Debug, Clone, Copy)]
pub enum Fault {
    /// The request has no effect, and gets this status code.
    Refuse(u16),
    /// The request takes effect, but is answered with 500.
    LoseAnswer,
    /// The request has no effect, and is never answered.
    Hold,
    /// A watch is told that its resource version has expired (410).
    Expire,
}

type Rule = Box<dyn FnMut(&Request) -> Option<Fault> + Send>;

struct Shared {
    rule: Mutex<Rule>,
    watches: Mutex<Vec<TcpStream>>,
    refusals: Mutex<Vec<(Request, Response)>>,
    is_closed: AtomicBool,
}

/// The proxy. Its requests have the permissions of the operator's service account.
pub struct FaultProxy {
    pub(super) address: SocketAddr,
    listener: TcpListener,
    shared: Arc<Shared>,
}

impl FaultProxy {
    /// Starts a proxy that passes all requests on.
    pub fn start(cluster: &Kubernetes) -> Self {
        cluster.in_network(|| {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
            let shared = Arc::new(Shared {
                rule: Mutex::new(Box::new(|_| None)),
                watches: Mutex::default(),
                refusals: Mutex::default(),
                is_closed: AtomicBool::new(false),
            });
            let accepting = listener.try_clone().expect("a descriptor");
            let state = shared.clone();
            std::thread::spawn(move || accept(&accepting, &state));
            Self { address: listener.local_addr().expect("it is bound"), listener, shared }
        })
    }

    /// Lets `rule` choose the fault for each request from now on.
    pub fn inject(&self, rule: impl FnMut(&Request) -> Option<Fault> + Send + 'static) {
        *self.shared.rule.lock() = Box::new(rule);
    }

    /// Passes all requests on again.
    pub fn heal(&self) {
        self.inject(|_| None);
    }

    /// Takes the requests that the API server itself has refused so far, with its answers.
    pub fn take_refusals(&self) -> Vec<(Request, Response)> {
        std::mem::take(&mut self.shared.refusals.lock())
    }

    /// Closes the connections of all watches.
    pub fn cut_watches(&self) {
        for watch in self.shared.watches.lock().drain(..) {
            let _ = watch.shutdown(Shutdown::Both);
        }
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.shared.is_closed.store(true, Ordering::Relaxed);
        // This wakes the thread that accepts connections.
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
        self.cut_watches();
    }
}

fn accept(listener: &TcpListener, shared: &Arc<Shared>) {
    while !shared.is_closed.load(Ordering::Relaxed) {
        if let Ok((client, _)) = listener.accept() {
            let shared = Arc::clone(shared);
            // Errors mean that one side has hung up, which the other learns by itself.
            std::thread::spawn(move || drop(serve(client, &shared)));
        }
    }
}

/// Serves one request, and closes the connection.
fn serve(mut client: TcpStream, shared: &Shared) -> io::Result<()> {
    let (request, bytes) = read_request(&client)?;
    let fault = (shared.rule.lock())(&request);
    let forward = || {
        let mut server = TcpStream::connect(("127.0.0.1", PROXY_PORT))?;
        server.write_all(&bytes).map(|()| server)
    };
    match fault {
        None => {
            if request.is_watch {
                shared.watches.lock().push(client.try_clone()?);
            }
            let copied = relay(forward()?, &mut client, request, shared);
            client.shutdown(Shutdown::Both).and(copied)
        }
        Some(Fault::Refuse(code)) => answer(&mut client, code, &status(code).to_string()),
        Some(Fault::LoseAnswer) => {
            io::copy(&mut forward()?, &mut io::sink())?;
            answer(&mut client, 500, &status(500).to_string())
        }
        Some(Fault::Hold) => io::copy(&mut client, &mut io::sink()).map(drop),
        Some(Fault::Expire) => {
            let event = json!({"type": "ERROR", "object": status(410)});
            answer(&mut client, 200, &format!("{event}\n"))
        }
    }
}

/// Passes the server's answer on to the client, and records it if it is a refusal.
fn relay(
    server: TcpStream,
    client: &mut TcpStream,
    request: Request,
    shared: &Shared,
) -> io::Result<()> {
    let mut server = BufReader::new(server);
    let mut answer = String::new();
    server.read_line(&mut answer)?;
    let code = answer.split(' ').nth(1).and_then(|code| code.parse().ok());
    if let Some(code @ 400..) = code {
        server.read_to_string(&mut answer)?;
        let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
        shared.refusals.lock().push((request, Response { code, body: body.to_owned() }));
    }

    client.write_all(answer.as_bytes())?;
    io::copy(&mut server, client).map(drop)
}

/// Reads a request, and returns it with the bytes to send to the server.
fn read_request(client: &TcpStream) -> io::Result<(Request, Vec<u8>)> {
    let mut reader = BufReader::new(client);
    let mut head = String::new();
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line)?;
        if line.trim().is_empty() {
            break;
        }
        if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().map_err(io::Error::other)?;
        }
        head.push_str(&line);
    }
    let mut words = head.split(' ');
    let (method, target) = words.next().zip(words.next()).ok_or(io::ErrorKind::UnexpectedEof)?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let is_watch = query.split('&').any(|parameter| parameter == "watch=true");
    let request = Request { method: method.to_owned(), path: path.to_owned(), is_watch };
    let user = format!("system:serviceaccount:{OPERATOR_NAMESPACE}:muster-operator");
    let mut bytes =
        format!("{head}Impersonate-User: {user}\r\nConnection: close\r\n\r\n").into_bytes();
    reader.take(length).read_to_end(&mut bytes)?;
    Ok((request, bytes))
}

fn status(code: u16) -> serde_json::Value {
    let reason = match code {
        410 => "Expired",
        429 => "TooManyRequests",
        _ => "InternalError",
    };
    json!({
        "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure",
        "code": code, "reason": reason, "message": "injected by the test",
    })
}

fn answer(client: &mut TcpStream, code: u16, body: &str) -> io::Result<()> {
    let retry_after = if code == 429 { "Retry-After: 1\r\n" } else { "" };
    let response = format!(
        "HTTP/1.1 {code} Injected\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
         {retry_after}Connection: close\r\n\r\n{body}",
        body.len()
    );
    client.write_all(response.as_bytes())
}
