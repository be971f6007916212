//! A minimal HTTP/1.1 client for the API, so that the client itself costs little.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_tests::{KubeApiserver, Kubernetes};
use muster_trust::SERVER_NAME;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::cluster::Cluster;

/// A cluster's HTTP API, and the token of its owner.
#[derive(Clone)]
pub struct Api {
    connector: TlsConnector,
    name: ServerName<'static>,
    address: Arc<str>,
    token: Arc<str>,
}

/// A connection for sequential requests.
pub struct Connection {
    stream: BufReader<TlsStream<TcpStream>>,
    token: Arc<str>,
    /// What a watch has sent, but not yet completed to a line or not yet been asked for.
    events: Vec<u8>,
}

impl Api {
    /// Returns the API of a Muster cluster.
    pub fn of(cluster: &Cluster) -> Self {
        let authority = cluster.path().join("coordinator/https/ca.crt");
        Self::new(&authority, SERVER_NAME, cluster.http(), &cluster.secret())
    }

    /// Returns the API of a Kubernetes cluster. Only threads in its network can connect.
    pub fn of_kubernetes(cluster: &Kubernetes, token: &str) -> Self {
        Self::new(&cluster.certificates(), "kubernetes", Kubernetes::SERVER, token)
    }

    /// Returns the API of a kube-apiserver, once it is ready.
    pub async fn beside(server: &KubeApiserver) -> Self {
        let path = server.certificates();
        while !path.exists() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let api = Self::new(&path, "kubernetes", &server.address, &server.token);
        while !api.is_ready().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        api
    }

    fn new(authority: &Path, name: &'static str, address: &str, token: &str) -> Self {
        let mut trusted = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(authority).expect("a server has made it") {
            trusted.add(certificate.expect("it is PEM")).expect("it is a certificate");
        }
        Self {
            connector: TlsConnector::from(Arc::new(muster_trust::external_client(trusted))),
            name: ServerName::try_from(name).expect("a name"),
            address: address.into(),
            token: token.into(),
        }
    }

    async fn is_ready(&self) -> bool {
        let Ok(stream) = TcpStream::connect(&*self.address).await else { return false };
        let Ok(mut stream) = self.connector.connect(self.name.clone(), stream).await else {
            return false;
        };
        let request =
            format!("GET /readyz HTTP/1.0\r\nAuthorization: Bearer {}\r\n\r\n", self.token);
        let mut answer = [0; 12];
        stream.write_all(request.as_bytes()).await.is_ok()
            && stream.read_exact(&mut answer).await.is_ok()
            && answer.ends_with(b" 200")
    }

    /// Opens a connection.
    pub async fn connect(&self) -> Connection {
        let stream = TcpStream::connect(&*self.address).await.expect("it listens");
        stream.set_nodelay(true).expect("it is TCP");
        let stream = self.connector.connect(self.name.clone(), stream).await;
        let stream = BufReader::new(stream.expect("it speaks TLS"));
        Connection { stream, token: Arc::clone(&self.token), events: Vec::new() }
    }
}

impl Connection {
    /// Sends a request and reads the response headers. Returns the body's length, or `None` if it
    /// is chunked.
    async fn send(&mut self, method: &str, path: &str, body: &str) -> Option<usize> {
        let format = if method == "PATCH" { "merge-patch+json" } else { "json" };
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: muster\r\nAuthorization: Bearer {}\r\nContent-Type: \
             application/{format}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        self.stream.write_all(request.as_bytes()).await.expect("it listens");
        let first = self.line().await;
        assert!(first.starts_with("HTTP/1.1 20"), "{method} {path}: {first}");
        let mut length = Some(0);
        loop {
            let line = self.line().await.to_ascii_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = Some(value.trim().parse().expect("a number"));
            } else if line.starts_with("transfer-encoding: chunked") {
                length = None;
            }
            if line.trim().is_empty() {
                return length;
            }
        }
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        let read = self.stream.read_line(&mut line).await.expect("it answers in text");
        assert_ne!(read, 0, "it hung up");
        line
    }

    /// Sends a request and reads the whole response.
    pub async fn request(&mut self, method: &str, path: &str, body: &str) -> Vec<u8> {
        let length = self.send(method, path, body).await;
        let mut answer = Vec::new();
        loop {
            let next = match length {
                Some(length) => length,
                None => usize::from_str_radix(self.line().await.trim(), 16).expect("a length"),
            };
            let start = answer.len();
            answer.resize(start + next, 0);
            self.stream.read_exact(&mut answer[start..]).await.expect("it answers");
            if length.is_some() {
                return answer;
            }
            self.line().await;
            if next == 0 {
                return answer;
            }
        }
    }

    /// Begins a watch, whose events are lines.
    pub async fn watch(mut self, path: &str) -> Self {
        self.send("GET", path, "").await;
        self
    }

    /// Waits for the next event. Returns `None` if the server has ended the watch.
    pub async fn next_event(&mut self) -> Option<String> {
        loop {
            if let Some(end) = self.events.iter().position(|byte| *byte == b'\n') {
                let rest = self.events.split_off(end + 1);
                let line = std::mem::replace(&mut self.events, rest);
                return Some(String::from_utf8(line).expect("events are text"));
            }
            let length = usize::from_str_radix(self.line().await.trim(), 16).expect("a length");
            if length == 0 {
                return None;
            }
            let start = self.events.len();
            self.events.resize(start + length, 0);
            self.stream.read_exact(&mut self.events[start..]).await.expect("it answers");
            self.line().await;
        }
    }

    /// Waits for the next event that contains `marker`, and returns the text after it.
    pub async fn event(&mut self, marker: &str) -> String {
        loop {
            let event = self.next_event().await.expect("the watch goes on");
            if let Some((_, after)) = event.split_once(marker) {
                return after.to_owned();
            }
        }
    }
}
