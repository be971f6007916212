//! Connections to a program in a replica: through a coordinator, or through the agent of this node.

use std::path::PathBuf;
use std::time::Duration;

use muster_client::api::exec_output::Body as Output;
use muster_client::{Client, ExecStream, api as wire};
use muster_host::frame::{Frames, encode};
use muster_host::socket;
use muster_model::ErrorCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;

use crate::exit::Failure;

/// How many messages may wait for the network.
const CHANNEL_CAPACITY: usize = 8;

/// How to reach the program.
#[derive(Debug)]
pub enum Transport {
    /// Through a coordinator, for users.
    Coordinator(Client),
    /// Through the socket of this node's agent, for ranks.
    Agent(PathBuf),
}

/// Why a connection failed.
pub(super) enum Error {
    /// Retrying would not help.
    Permanent(Failure),
    /// The connection can be retried.
    Transient(Failure),
}

/// An open connection to the program.
pub(super) struct Connection {
    sender: Sender,
    receiver: Receiver,
    /// Whether anything was received.
    pub(super) has_received: bool,
}

enum Sender {
    Coordinator(mpsc::Sender<wire::ExecInput>),
    Agent(OwnedWriteHalf),
}

enum Receiver {
    Coordinator(Box<ExecStream>),
    Agent { socket: OwnedReadHalf, frames: Frames, chunk: Vec<u8> },
}

impl Transport {
    /// Connects, and sends the first message.
    pub(super) async fn connect(&self, first: wire::ExecInput) -> Result<Connection, Error> {
        match self {
            Self::Coordinator(client) => {
                let (inputs, stream) = mpsc::channel(CHANNEL_CAPACITY);
                // This cannot fail, because the channel is empty.
                let _ = inputs.try_send(first);
                match client.exec(stream).await {
                    Ok(outputs) => Ok(Connection {
                        sender: Sender::Coordinator(inputs),
                        receiver: Receiver::Coordinator(outputs.into()),
                        has_received: false,
                    }),
                    Err(error) if error.is_transient() => Err(Error::Transient(error.into())),
                    Err(error) => Err(Error::Permanent(error.into())),
                }
            }
            Self::Agent(path) => {
                let directory = path.parent();
                let name = path.file_name().and_then(|n| n.to_str());
                let (Some(directory), Some(name)) = (directory, name) else {
                    return Err(Error::Permanent(Failure::usage(format!(
                        "{} is not a socket",
                        path.display()
                    ))));
                };

                let stream = socket::connect(directory, name).and_then(|stream| {
                    stream.set_nonblocking(true)?;
                    UnixStream::from_std(stream)
                });
                let stream = stream.map_err(|error| {
                    let reason =
                        format!("the agent does not respond at {}: {error}", path.display());
                    let failure = Failure::unreachable(ErrorCode::NO_COORDINATOR, reason);
                    match error.kind() {
                        std::io::ErrorKind::PermissionDenied => Error::Permanent(failure),
                        _ => Error::Transient(failure),
                    }
                })?;

                let (socket, write) = stream.into_split();
                let chunk = vec![0; 16 << 10];
                let mut connection = Connection {
                    sender: Sender::Agent(write),
                    receiver: Receiver::Agent { socket, frames: Frames::default(), chunk },
                    has_received: false,
                };
                connection.send(first).await;
                Ok(connection)
            }
        }
    }
}

impl Connection {
    /// Sends a message. Errors are ignored here: a broken connection is detected when receiving.
    pub(super) async fn send(&mut self, message: wire::ExecInput) {
        match &mut self.sender {
            Sender::Coordinator(inputs) => {
                let _ = inputs.send(message).await;
            }
            Sender::Agent(write) => {
                let _ = write.write_all(&encode(&message)).await;
            }
        }
    }

    /// The next message; `None` when the connection has ended. Cancel safe.
    pub(super) async fn receive(&mut self) -> Option<Output> {
        loop {
            let message = match &mut self.receiver {
                Receiver::Coordinator(outputs) => outputs.next().await.ok()??,
                Receiver::Agent { socket, frames, chunk } => {
                    match frames.take::<wire::ExecOutput>().ok()? {
                        Some(message) => message,
                        None => {
                            match socket.read(chunk).await.ok()? {
                                0 => return None,
                                length => frames.extend(&chunk[..length]),
                            }
                            continue;
                        }
                    }
                }
            };
            if let Some(body) = message.body {
                self.has_received = true;
                return Some(body);
            }
        }
    }

    /// Waits until the other side has received everything and closes the connection.
    pub(super) async fn close(mut self, timeout: Duration) {
        let _ = tokio::time::timeout(timeout, self.receive()).await;
    }
}
