//! The port at which a browser on this machine delivers the result of a sign-in (RFC 8252).

use std::io;
use std::net::Ipv4Addr;

use muster_trust::Fingerprint;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The limit for the head of a request. Browsers send the cookies of all local ports.
const MAX_HEAD_BYTES: u64 = 256 << 10;
const MAX_CONNECTIONS: usize = 64;

/// The confirmation code, or why there is none.
type SignInResult = Result<String, String>;

pub(super) struct Loopback {
    listener: TcpListener,
    port: u16,
    /// Other pages in the browser do not know it, so they cannot end the sign-in.
    path: String,
}

/// A browser that waits for an answer.
pub(super) struct Visitor(TcpStream);

impl Loopback {
    pub(super) async fn bind(challenge: Fingerprint) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        Ok(Self { port: listener.local_addr()?.port(), listener, path: format!("/{challenge}") })
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Waits for the result. Browsers also open connections that stay silent, and ask for icons.
    pub(super) async fn receive(self) -> io::Result<(SignInResult, Visitor)> {
        let mut requests = JoinSet::new();
        loop {
            tokio::select! {
                accepted = self.listener.accept(), if requests.len() < MAX_CONNECTIONS => {
                    requests.spawn(read_target(accepted?.0));
                }
                Some(request) = requests.join_next() => {
                    if let Ok(Some((target, stream))) = request
                        && let Some(result) = self.result_in(&target)
                    {
                        return Ok((result, Visitor(stream)));
                    }
                }
            }
        }
    }

    fn result_in(&self, target: &str) -> Option<SignInResult> {
        let query = target.strip_prefix(&self.path)?.strip_prefix('?')?;
        let (name, value) = form_urlencoded::parse(query.as_bytes()).next()?;
        let value = value.replace(char::is_control, " ");
        match &*name {
            "code" => Some(Ok(value)),
            "error" => Some(Err(value)),
            _ => None,
        }
    }
}

/// Reads the head of a GET request, and returns its path and query.
async fn read_target(mut stream: TcpStream) -> Option<(String, TcpStream)> {
    let mut lines = BufReader::new((&mut stream).take(MAX_HEAD_BYTES)).split(b'\n');
    let first = String::from_utf8(lines.next_segment().await.ok()??).ok()?;
    while !lines.next_segment().await.ok()??.trim_ascii().is_empty() {}

    let target = first.strip_prefix("GET ")?.split(' ').next()?.to_owned();
    Some((target, stream))
}

impl Visitor {
    /// Shows plain text. The login does not depend on it, so errors are ignored.
    pub(super) async fn answer(mut self, text: &str) {
        let response = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n\
             X-Content-Type-Options: nosniff\r\nCache-Control: no-store\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n{text}",
            text.len()
        );
        let _ = self.0.write_all(response.as_bytes()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_request_with_the_challenge_ends_the_wait() {
        let challenge = Fingerprint::of(b"secret");
        let loopback = Loopback::bind(challenge).await.unwrap();
        let mut connections = Vec::new();
        for request in [
            String::new(),
            "GET /favicon.ico HTTP/1.1\r\n\r\n".to_owned(),
            "GET /?code=forged HTTP/1.1\r\n\r\n".to_owned(),
            format!("GET /{challenge}?error=not+verified%1B HTTP/1.1\r\nHost: a\r\n\r\n"),
        ] {
            let address = (Ipv4Addr::LOCALHOST, loopback.port());
            let mut connection = TcpStream::connect(address).await.unwrap();
            connection.write_all(request.as_bytes()).await.unwrap();
            connections.push(connection);
        }

        let (result, _) = loopback.receive().await.unwrap();
        assert_eq!(result, Err("not verified ".into()));
    }
}
