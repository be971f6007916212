//! The `Peers` gRPC service.

use std::sync::{Arc, Once};

use muster_apiserver::forward::serve_forwarded;
use muster_apiserver::{audit, serve_forwarded_exec, status_of};
use muster_driver::{Driver, DriverError};
use muster_model::MemberId;
use muster_proto::v1 as wire;
use muster_sessions::ExecOutputs;
use muster_state::{Accepted, AddMember, AnnounceMember, Body, Level, State};
use tokio::sync::Mutex;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};
use tracing::warn;

use super::disk_status::DiskStatus;
use super::{PeerContext, VERSION_HEADER, known_epoch, probe, snapshot};
use crate::encryption::KeyKeeper;
use crate::grpc::request_id;
use crate::routes::HttpApis;

/// The gRPC service that members call.
#[derive(Debug, Clone)]
pub(crate) struct PeerService {
    context: PeerContext,
    driver: Driver,
    /// Serves the HTTP requests that other members forward.
    rest: HttpApis,
    keys: Arc<KeyKeeper>,
    /// Allows one snapshot at a time: a leader that has timed out may still be sending the
    /// same one.
    receiving: Arc<Mutex<()>>,
    /// Logs that a member is too old. Such a member reconnects all the time.
    outdated_warning: Arc<Once>,
}

impl PeerService {
    pub(crate) fn new(
        context: PeerContext,
        driver: Driver,
        rest: HttpApis,
        keys: Arc<KeyKeeper>,
    ) -> Self {
        Self {
            context,
            driver,
            rest,
            keys,
            receiving: Arc::default(),
            outdated_warning: Arc::default(),
        }
    }

    pub(crate) fn keys(&self) -> Arc<KeyKeeper> {
        Arc::clone(&self.keys)
    }

    /// Returns the disk status of all members.
    pub(crate) fn disk_status(&self) -> DiskStatus {
        self.context.disk_status.clone()
    }

    /// Returns the recorded address of a member that announces another one, if a different process
    /// still runs as that member there.
    async fn find_original(&self, member: u64, announced: &str) -> Option<String> {
        let address_of = |state: &State| Some(state.member(MemberId(member))?.address.clone());
        let recorded = self.driver.read_applied(address_of)?;
        if recorded == announced {
            return None;
        }

        // Both addresses may lead to the same process.
        let reply = probe(&self.context.dialer, &recorded, &self.context.cluster).await?;
        (reply.member == member && reply.address != announced).then_some(recorded)
    }

    /// Refuses a member that is older than the previous release. If it has not named its version,
    /// the one that it last announced counts.
    fn check_version(&self, member: u64, named: Option<String>) -> Result<(), Status> {
        let announced = |state: &State| Some(state.member(MemberId(member))?.version.clone());
        let Some(version) = named.or_else(|| self.driver.read_applied(announced)) else {
            return Ok(());
        };
        Level::PREVIOUS.admit_member(&version).map_err(|reason| {
            self.outdated_warning.call_once(|| warn!(member, version, "{reason}"));
            status_of(&DriverError::Rejected(reason))
        })
    }

    fn check_cluster(&self, cluster: &str) -> Result<(), Status> {
        if cluster == self.context.cluster {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "this is a member of cluster {}, and the caller belongs to {cluster}: check the \
             addresses",
            self.context.cluster
        )))
    }
}

#[tonic::async_trait]
impl wire::peers_server::Peers for PeerService {
    type ForwardStream = ReceiverStream<Result<wire::ForwardAnswer, Status>>;
    type ExecStream = ExecOutputs;

    async fn exec(
        &self,
        request: Request<Streaming<wire::ExecInput>>,
    ) -> Result<Response<Self::ExecStream>, Status> {
        serve_forwarded_exec(&self.rest.context, request).await.map(Response::new)
    }

    async fn forward(
        &self,
        request: Request<wire::ForwardRequest>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let respond = |received| self.rest.respond(received);
        serve_forwarded(&self.rest.context, request.into_inner(), respond).await.map(Response::new)
    }

