//! The `Witness` gRPC service, which tells an agent that has lost its leader whether there is one.

use muster_driver::Driver;
use muster_proto::v1 as wire;
use tonic::{Request, Response, Status};

/// The implementation of the `Witness` gRPC service.
#[derive(Debug, Clone)]
pub struct WitnessService(pub Driver);

#[tonic::async_trait]
impl wire::witness_server::Witness for WitnessService {
    /// A deposed leader that has not noticed yet also counts. That is safe: at worst the agent
    /// stops its replicas early.
    async fn ask(&self, _: Request<wire::AskRequest>) -> Result<Response<wire::AskReply>, Status> {
        let role = self.0.role();
        let leader = role.leads || role.leader.is_some();
        Ok(Response::new(wire::AskReply { leader }))
    }
}
