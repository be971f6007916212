//! The calls for data sets.

use super::*;

impl Client {
    /// Adds or removes versions of a data set, or moves an alias.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn change_data_set(
        &self,
        request: api::ChangeModelRequest,
    ) -> Result<api::ChangeModelReply, Error> {
        let request = api::ChangeModelRequest { request_id: new_request_id(), ..request };
        with_retries!(self, |_address, service: models| async {
            let mut service = service;
            service.change_data_set(request.clone()).await.map(Response::into_inner)
        })
    }

    /// Starts an upload, which is not retried. The first piece must already be in the channel.
    ///
    /// # Errors
    /// If the call is refused, or no node can take the files.
    pub async fn send_data_set(
        &self,
        pieces: mpsc::Receiver<api::DataSetPiece>,
    ) -> Result<ServerStream<api::DataSetUploadReply>, Error> {
        let (address, mut service) = self.models();
        match service.send_data_set(ReceiverStream::new(pieces)).await {
            Ok(replies) => Ok(ServerStream::new(replies, &address, &self.channel)),
            Err(status) => {
                let error = Error::from_status(&status, &address);
                self.channel.record_failure(&address, &error);
                Err(error)
            }
        }
    }

    /// Starts streaming the index of a version, or parts of its files.
    ///
    /// # Errors
    /// If it does not exist, or no node with a copy answers.
    pub async fn read_data_set(
        &self,
        request: api::DataSetRead,
    ) -> Result<ServerStream<api::DataSetPiece>, Error> {
        with_retries!(self, |address, service: models| async {
            let mut service = service;
            let pieces = service.read_data_set(request.clone()).await?;
            Ok(ServerStream::new(pieces, &address, &self.channel))
        })
    }
}
