//! The calls that list, move and delete the data on nodes.

use super::*;

impl Client {
    /// Lists the data on the nodes' disks.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn data(&self, request: api::ListDataRequest) -> Result<api::ListDataReply, Error> {
        with_retries!(self, |address, service: muster| async {
            let mut service = service;
            let mut chunks = service.list_data(request.clone()).await?.into_inner();
            let mut reply = api::ListDataReply::default();
            while let Some(chunk) = chunks.message().await? {
                reply.nodes.extend(chunk.nodes);
                reply.items.extend(chunk.items);
                reply.coordinator = reply.coordinator.or(chunk.coordinator);
            }
            Ok(reply)
        })
    }

    /// Deletes what nothing needs from the caches of the coordinator and the nodes.
    ///
    /// # Errors
    /// If the caller is no admin.
    pub async fn clean_caches(&self) -> Result<Vec<api::CleanedCaches>, Error> {
        let request = api::CleanCachesRequest {};
        call!(self, folders, clean_caches, request).map(|reply| reply.machines)
    }

    /// Starts to move data to another node, and returns that node's name.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn move_data(&self, request: api::MoveDataRequest) -> Result<String, Error> {
        self.start_move(request).await.map(|reply| reply.target)
    }

    /// Starts to move data to another node, and returns where the files will be.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn start_move(
        &self,
        request: api::MoveDataRequest,
    ) -> Result<api::MoveDataReply, Error> {
        call!(self, muster, move_data, request)
    }

    /// Deletes the copies of some data on these nodes.
    ///
    /// # Errors
    /// If the call fails or is refused.
    pub async fn delete_data(&self, data: api::DataName, nodes: Vec<String>) -> Result<(), Error> {
        let request =
            api::DeleteDataRequest { data: Some(data), nodes, request_id: new_request_id() };
        call!(self, muster, delete_data, request).map(|_| ())
    }
}
