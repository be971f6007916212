//! `pods/portforward`, which connects to ports on a replica's node with one stream per connection.
//!
//! kubectl tunnels SPDY inside the WebSocket. The Python client and `kube` use two channels per
//! port instead.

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

use super::super::context::RestContext;
use super::super::response::HttpResponse;
use super::channels;
use super::exec::connect_port;
use super::request::ConnectRequest;
use super::spdy::{self, Frame, Spdy};
use crate::access::until_ended;

const TUNNEL_PROTOCOL: &str = "SPDY/3.1+portforward.k8s.io";
/// Maximum number of concurrent connections in one tunnel.
const MAX_CONNECTIONS: usize = 1_024;
/// Number of chunks buffered in each direction.
const CHANNEL_CAPACITY: usize = 32;

const PORT_TASK: TaskKind = TaskKind { name: "port", on_stop: OnStop::Abort, on_end: OnEnd::Log };

pub(super) async fn serve(
    context: &RestContext,
    request: ConnectRequest,
    upgrade: WebSocketUpgrade,
) -> Result<HttpResponse, ApiStatus> {
    let ports: Vec<u16> = request
        .query
        .all("ports")
        .flat_map(|ports| ports.split(','))
        .map(|port| port.parse().ok().filter(|port| *port > 0))
        .collect::<Option<_>>()
        .ok_or_else(|| ApiStatus::bad_request("ports must be numbers from 1 to 65535"))?;
    let ended = context.guard.ended(&request.caller);
    let context = context.clone();
    let tunnel = upgrade.protocols([TUNNEL_PROTOCOL]);
    if tunnel.selected_protocol().is_some() {
        return Ok(tunnel.on_upgrade(async move |socket| {
            until_ended(ended, Tunnel::new(context, request).run(socket)).await;
        }));
    }
    let upgrade = channels::negotiate(tunnel)?;
    if ports.is_empty() {
        return Err(ApiStatus::bad_request("query parameter \"ports\" is required"));
    }
    Ok(upgrade.on_upgrade(async move |socket| {
        until_ended(ended, forward_over_channels(context, request, ports, socket)).await;
    }))
}

/// An event on the connection to a port.
enum PortEvent {
    Data(Vec<u8>),
    /// The connection has closed, with a message if it failed.
    End(Option<String>),
}

/// The sender for the events of all connections, each tagged with its key.
type EventSender<Key> = mpsc::Sender<(Key, PortEvent)>;

/// Connects to a port and sends its events to `events`, tagged with `key`. Dropping the returned
/// sender closes the connection.
fn open<Key: Copy + Send + 'static>(
    context: &RestContext,
    request: &Arc<ConnectRequest>,
    port: u16,
    events: &EventSender<Key>,
    key: Key,
) -> mpsc::Sender<Input> {
    let (inputs, mut input_receiver) = mpsc::channel::<Input>(CHANNEL_CAPACITY);
    let context = context.clone();
    let request = Arc::clone(request);
    let events = events.clone();

    let tasks = context.tasks.clone();
    tasks.spawn(PORT_TASK, async move {
        let (inputs, stream) = mpsc::channel(CHANNEL_CAPACITY);
        let stream = Box::pin(ReceiverStream::new(stream));
        let failed = |reason: &str| {
            PortEvent::End(Some(format!("error forwarding port {port} to pod: {reason}")))
        };
        let mut outputs = match connect_port(&context, &request, port.into(), stream).await {
            Ok(connected) => connected,
            Err(status) => {
                let _ = events.send((key, failed(&status.message))).await;
                return Ok::<(), std::convert::Infallible>(());
            }
        };

        loop {
            let event = tokio::select! {
                input = input_receiver.recv() => {
                    let Some(input) = input else { break };
                    if inputs.send(input).await.is_err() {
                        break;
                    }
                    continue;
                }
                output = outputs.next() => match output {
                    Some(Ok(CallOutput::Data(bytes))) => PortEvent::Data(bytes.into()),
                    Some(Ok(_)) => continue,
                    Some(Err(error)) => failed(&error.to_string()),
                    None => PortEvent::End(None),
                },
            };

            let is_last = matches!(event, PortEvent::End(_));
            if events.send((key, event)).await.is_err() || is_last {
                break;
            }
        }

        Ok(())
    });

    inputs
}