    async fn deliver(
        &self,
        request: Request<Streaming<wire::PeerMessages>>,
    ) -> Result<Response<wire::DeliverReply>, Status> {
        let version = request.metadata().get(VERSION_HEADER).and_then(|it| it.to_str().ok());
        let version = version.map(str::to_owned);
        let mut inbound = request.into_inner();
        let Some(hello) = inbound.message().await? else {
            return Ok(Response::new(wire::DeliverReply::default()));
        };
        self.check_cluster(&hello.cluster)?;
        if hello.epoch.is_some_and(|epoch| epoch < self.driver.read_applied(State::epoch)) {
            return Ok(Response::new(wire::DeliverReply {
                superseded: true,
                ..wire::DeliverReply::default()
            }));
        }
        // Member ids repeat if one backup is restored twice, and the two logs must not be mixed.
        if let Some(own) = self.driver.read_applied(known_epoch)
            && hello.epoch.is_some_and(|epoch| epoch > own)
        {
            return Err(Status::failed_precondition(
                "the member at this address is from before a restore or a recovery; stop it",
            ));
        }

        self.check_version(hello.from, version)?;

        let _stream_guard = self.context.inbound.open(hello.from);
        self.context.disk_status.record(hello.from, hello.disk_full);
        loop {
            let batch = tokio::select! {
                batch = inbound.message() => batch?,
                () = self.context.driver_stopped.cancelled() => {
                    return Err(status_of(&DriverError::Stopping));
                }
            };
            let Some(batch) = batch else {
                return Ok(Response::new(wire::DeliverReply {
                    superseded: false,
                    member: self.context.member,
                    address: self.context.address.clone(),
                }));
            };
            self.context.disk_status.record(hello.from, batch.disk_full);
            if let Some(time) = batch.cluster_time_ms {
                self.context.inbox.report_time(hello.from, muster_model::Timestamp(time)).await;
            }
            self.context.inbox.messages(batch.messages).await.map_err(|error| status_of(&error))?;
        }
    }

    async fn send_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotPiece>>,
    ) -> Result<Response<wire::SendSnapshotReply>, Status> {
        let mut pieces = request.into_inner();
        let head = pieces.message().await?.and_then(|piece| piece.head);
        let head =
            head.ok_or_else(|| Status::invalid_argument("a snapshot begins with its head"))?;
        self.check_cluster(&head.cluster)?;
        let Ok(_receiving) = self.receiving.try_lock() else {
            return Err(Status::resource_exhausted("another snapshot is being received"));
        };
        let message = tokio::select! {
            message = snapshot::receive(head, pieces, self.context.snapshots.clone()) => message?,
            () = self.context.driver_stopped.cancelled() => {
                return Err(status_of(&DriverError::Stopping));
            }
        };
        self.context
            .inbox
            .messages(vec![message.into()])
            .await
            .map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::SendSnapshotReply {}))
    }

    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinReply>, Status> {
        let request = request.into_inner();
        audit::object("members", "", &request.address);
        let id = request_id(&request.request_id)?;
        let body =
            Body::AddMember(AddMember { address: request.address, version: request.version });
        let accepted = self.driver.submit(id, body).await.map_err(|error| status_of(&error))?;
        let Accepted::Member(MemberId(member)) = accepted else {
            return Err(Status::internal("unexpected result of adding a member"));
        };
        let members = self.driver.members().borrow().clone();
        let members = members
            .into_iter()
            .map(|(member, address)| wire::PeerAddress { member, address })
            .collect();
        Ok(Response::new(wire::JoinReply {
            cluster: self.context.cluster.clone(),
            member,
            members,
        }))
    }

    async fn report_keys(
        &self,
        request: Request<wire::KeyReportRequest>,
    ) -> Result<Response<wire::KeyReport>, Status> {
        self.check_cluster(&request.get_ref().cluster)?;
        Ok(Response::new(self.keys.report()))
    }

    async fn exchange_keys(
        &self,
        request: Request<wire::ExchangeKeysRequest>,
    ) -> Result<Response<wire::ExchangeKeysReply>, Status> {
        self.check_cluster(&request.get_ref().cluster)?;
        self.keys.exchange(request.into_inner()).await.map(Response::new)
    }

    async fn announce(
        &self,
        request: Request<wire::AnnounceRequest>,
    ) -> Result<Response<wire::AnnounceReply>, Status> {
        let wire::AnnounceRequest { member, address, version } = request.into_inner();
        // After a restore, a member of the old cluster would be accepted as the first member.
        if self.driver.read_applied(known_epoch).is_none() {
            return Err(Status::unavailable("this member is starting; try again"));
        }

        if let Some(original) = self.find_original(member, &address).await {
            warn!(member, original, copy = address, "refused a copy of a member's data directory");
            return Ok(Response::new(wire::AnnounceReply { original_address: Some(original) }));
        }

        let body = Body::AnnounceMember(AnnounceMember { id: MemberId(member), address, version });
        self.driver.submit(None, body).await.map_err(|error| status_of(&error))?;
        Ok(Response::new(wire::AnnounceReply::default()))
    }
}
