//! Stores a version that a client sends by way of the coordinator.

use std::io::{self, Read as _};

use muster_folders::sets::{Index, MAX_INDEX_BYTES};
use muster_folders::tree::chunks::{ChunkReader, read_stream};
use muster_models::data_sets::{Error, Reserved};
use muster_proto::v1 as wire;
use muster_proto::v1::call_input::Body as Input;
use muster_proto::v1::call_output::Body as Output;
use muster_proto::v1::data_set_upload_reply::Step;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::DataSets;
use crate::agent::calls::{self, CHANNEL_CAPACITY, Responder};

impl DataSets {
    pub(in crate::agent) async fn accept(self, upload: wire::DataSetUpload, responder: Responder) {
        let (sender, outputs) = mpsc::channel(CHANNEL_CAPACITY);
        let Ok(inputs) = responder.respond(ReceiverStream::new(outputs)).await else { return };
        let chunks = inputs.map_while(|input| match input {
            Ok(Input::Data(bytes)) => Some(Ok::<_, io::Error>(bytes)),
            _ => None,
        });

        // A client that is gone needs no reply, and ends the input.
        let serve = move |input: &mut ChunkReader| {
            let reply = |step| {
                let message = wire::DataSetUploadReply { step: Some(step) };
                let _ = sender.blocking_send(Output::Data(message.encode_to_vec().into()));
            };
            let last = match self.store_upload(upload, input, &reply) {
                Ok(()) => Ok(Step::Stored(true)),
                Err(error @ Error::NoRoom { .. }) => Ok(Step::NoRoom(error.to_string())),
                Err(error) => Err(io::Error::other(error)),
            };
            let _ = sender.blocking_send(calls::end(last.map(reply)));

            // Closing the stream now would discard the replies that the client has not read.
            io::copy(input, &mut io::sink())
        };
        let _ = read_stream(chunks, serve).await;
    }

    fn store_upload(
        &self,
        upload: wire::DataSetUpload,
        input: &mut ChunkReader,
        reply: &dyn Fn(Step),
    ) -> Result<(), Error> {
        let slot = self.store.slot(&upload.id.unwrap_or_default())?;
        let mut encoded = Vec::new();
        input.take(upload.index_bytes.min(MAX_INDEX_BYTES)).read_to_end(&mut encoded)?;
        let index = Index::decode(encoded, slot.digest)?;

        let _lease = match slot.reserve()? {
            Reserved::Complete(lease) => lease,
            Reserved::Missing(reservation) => {
                let mut incoming = reservation.begin(&index)?;
                reply(Step::WantedParts(incoming.receiver.missing().0.clone()));
                incoming.receiver.receive(input)?;
                incoming.commit()?
            }
        };
        Ok(slot.keep_uploaded()?)
    }
}
