//! Carries a connection as a gRPC stream of bytes, between members or from a user's machine.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use muster_proto::v1::GatewayBytes;
use tokio::io::{AsyncWriteExt as _, DuplexStream, ReadHalf, WriteHalf};
use tokio_stream::Stream;
use tokio_util::io::ReaderStream;
use tonic::Streaming;

/// The buffer of each direction of a connection.
pub const BUFFER_BYTES: usize = 32 << 10;

/// The bytes that are written to one end of a connection, as messages.
pub struct Outbound(ReaderStream<ReadHalf<DuplexStream>>);

pub fn outbound(reader: ReadHalf<DuplexStream>) -> Outbound {
    Outbound(ReaderStream::with_capacity(reader, BUFFER_BYTES))
}

impl Stream for Outbound {
    type Item = GatewayBytes;

    fn poll_next(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<GatewayBytes>> {
        let read = Pin::new(&mut self.0).poll_next(context);
        read.map(|read| Some(GatewayBytes { data: read?.ok()? }))
    }
}

pub async fn deliver(
    mut inbound: Streaming<GatewayBytes>,
    mut writer: WriteHalf<DuplexStream>,
) -> Result<(), Infallible> {
    while let Ok(Some(message)) = inbound.message().await {
        if writer.write_all(&message.data).await.is_err() {
            break;
        }
    }
    let _ = writer.shutdown().await;
    Ok(())
}
