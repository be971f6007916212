//! Connections to ports of replicas, for `kubectl port-forward`.

use std::io;
use std::pin::pin;
use std::time::Duration;

use muster_proto::v1::call_input::Body as Input;
use muster_proto::v1::call_output::Body as Output;
use muster_trust::tunnel::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::calls::{self, CHANNEL_CAPACITY, Inputs, Responder};

/// How long the caller may take to close the call after the port has closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Copies bytes between a port and a caller until both have finished or one disconnects. If `port`
/// is an error, it is sent to the caller.
pub(super) async fn serve(port: io::Result<Stream>, responder: Responder) {
    let (read, write) = match port.map(tokio::io::split) {
        Ok((read, write)) => (Ok(read), Some(write)),
        Err(error) => (Err(error), None),
    };
    let (sender, outputs) = mpsc::channel(CHANNEL_CAPACITY);
    let mut up = pin!(async move {
        let result = match read {
            Ok(read) => copy_to_caller(read, &sender).await,
            Err(error) => Err(error),
        };
        let _ = sender.send(calls::end(result)).await;
    });
    let mut down = pin!(async move {
        if let Ok(inputs) = responder.respond(ReceiverStream::new(outputs)).await {
            copy_to_port(inputs, write).await;
        }
    });
    tokio::select! {
        () = &mut up => {
            // Closing the stream now would discard the messages that the caller has not read.
            let _ = timeout(CLOSE_TIMEOUT, down).await;
        }
        () = &mut down => {}
    }
}

async fn copy_to_caller(
    mut read: ReadHalf<Stream>,
    outputs: &mpsc::Sender<Output>,
) -> io::Result<()> {
    let mut chunk = vec![0; 32 << 10];
    loop {
        let length = read.read(&mut chunk).await?;
        if length == 0 || outputs.send(Output::Data(chunk[..length].to_vec().into())).await.is_err()
        {
            return Ok(());
        }
    }
}

async fn copy_to_port(mut inputs: Inputs, mut write: Option<WriteHalf<Stream>>) {
    while let Some(Ok(input)) = inputs.next().await {
        let Some(port) = &mut write else { continue };
        let written = match input {
            Input::Data(bytes) => port.write_all(&bytes).await,
            Input::DataEnd(_) => port.shutdown().await,
            Input::Exec(_) => Ok(()),
        };
        if written.is_err() {
            // Keep the call open, because the caller may not have read all of the port's output
            // yet.
            write = None;
        }
    }
}
