//! Sends the table's requests with the credentials of one caller.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_proto::v1::{ChangeReply, change_reply};
use muster_tests::default_timeout;
use prost::Message as _;
use prost::encoding::{string, uint64};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::table::Row;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
    Grpc,
    /// See `tunnel.proto`.
    Tunnel,
}

/// A port, and the protocol to speak there.
#[derive(Debug, Clone)]
pub(super) struct Listener {
    pub(super) name: &'static str,
    pub(super) address: String,
    /// A name in the listener's certificate.
    pub(super) host: &'static str,
    pub(super) protocol: Protocol,
}

pub(super) struct Reply {
    /// The status as the table writes it: `403` or `PermissionDenied`.
    pub(super) status: String,
    /// The body, or the first message of a stream.
    pub(super) text: String,
}

pub(super) struct Client {
    runtime: Runtime,
    connections: Connections,
}

struct Connections {
    tls: ClientConfig,
    bearer: Option<String>,
    http1: BTreeMap<String, http1::SendRequest<Full<Bytes>>>,
    http2: BTreeMap<String, http2::SendRequest<Full<Bytes>>>,
}

impl Client {
    /// `identity` is a PEM file with a certificate and its key.
    pub(super) fn new(authority: &Path, identity: Option<&Path>, bearer: Option<&str>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(authority).expect("a certificate")).expect("a CA");
        let builder = ClientConfig::builder_with_provider(muster_trust::crypto_provider());
        let builder = builder.with_safe_default_protocol_versions().expect("ring supports them");
        let builder = builder.with_root_certificates(roots);
        let tls = match identity {
            Some(file) => {
                let certificate = CertificateDer::from_pem_file(file).expect("a certificate");
                let key = PrivateKeyDer::from_pem_file(file).expect("a key");
                builder.with_client_auth_cert(vec![certificate], key).expect("they match")
            }
            None => builder.with_no_client_auth(),
        };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let connections = Connections {
            tls,
            bearer: bearer.map(str::to_owned),
            http1: BTreeMap::new(),
            http2: BTreeMap::new(),
        };
        Self { runtime: runtime.expect("a runtime"), connections }
    }

    pub(super) fn send(&mut self, listener: &Listener, row: &Row) -> Reply {
        let exchange = async {
            let reply = self.connections.exchange(listener, row);
            tokio::time::timeout(default_timeout(), reply).await
        };
        match self.runtime.block_on(exchange) {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => Reply { status: "no reply".into(), text: format!("{error:?}") },
            Err(error) => Reply { status: "no reply".into(), text: error.to_string() },
        }
    }
}

impl Connections {
    async fn exchange(&mut self, listener: &Listener, row: &Row) -> hyper::Result<Reply> {
        let response = match listener.protocol {
            Protocol::Tunnel => return Ok(self.open_tunnel(listener, row).await),
            Protocol::Http1 => self.send_http1(listener, row).await?,
            Protocol::Http2 | Protocol::Grpc => self.send_http2(listener, row).await?,
        };
        if listener.protocol == Protocol::Grpc || response.headers().contains_key("grpc-status") {
            return read_grpc(response, row).await;
        }
        read_http(response, row).await
    }

    async fn send_http1(
        &mut self,
        listener: &Listener,
        row: &Row,
    ) -> hyper::Result<Response<Incoming>> {
        // A connection is closed after a stream, and may be after a refusal.
        if let Some(mut sender) = self.http1.remove(&listener.address)
            && sender.ready().await.is_ok()
            && let Ok(response) = sender.send_request(self.request(listener, row)).await
        {
            self.http1.insert(listener.address.clone(), sender);
            return Ok(response);
        }

        let stream = TokioIo::new(self.connect(listener, "http/1.1").await);
        let (mut sender, connection) = http1::handshake(stream).await?;
        #[expect(clippy::disallowed_methods, reason = "the task ends with the connection")]
        tokio::spawn(connection);
        let response = sender.send_request(self.request(listener, row)).await;
        self.http1.insert(listener.address.clone(), sender);
        response
    }

    async fn send_http2(
        &mut self,
        listener: &Listener,
        row: &Row,
    ) -> hyper::Result<Response<Incoming>> {
        if let Some(mut sender) = self.http2.get(&listener.address).cloned()
            && let Ok(response) = sender.send_request(self.request(listener, row)).await
        {
            return Ok(response);
        }

        let stream = TokioIo::new(self.connect(listener, "h2").await);
        let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        #[expect(clippy::disallowed_methods, reason = "the task ends with the connection")]
        tokio::spawn(connection);
        self.http2.insert(listener.address.clone(), sender.clone());
        sender.send_request(self.request(listener, row)).await
    }

    async fn open_tunnel(&self, listener: &Listener, row: &Row) -> Reply {
        let mut greeting = b"MUSTER TUNNEL VERSION 1\n".to_vec();
        let token = self.bearer.clone().unwrap_or_default().encode_to_vec();
        for message in [token, encode_fields(&row.body)] {
            greeting.extend(u16::try_from(message.len()).expect("a short message").to_be_bytes());
            greeting.extend(message);
        }

        let mut stream = self.connect(listener, "h2").await;
        stream.write_all(&greeting).await.expect("the connection is open");
        let status = if stream.read_u8().await.is_ok() { "open" } else { "closed" };
        Reply { status: status.into(), text: String::new() }
    }

