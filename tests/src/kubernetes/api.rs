//! Requests to the API server as the administrator, in plain HTTP through `kubectl proxy`. They
//! cost far less than a run of kubectl, so tests can poll with them.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::Kubernetes;

/// The port of `kubectl proxy`, on the loopback interface of the cluster's network.
pub(super) const PROXY_PORT: u16 = 8001;
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A long wait polls less often, because a busy machine's pods need the processors.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Long enough for torch to start twice on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(480);

/// An answer of the API server.
#[derive(Debug)]
pub struct Response {
    /// The HTTP status code, or 0 if the server was not reached.
    pub code: u16,
    /// The body, or the reason why the server was not reached.
    pub body: String,
}

impl Response {
    /// Fails the test unless the request succeeded, and returns the object in the body.
    #[track_caller]
    pub fn ok(self) -> Value {
        assert!((200..300).contains(&self.code), "the request failed: {self:?}");
        self.json()
    }

    /// Returns the object in the body, or null if there is none.
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

impl Kubernetes {
    /// Reads an object, a list or a log.
    pub fn get(&self, path: &str) -> Response {
        self.request("GET", path, "application/json", "")
    }

    /// Whether `path` can be read.
    pub fn exists(&self, path: &str) -> bool {
        self.get(path).code == 200
    }

    /// Returns the items of a list.
    #[track_caller]
    pub fn list(&self, path: &str) -> Vec<Value> {
        self.get(path).ok()["items"].as_array().cloned().unwrap_or_default()
    }

    /// Creates an object in a collection.
    pub fn post(&self, path: &str, object: &Value) -> Response {
        self.request("POST", path, "application/json", &object.to_string())
    }

    /// Applies a JSON merge patch.
    pub fn patch(&self, path: &str, patch: &Value) -> Response {
        self.request("PATCH", path, "application/merge-patch+json", &patch.to_string())
    }

    /// Deletes an object or a collection. Options go in the query.
    pub fn delete(&self, path: &str) -> Response {
        self.request("DELETE", path, "application/json", "")
    }

    /// Deletes an object with these `DeleteOptions`.
    pub fn delete_with(&self, path: &str, options: &Value) -> Response {
        self.request("DELETE", path, "application/json", &options.to_string())
    }

    /// Polls `path` until its response satisfies `holds`, and returns that response.
    ///
    /// # Panics
    /// Panics with the last response after four minutes.
    #[track_caller]
    pub fn wait_for(&self, path: &str, holds: impl Fn(&Response) -> bool) -> Response {
        let started = Instant::now();
        loop {
            let response = self.get(path);
            if holds(&response) {
                return response;
            }
            let waited = started.elapsed();
            assert!(waited < WAIT_TIMEOUT, "timed out waiting for {path}: {}", response.body);
            std::thread::park_timeout((waited / 5).clamp(POLL_INTERVAL, MAX_POLL_INTERVAL));
        }
    }

    fn request(&self, method: &str, path: &str, content_type: &str, body: &str) -> Response {
        // An answer to HTTP/1.0 is not chunked, and ends with the connection.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: localhost\r\nContent-Type: {content_type}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let exchange = || -> io::Result<Vec<u8>> {
            let mut stream = TcpStream::connect(("127.0.0.1", PROXY_PORT))?;
            stream.write_all(request.as_bytes())?;
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer)?;
            Ok(answer)
        };
        let answer = match self.in_network(exchange) {
            Ok(answer) => String::from_utf8_lossy(&answer).into_owned(),
            Err(error) => return Response { code: 0, body: error.to_string() },
        };
        let (head, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        Response { code: code.unwrap_or(0), body: body.to_owned() }
    }
}
