//! Connections to a member's gRPC port that carry plain bytes instead. See
//! `muster/v1/tunnel.proto`.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::connection::Connection;
use crate::credentials::Credentials;
pub use crate::dial::Io;

/// Takes the place of the preface of HTTP/2, and is as long.
const PREFACE: &[u8; 24] = b"MUSTER TUNNEL VERSION 1\n";

/// How often each side of a control connection shows that it is alive.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// A peer that has been silent for this long is considered gone.
pub const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection of any kind.
pub type Stream = Pin<Box<dyn Io>>;

/// Connects to the member at HOST:PORT, and sends the credentials and `hello`.
///
/// # Errors
/// When the member cannot be reached in time.
pub async fn dial(
    credentials: &Credentials,
    address: &str,
    hello: &impl Message,
) -> io::Result<Stream> {
    let first = [PREFACE.to_vec(), frame(&credentials.token().to_owned())?, frame(hello)?].concat();
    let connect = async {
        let mut stream = credentials.dialer().connect(address).await?;
        stream.write_all(&first).await?;
        stream.flush().await?;
        Ok::<_, io::Error>(stream)
    };
    timeout(SILENCE_TIMEOUT, connect).await?
}

/// Whether a connection of a gRPC listener is a tunnel.
pub fn is_tunnel(connection: &Connection) -> bool {
    connection.first == PREFACE
}

/// Reads what [`dial`] has sent: the token, if there is one, and the first message.
///
/// # Errors
/// When the peer sends something else, or nothing in time.
pub async fn greeting<T: Message + Default>(
    connection: &mut Connection,
) -> io::Result<(Option<String>, T)> {
    connection.read = connection.first.len();
    let token: String = receive(connection).await?;
    Ok(((!token.is_empty()).then_some(token), receive(connection).await?))
}

/// Sends a message.
///
/// # Errors
/// When the connection is broken.
pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Message,
) -> io::Result<()> {
    stream.write_all(&frame(message)?).await?;
    stream.flush().await
}

/// Reads one message, and nothing after it.
///
/// # Errors
/// [`io::ErrorKind::TimedOut`] if the peer is silent, and others if the connection is broken.
pub async fn receive<T: Message + Default>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let read = async {
        let mut bytes = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut bytes).await?;
        T::decode(&bytes[..]).map_err(io::Error::other)
    };
    timeout(SILENCE_TIMEOUT, read).await?
}

/// Runs one side of a control connection until it fails. When there is nothing else to send, it
/// sends empty messages.
pub async fn exchange<In, Out>(
    stream: impl AsyncRead + AsyncWrite,
    mut outgoing: mpsc::UnboundedReceiver<Out>,
    mut on_message: impl FnMut(In),
) -> io::Error
where
    In: Message + Default,
    Out: Message + Default,
{
    let (mut reader, mut writer) = tokio::io::split(stream);
    let reading = async {
        loop {
            match receive(&mut reader).await {
                Ok(message) => on_message(message),
                Err(error) => break error,
            }
        }
    };

    let writing = async {
        let mut message = Out::default();
        loop {
            if let Err(error) = send(&mut writer, &message).await {
                break error;
            }
            message = match timeout(PING_INTERVAL, outgoing.recv()).await {
                Ok(Some(message)) => message,
                Ok(None) => break io::Error::from(io::ErrorKind::BrokenPipe),
                Err(_) => Out::default(),
            };
        }
    };

    tokio::select! {
        error = reading => error,
        error = writing => error,
    }
}

fn frame(message: &impl Message) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.encoded_len()).map_err(io::Error::other)?;
    Ok([length.to_be_bytes().to_vec(), message.encode_to_vec()].concat())
}
