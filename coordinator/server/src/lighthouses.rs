//! The leader's side of torchft lighthouses: one stream per shim, and one task per lighthouse that
//! has streams.

mod rounds;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use muster_apiserver::{Caller, caller, status_of};
use muster_coordinator_core::lighthouse::{Call, CallId, Report, Round};
use muster_driver::Driver;
use muster_model::{LighthouseSettings, LighthouseSpec, QuorumId};
use muster_proto::{torchft, v1 as wire};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_sessions::convert::replica;
use muster_state::{GroupHost, State};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming};

use self::rounds::{Input, Rounds};

const LIGHTHOUSE: TaskKind =
    TaskKind { name: "lighthouse", on_stop: OnStop::Abort, on_end: OnEnd::Log };
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of reports buffered for a lighthouse.
const CHANNEL_CAPACITY: usize = 1024;

pub(crate) type Replies = ReceiverStream<Result<wire::LighthouseRound, Status>>;

/// The running lighthouses, by `NAMESPACE/NAME`.
#[derive(Debug, Clone)]
pub(crate) struct Lighthouses {
    driver: Driver,
    tasks: Tasks,
    running: Arc<Mutex<BTreeMap<String, RunningLighthouse>>>,
}

#[derive(Debug)]
struct RunningLighthouse {
    /// A weak sender, so that the task ends with its last stream.
    inputs: mpsc::WeakSender<Input>,
    latest: watch::Receiver<Round>,
}

/// A shim's connection to its lighthouse.
struct ShimConnection {
    host: GroupHost,
    settings: LighthouseSettings,
    inputs: mpsc::Sender<Input>,
    latest: watch::Receiver<Round>,
}

impl Lighthouses {
    pub(crate) fn new(driver: Driver, tasks: Tasks) -> Self {
        Self { driver, tasks, running: Arc::default() }
    }

    /// Serves a shim until either side disconnects, or this member loses leadership.
    pub(crate) async fn serve(
        &self,
        request: Request<Streaming<wire::LighthouseReport>>,
    ) -> Result<Replies, Status> {
        let caller = caller(&request)?;
        let mut reports = request.into_inner();
        let first = tokio::time::timeout(FIRST_REPORT_TIMEOUT, reports.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("no report came"))??;
        let first = first.unwrap_or_default();
        let state = self.driver.snapshot().await.map_err(|error| status_of(&error))?;
        let connection = replica(first.replica)
            .and_then(|(id, fence)| self.attach(&state, GroupHost { id, fence }, &caller))
            .ok_or_else(|| Status::not_found("this node runs no such replica with a lighthouse"))?;
        let (outbound, replies) = mpsc::channel(1);
        self.tasks.spawn(LIGHTHOUSE, async move {
            tokio::select! {
                ended = connection.read(first, reports) => ended,
                () = connection.write(outbound) => Ok(()),
            }
        });
        Ok(ReceiverStream::new(replies))
    }

    /// Connects a replica to its lighthouse, starting it if needed. The lighthouse is derived from
    /// the job, never from the shim's input.
    fn attach(&self, state: &State, host: GroupHost, caller: &Caller) -> Option<ShimConnection> {
        let replica = state.replica(host.id)?;
        if !state.can_step(host) {
            return None;
        }

        if let Caller::Agent { node, .. } = caller
            && state.node_id(node) != Some(replica.node)
        {
            return None;
        }

        let job = state.job(host.id.job)?;
        let LighthouseSpec { name, settings } =
            job.gang.role(replica.role).pod.options().lighthouse().ok()??;
        let key = format!("{}/{name}", job.key.namespace);
        let mut running = self.running.lock();
        running.retain(|_, lighthouse| lighthouse.latest.has_changed().is_ok());

        if let Some(lighthouse) = running.get(&key)
            && let Some(inputs) = lighthouse.inputs.upgrade()
        {
            return Some(ShimConnection {
                host,
                settings,
                inputs,
                latest: lighthouse.latest.clone(),
            });
        }

        let (inputs, inbox) = mpsc::channel(CHANNEL_CAPACITY);
        let (publish, latest) = watch::channel(Round::default());
        running.insert(
            key.clone(),
            RunningLighthouse { inputs: inputs.downgrade(), latest: latest.clone() },
        );
        self.tasks.spawn(LIGHTHOUSE, Rounds::new(key, self.driver.clone(), publish).run(inbox));
        Some(ShimConnection { host, settings, inputs, latest })
    }
}

impl ShimConnection {
    async fn read(
        &self,
        first: wire::LighthouseReport,
        mut reports: Streaming<wire::LighthouseReport>,
    ) -> Result<(), prost::DecodeError> {
        let mut next = Some(first);
        while let Some(report) = next
            && self.inputs.send(self.input(report)?).await.is_ok()
        {
            next = reports.message().await.ok().flatten();
        }
        Ok(())
    }

    /// Sends rounds to the shim, starting with the latest one, which it may have missed.
    async fn write(&self, outbound: mpsc::Sender<Result<wire::LighthouseRound, Status>>) {
        let mut latest = self.latest.clone();
        while latest.changed().await.is_ok() {
            let Round { quorum, calls, reply } = latest.borrow_and_update().clone();
            let calls = calls.into_iter().map(|call| call.0).collect();
            let round = wire::LighthouseRound { quorum: quorum.0, calls, reply };
            if outbound.send(Ok(round)).await.is_err() {
                return;
            }
        }
    }

    fn input(&self, report: wire::LighthouseReport) -> Result<Input, prost::DecodeError> {
        let mut groups = BTreeMap::new();
        for wire::ReplicaGroup { name, call, member } in report.groups {
            let torchft::Member { shrink_only, commit_failures, .. } =
                torchft::Member::decode(&*member)?;
            let has_failed = commit_failures > 0;
            groups.insert(
                name,
                call.map(|id| Call { id: CallId(id), shrink_only, has_failed, member }),
            );
        }
        Ok(Input {
            host: self.host,
            report: Report { number: report.number, settings: self.settings, groups },
            last_round: report.latest.map(|round| Round {
                quorum: QuorumId(round.quorum),
                calls: round.calls.into_iter().map(CallId).collect(),
                reply: round.reply,
            }),
        })
    }
}