/// A SPDY tunnel. Each connection has a data stream and an error stream with the same request id.
struct Tunnel {
    context: RestContext,
    request: Arc<ConnectRequest>,
    spdy: Spdy,
    /// The error stream of each request id that has no data stream yet.
    errors: BTreeMap<String, u32>,
    /// The input sender and the error stream of each data stream.
    ports: BTreeMap<u32, (mpsc::Sender<Input>, u32)>,
}

impl Tunnel {
    fn new(context: RestContext, request: ConnectRequest) -> Self {
        let errors = BTreeMap::new();
        let ports = BTreeMap::new();
        Self { context, request: Arc::new(request), spdy: Spdy::new(), errors, ports }
    }

    async fn run(mut self, mut socket: WebSocket) {
        let (events, mut receiver) = mpsc::channel(CHANNEL_CAPACITY);
        loop {
            let bytes = tokio::select! {
                message = socket.recv() => match message {
                    Some(Ok(Message::Binary(bytes))) => {
                        self.spdy.extend(&bytes);
                        match self.handle_frames(&events).await {
                            Ok(bytes) => bytes,
                            Err(_) => return,
                        }
                    }
                    Some(Ok(Message::Close(_)) | Err(_)) | None => return,
                    Some(Ok(_)) => continue,
                },
                Some((stream, event)) = receiver.recv() => self.encode_event(stream, event),
            };
            if !bytes.is_empty() && socket.send(Message::Binary(bytes.into())).await.is_err() {
                return;
            }
        }
    }

    /// Handles the buffered frames and returns the bytes to send in reply.
    async fn handle_frames(&mut self, events: &EventSender<u32>) -> std::io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        while let Some(frame) = self.spdy.next()? {
            match frame {
                Frame::Open { stream, headers } => {
                    bytes.extend(self.spdy.accept(stream));
                    let header = |name: &str| headers.get(name).cloned().unwrap_or_default();
                    let request_id = header("requestid");
                    if header("streamtype") == "error" {
                        self.errors.insert(request_id, stream);
                        continue;
                    }

                    let error = self.errors.remove(&request_id).unwrap_or_default();
                    match header("port").parse() {
                        Ok(port) if port > 0 && self.ports.len() < MAX_CONNECTIONS => {
                            let port = open(&self.context, &self.request, port, events, stream);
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

    fn encode_event(&mut self, stream: u32, event: PortEvent) -> Vec<u8> {
        let Some((_, error)) = self.ports.get(&stream) else { return Vec::new() };
        let error = *error;
        match event {
            PortEvent::Data(bytes) => spdy::data(stream, &bytes, false),
            PortEvent::End(reason) => {
                self.ports.remove(&stream);
                let reason = reason.unwrap_or_default();
                [spdy::data(error, reason.as_bytes(), true), spdy::data(stream, b"", true)].concat()
            }
        }
    }
}

/// Forwards one connection per port, with its data on channel 2n and its errors on channel 2n + 1.
/// Each channel starts with the port number.
async fn forward_over_channels(
    context: RestContext,
    request: ConnectRequest,
    ports: Vec<u16>,
    mut socket: WebSocket,
) {
    let request = Arc::new(request);
    let (events, mut receiver) = mpsc::channel(CHANNEL_CAPACITY);
    let mut open_ports = Vec::new();
    for (port, index) in ports.into_iter().zip((0_u8..=254).step_by(2)) {
        for channel in [index, index + 1] {
            if socket.send(channels::output(channel, &port.to_le_bytes())).await.is_err() {
                return;
            }
        }
        open_ports.push(Some(open(&context, &request, port, &events, index)));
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
                let index = bytes.first().map(|channel| usize::from(channel / 2));
                let port = index.and_then(|index| open_ports.get(index));
                if let Some(Some(port)) = port {
                    let _ = port.send(Input::Data(bytes.slice(1..))).await;
                }
            }
            Some((channel, event)) = receiver.recv() => {
                let message = match event {
                    PortEvent::Data(bytes) => channels::output(channel, &bytes),
                    PortEvent::End(reason) => {
                        open_ports[usize::from(channel / 2)] = None;
                        match reason {
                            Some(reason) => channels::output(channel + 1, reason.as_bytes()),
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
