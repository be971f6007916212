//! `pods/portforward`: ports of a replica's node, each connection a stream of its own.
//!
//! kubectl speaks SPDY inside the WebSocket; the Python client and `kube` speak channels, two for each port.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use muster_apimachinery::ApiStatus;
use muster_proto::v1::call_input::Body as Input;
use muster_service::{OnEnd, OnStop, TaskKind};
use muster_sessions::CallOutput;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::super::answer::Answer;
use super::super::context::RestContext;
use super::channels;
use super::exec::connect_port;
use super::request::ConnectRequest;
use super::spdy::{self, Frame, Spdy};

const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
/// More connections at a time than anybody has through one client.
const MOST: usize = 1_024;
/// How many pieces may wait for the client.
const WAITING: usize = 32;

const PORT: TaskKind = TaskKind { name: "port", on_stop: OnStop::Abort, on_end: OnEnd::Log };

pub(super) async fn serve(
    context: &RestContext,
    wanted: ConnectRequest,
    upgrade: WebSocketUpgrade,
) -> Result<Answer, ApiStatus> {
    let ports: Vec<u16> = wanted
        .query
        .all("ports")
        .flat_map(|ports| ports.split(','))
        .map(|port| port.parse().ok().filter(|port| *port > 0))
        .collect::<Option<_>>()
        .ok_or_else(|| ApiStatus::bad_request("ports are numbers from 1 to 65535"))?;
    let context = context.clone();
    let tunnel = upgrade.protocols([TUNNEL]);
    if tunnel.selected_protocol().is_some() {
        return Ok(tunnel.on_upgrade(async move |socket| {
            Tunnel::new(context, wanted).run(socket).await;
        }));
    }
    let upgrade = channels::settle(tunnel)?;
    if ports.is_empty() {
        return Err(ApiStatus::bad_request("query parameter \"ports\" is required"));
    }
    Ok(upgrade.on_upgrade(async move |socket| by_channels(context, wanted, ports, socket).await))
}

/// What comes from a port.
enum Said {
    Data(Vec<u8>),
    /// Nothing more; with a word if it is because of an error.
    End(Option<String>),
}

/// Something that is said on one of the connections.
type Answers<Key> = mpsc::Sender<(Key, Said)>;

/// Connects with a port; what comes from it goes into `answers` under `key`. Dropping what is returned hangs up.
fn open<Key: Copy + Send + 'static>(
    context: &RestContext,
    wanted: &Arc<ConnectRequest>,
    port: u16,
    answers: &Answers<Key>,
    key: Key,
) -> mpsc::Sender<Input> {
    let (inputs, mut said) = mpsc::channel::<Input>(WAITING);
    let (context, wanted, answers) = (context.clone(), Arc::clone(wanted), answers.clone());
    let tasks = context.tasks.clone();
    tasks.spawn(PORT, async move {
        let (inputs, stream) = mpsc::channel(WAITING);
        let stream = Box::pin(ReceiverStream::new(stream));
        let failed =
            |why: &str| Said::End(Some(format!("error forwarding port {port} to pod: {why}")));
        let mut outputs = match connect_port(&context, &wanted, port.into(), stream).await {
            Ok(connected) => connected,
            Err(status) => {
                let _ = answers.send((key, failed(&status.message))).await;
                return Ok::<(), std::convert::Infallible>(());
            }
        };
        loop {
            let answer = tokio::select! {
                input = said.recv() => {
                    let Some(input) = input else { break };
                    if inputs.send(input).await.is_err() {
                        break;
                    }
                    continue;
                }
                output = outputs.next() => match output {
                    Some(Ok(CallOutput::Data(bytes))) => Said::Data(bytes.into()),
                    Some(Ok(_)) => continue,
                    Some(Err(error)) => failed(&error.to_string()),
                    None => Said::End(None),
                },
            };
            let ends = matches!(answer, Said::End(_));
            if answers.send((key, answer)).await.is_err() || ends {
                break;
            }
        }
        Ok(())
    });
    inputs
}

/// Connections in a tunnel: each is a stream for data and one for errors, with the same request id.
struct Tunnel {
    context: RestContext,
    wanted: Arc<ConnectRequest>,
    spdy: Spdy,
    /// The error stream of each request.
    errors: BTreeMap<String, u32>,
    /// By the data stream: the port, and the error stream.
    ports: BTreeMap<u32, (mpsc::Sender<Input>, u32)>,
}

impl Tunnel {
    fn new(context: RestContext, wanted: ConnectRequest) -> Self {
        let (errors, ports) = (BTreeMap::new(), BTreeMap::new());
        Self { context, wanted: Arc::new(wanted), spdy: Spdy::new(), errors, ports }
    }

