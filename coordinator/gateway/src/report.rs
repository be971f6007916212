//! Reports a gateway's load and URL to the leader, and serves the calls of other members.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use muster_driver::DriverError;
use muster_proto::v1::gateways_client::GatewaysClient;
use muster_proto::v1::gateways_server::Gateways;
use muster_proto::v1::{BackendLoad, GatewayBytes, LoadReport, LoadReportReply};
use muster_sessions::PeerConnection;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use crate::connection::Client;
use crate::gateway::Gateway;
use crate::pool::IDLE_TIMEOUT;
use crate::relay;

/// How often load is reported, while there is any.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after each report, which limits the urgent ones.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(5);
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(300);

/// Sends reports to whichever member leads.
#[derive(Default)]
struct Reporter {
    /// The address of the last leader, and the client for it.
    leader: Option<(String, LeaderClient)>,
}

type LeaderClient = GatewaysClient<PeerConnection>;

impl Reporter {
    /// A report that is lost is not repeated: the next one shows whether requests still wait.
    async fn send(&mut self, gateway: &Gateway, backends: Vec<BackendLoad>) {
        let report = LoadReport { member: gateway.member.0, url: gateway.url.clone(), backends };
        let role = gateway.driver.role();
        if role.leads {
            return gateway.scaler.receive(report);
        }
        let address =
            role.leader.and_then(|id| gateway.driver.members().borrow().get(&id).cloned());
        let Some(address) = address else { return };
        if self.leader.as_ref().is_none_or(|(known, _)| *known != address) {
            let channel = gateway.dialer.peers.connection(&address).ok();
            self.leader = channel.map(|channel| (address, GatewaysClient::new(channel)));
        }
        if let Some((_, client)) = &mut self.leader
            && let Ok(Err(status)) = timeout(REPORT_INTERVAL, client.report_load(report)).await
        {
            debug!(reason = status.message(), "the leader did not take a report of the gateway");
        }
    }
}

/// Reports the load and closes idle connections. Without requests, it has no timer.
pub(crate) async fn report_load(gateway: &Gateway) -> ! {
    loop {
        gateway.meters.activity().await;
        let mut reporter = Reporter::default();
        let mut last_load = Instant::now();
        while last_load.elapsed() < IDLE_TIMEOUT + REPORT_INTERVAL {
            let _ = timeout(REPORT_INTERVAL, gateway.meters.urgency()).await;
            let loads = gateway.meters.take_loads();
            if !loads.is_empty() {
                last_load = Instant::now();
                reporter.send(gateway, loads).await;
            }
            sleep(MIN_REPORT_INTERVAL).await;
            gateway.pools().iter().for_each(|pool| pool.close_expired());
        }
    }
}

/// Sends empty reports until the state has this gateway's URL.
pub(crate) async fn announce(gateway: &Gateway) -> Result<Infallible, DriverError> {
    let mut states = gateway.driver.states();
    loop {
        let is_due = states.wait_for(|state| {
            let member = state.member(gateway.member);
            member.is_some_and(|member| member.gateway.as_ref() != Some(&gateway.url))
        });
        is_due.await.map(drop).map_err(|_| DriverError::Stopping)?;
        gateway.driver.leader_known().await?;
        Reporter::default().send(gateway, Vec::new()).await;
        sleep(ANNOUNCE_INTERVAL).await;
    }
}

/// The gRPC services that a gateway offers to other members, and to the users of notebooks.
pub struct GatewayService(pub Arc<Gateway>);

#[tonic::async_trait]
impl Gateways for GatewayService {
    type ConnectStream = BoxStream<'static, Result<GatewayBytes, Status>>;

    async fn connect(
        &self,
        request: Request<Streaming<GatewayBytes>>,
    ) -> Result<Response<Self::ConnectStream>, Status> {
        Ok(Response::new(
            relay::accept(&self.0, Client::Member, request.into_inner()).map(Ok).boxed(),
        ))
    }

    async fn report_load(
        &self,
        request: Request<LoadReport>,
    ) -> Result<Response<LoadReportReply>, Status> {
        if !self.0.driver.role().leads {
            return Err(Status::unavailable("this member is not the leader"));
        }
        self.0.scaler.receive(request.into_inner());
        Ok(Response::new(LoadReportReply {}))
    }
}
