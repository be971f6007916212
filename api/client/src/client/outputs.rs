//! The calls that read the outputs of jobs and the files at other addresses.

use super::*;

impl Client {
    /// Returns the nodes that may hold the outputs of a job.
    ///
    /// # Errors
    /// If the job does not exist.
    pub async fn find_outputs(
        &self,
        request: api::FindOutputsRequest,
    ) -> Result<api::FindOutputsReply, Error> {
        with_retries!(self, |_address, service: muster| async {
            let mut service = service;
            Ok(service.find_outputs(request.clone()).await?.into_inner())
        })
    }

    /// Starts streaming the answer of one of these nodes to a question.
    ///
    /// # Errors
    /// If the job does not exist, or the node has no files of it.
    pub async fn ask_outputs(&self, request: api::AskOutputsRequest) -> Result<FilesStream, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let chunks = service.ask_outputs(request.clone()).await?;
            Ok(ServerStream::new(chunks, &address, &self.channel))
        })
    }

    /// Starts streaming the tree of a model's version, a checkpoint or an artifact.
    ///
    /// # Errors
    /// If it does not exist, or its files cannot be read.
    pub async fn read_address(
        &self,
        request: api::ReadAddressRequest,
    ) -> Result<AddressStream, Error> {
        with_retries!(self, |address, service: models| async {
            let mut service = service;
            let pieces = service.read_address(request.clone()).await?;
            Ok(ServerStream::new(pieces, &address, &self.channel))
        })
    }
}