    async fn run(mut self, mut socket: WebSocket) {
        let (answers, mut said) = mpsc::channel(WAITING);
        loop {
            let bytes = tokio::select! {
                message = socket.recv() => match message {
                    Some(Ok(Message::Binary(bytes))) => {
                        self.spdy.extend(&bytes);
                        match self.hear(&answers).await {
                            Ok(bytes) => bytes,
                            Err(_) => return,
                        }
                    }
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                    Some(Ok(_)) => continue,
                },
                Some((stream, said)) = said.recv() => self.answer(stream, said),
            };
            if !bytes.is_empty() && socket.send(Message::Binary(bytes.into())).await.is_err() {
                return;
            }
        }
    }

    /// Takes what has come; answers what is to be sent at once.
    async fn hear(&mut self, answers: &Answers<u32>) -> std::io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(frame) = self.spdy.next()? {
            match frame {
                Frame::Open { stream, headers } => {
                    bytes.extend(self.spdy.accept(stream));
                    let header = |name: &str| headers.get(name).cloned().unwrap_or_default();
                    let request = header("requestid");
                    if header("streamtype") == "error" {
                        self.errors.insert(request, stream);
                        continue;
                    }
                    let error = self.errors.remove(&request).unwrap_or_default();
                    match header("port").parse() {
                        Ok(port) if port > 0 && self.ports.len() < MOST => {
                            let port = open(&self.context, &self.wanted, port, answers, stream);
                            self.ports.insert(stream, (port, error));
                        }
                        _ => {
                            bytes.extend(spdy::data(error, b"this port cannot be forwarded", true));
                            bytes.extend(spdy::data(stream, b"", true));
                        }
                    }
                }
                Frame::Data { stream, bytes, last } => {
                    if let Some((port, _)) = self.ports.get(&stream) {
                        if !bytes.is_empty() {
                            let _ = port.send(Input::Data(bytes.into())).await;
                        }
                        if last {
                            let _ = port.send(Input::DataEnd(true)).await;
                        }
                    }
                }
                Frame::Reset { stream } => {
                    self.ports.remove(&stream);
                }
                Frame::Ping(payload) => bytes.extend(spdy::pong(&payload)),
            }
        }
        Ok(bytes)
    }

    fn answer(&mut self, stream: u32, said: Said) -> Vec<u8> {
        let Some((_, error)) = self.ports.get(&stream) else { return Vec::new() };
        let error = *error;
        match said {
            Said::Data(bytes) => spdy::data(stream, &bytes, false),
            Said::End(why) => {
                self.ports.remove(&stream);
                let why = why.unwrap_or_default();
                [spdy::data(error, why.as_bytes(), true), spdy::data(stream, b"", true)].concat()
            }
        }
    }
}

/// One connection for each port: its data on channel 2n, its error on 2n + 1. Each channel begins with the port.
async fn by_channels(
    context: RestContext,
    wanted: ConnectRequest,
    ports: Vec<u16>,
    mut socket: WebSocket,
) {
    let wanted = Arc::new(wanted);
    let (answers, mut said) = mpsc::channel(WAITING);
    let mut open_ports = Vec::new();
    for (port, index) in ports.into_iter().zip((0_u8..=254).step_by(2)) {
        for channel in [index, index + 1] {
            if socket.send(channels::output(channel, &port.to_le_bytes())).await.is_err() {
                return;
            }
        }
        open_ports.push(Some(open(&context, &wanted, port, &answers, index)));
    }
    while open_ports.iter().any(Option::is_some) {
        tokio::select! {
            message = socket.recv() => {
                let Some(Ok(message)) = message else { return };
                let bytes = match message {
                    Message::Binary(bytes) => bytes,
                    Message::Text(text) => text.into(),
                    Message::Close(_) => return,
                    _ => continue,
                };
                let port = bytes.first().and_then(|one| open_ports.get(usize::from(one / 2)));
                if let Some(Some(port)) = port {
                    let _ = port.send(Input::Data(bytes.slice(1..))).await;
                }
            }
            Some((channel, said)) = said.recv() => {
                let message = match said {
                    Said::Data(bytes) => channels::output(channel, &bytes),
                    Said::End(why) => {
                        open_ports[usize::from(channel / 2)] = None;
                        match why {
                            Some(why) => channels::output(channel + 1, why.as_bytes()),
                            None => continue,
                        }
                    }
                };
                if socket.send(message).await.is_err() {
                    return;
                }
            }
        }
    }
    channels::close(socket).await;
}