    fn request(&self, listener: &Listener, row: &Row) -> Request<Full<Bytes>> {
        let mut request = Request::builder().method(row.method.as_str());
        request = match listener.protocol {
            Protocol::Http1 if row.headers.contains_key("host") => request.uri(&row.target),
            Protocol::Http1 => request.uri(&row.target).header("host", &listener.address),
            _ => request.uri(format!("https://{}{}", listener.address, row.target)),
        };
        if let Some(bearer) = &self.bearer {
            request = request.header("authorization", format!("Bearer {bearer}"));
        }
        for (name, value) in &row.headers {
            request = request.header(name, value);
        }

        let mut body = row.body.clone().into_bytes();
        let mut content_type = "application/json";
        if listener.protocol == Protocol::Grpc {
            let message = encode_fields(&row.body);
            let length = u32::try_from(message.len()).expect("a short message");
            body = [&[0], &length.to_be_bytes()[..], &message].concat();
            content_type = "application/grpc";
        } else if row.method == "PATCH" {
            content_type = "application/merge-patch+json";
        }
        if !row.headers.contains_key("content-type") {
            request = request.header("content-type", content_type);
        }
        request.body(Full::from(body)).expect("the row is a valid request")
    }

    async fn connect(&self, listener: &Listener, alpn: &str) -> TlsStream<TcpStream> {
        let mut tls = self.tls.clone();
        tls.alpn_protocols = vec![alpn.into()];
        let stream = TcpStream::connect(&listener.address).await.expect("the port is open");
        stream.set_nodelay(true).expect("it is a TCP socket");
        let host = ServerName::try_from(listener.host).expect("a host name");
        let stream = TlsConnector::from(Arc::new(tls)).connect(host, stream).await;
        stream.unwrap_or_else(|error| panic!("{listener:?}: {error}"))
    }
}

async fn read_http(response: Response<Incoming>, row: &Row) -> hyper::Result<Reply> {
    let mut status = response.status().as_str().to_owned();
    if status == "101" || (status == "200" && row.target.contains("watch=true")) {
        return Ok(Reply { status, text: String::new() });
    }

    let is_view = status == "200" && row.target.starts_with("/web/stream");
    let mut body = response.into_body();
    let mut text = String::new();
    while let Some(frame) = body.frame().await {
        text += &String::from_utf8_lossy(&frame?.into_data().unwrap_or_default());
        if is_view && let Some(view) = first_view(&text) {
            // A view is refused inside its stream, because roles can change while it is open.
            if let Some(code) = view["problem"]["code"].as_u64() {
                status = code.to_string();
            }
            break;
        }
    }

    // A form is refused by the problems that it lists, and a missing role is one of the namespace.
    if text.starts_with(r#"{"problems":[{"#) {
        let lacks_role = text.contains(r#""field":"metadata.namespace""#);
        status = if lacks_role { "403" } else { "422" }.to_owned();
    }
    Ok(Reply { status, text })
}

fn first_view(text: &str) -> Option<Value> {
    text.lines().find_map(|line| serde_json::from_str(&line[line.find('{')?..]).ok())
}

async fn read_grpc(response: Response<Incoming>, row: &Row) -> hyper::Result<Reply> {
    if let Some(reply) = grpc_status(response.headers()) {
        return Ok(reply);
    }
    if row.statuses == "started" {
        return Ok(Reply { status: "started".into(), text: String::new() });
    }

    let frame = response.into_body().frame().await.transpose()?;
    let reply = frame.and_then(|frame| match frame.into_data() {
        Ok(data) => Some(first_message(&data, row)),
        Err(frame) => grpc_status(frame.trailers_ref()?),
    });
    Ok(reply.unwrap_or_else(|| Reply { status: "no status".into(), text: String::new() }))
}

fn first_message(data: &[u8], row: &Row) -> Reply {
    // The stream of changes refuses a change in its result, and stays open.
    let mut code = tonic::Code::Ok;
    if row.target == "/muster.v1.Muster/Change" {
        let reply = ChangeReply::decode(&data[5..]).expect("a whole message");
        if let Some(change_reply::Outcome::Refused(refusal)) = reply.outcome {
            code = i32::try_from(refusal.kind).expect("a status code").into();
        }
    }
    Reply { status: format!("{code:?}"), text: String::from_utf8_lossy(data).into() }
}

fn grpc_status(headers: &HeaderMap) -> Option<Reply> {
    let status = tonic::Status::from_header_map(headers)?;
    Some(Reply { status: format!("{:?}", status.code()), text: status.message().to_owned() })
}

/// Encodes fields such as `1=team 2.1=7` as a message. Protobuf merges the occurrences of a
/// nested message, so each field can be encoded by itself.
fn encode_fields(fields: &str) -> Vec<u8> {
    let mut message = Vec::new();
    for field in fields.split_whitespace() {
        let (path, value) = field.split_once('=').expect("a field is NUMBER=VALUE");
        let mut numbers = path.rsplit('.').map(|number| number.parse().expect("a field number"));
        let innermost = numbers.next().expect("a field number");
        let mut encoded = Vec::new();
        match value.parse() {
            Ok(number) => uint64::encode(innermost, &number, &mut encoded),
            Err(_) => string::encode(innermost, &value.to_owned(), &mut encoded),
        }
        for number in numbers {
            let inner = std::mem::take(&mut encoded);
            prost::encoding::bytes::encode(number, &inner, &mut encoded);
        }
        message.extend(encoded);
    }
    message
}
